"""An API server of OpenStack: workers of uwsgi at one port of loopback."""

import os
import signal
import socket
import sys
from collections.abc import Mapping
from pathlib import Path

from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.journal import Journal
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

BIN = Path(sys.executable).parent
WORKERS = "PLAIT_TEST_WORKERS"
"""The variable that overrides the number of workers."""

Options = Mapping[str, Mapping[str, object]]
"""A configuration: section -> option -> value."""


class ApiServer:
    """`module` has the WSGI application, which reads its configuration from `directory`.

    The port stays ours while the workers are down: clients wait for them.
    """

    def __init__(
        self, name: str, module: str, directory: Path, journal: Journal, *, workers: int = 1
    ) -> None:
        self.name = name
        self.directory = directory
        self.log = directory / f"{name}.log"
        self._module = module
        self._journal = journal
        self._workers = int(os.environ.get(WORKERS, workers))
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self._listeners = [self._listener]
        self.launcher: tuple[str, ...] = ()
        """A command that runs the server, in other namespaces for example."""
        directory.mkdir()

    def listen_in(self, namespace: str) -> None:
        """Serve the same URL in a namespace, from the next start on."""
        address = self._listener.getsockname()
        self._listeners.append(netns.inside(namespace, lambda: socket.create_server(address)))

    def configure(self, file: str, options: Options) -> None:
        """Write a configuration file."""
        sections = (
            f"[{section}]\n" + "".join(f"{name} = {value}\n" for name, value in values.items())
            for section, values in options.items()
        )
        (self.directory / file).write_text("\n".join(sections))

    def start(self, env: Mapping[str, str]) -> None:
        """Start the workers, and wait until they answer."""
        self.log.unlink(missing_ok=True)
        process = spawn(
            [
                *self.launcher,
                str(BIN / "pyuwsgi"),
                f"--module={self._module}",
                *(f"--http-socket=fd://{each.fileno()}" for each in self._listeners),
                f"--processes={self._workers}",
                "--threads=8",
                f"--import={Path(__file__).with_name('tuning.py')}",
                "--master",
                "--no-orphans",
                "--die-on-term",
                "--need-app",
                "--lazy-apps",  # each worker connects to the database by itself
                "--buffer-size=65535",
                # uwsgi closes each connection, and clients that were not told take that for an error.
                "--add-header=Connection: close",
            ],
            name=self.name,
            journal=self._journal.path,
            log=self.log,
            env=env,
            inherited=tuple(each.fileno() for each in self._listeners),
        )

        def is_ready() -> bool:
            if not process.alive:
                raise LabError(f"{self.name} has ended: {self._last_lines()}")
            return self.log.read_text(errors="replace").count("WSGI app 0 ") >= self._workers

        wait_until(is_ready, f"{self.name} answers", timeout_s=300)

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        """End the workers: in the midst of their requests, unless `number` is SIGTERM."""
        process = self._journal.process(self.name)
        if process is None:
            raise LabError(f"{self.name} does not run: start it first")
        process.kill(number, timeout_s=120)

    def _last_lines(self) -> str:
        return self.log.read_text(errors="replace")[-5000:]
