"""The demo's text: a headline for each scene, the commands, and a line for what was checked.

Rule 1: a claim that holds is one line, however many checks it has.
Rule 2: a claim that fails shows each of its checks, and all that the scene's commands printed.
Rule 3: the summary lists what a run has left out.
"""

import os
import signal
import sys
import textwrap
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic

from plait.lab.endpoint import Endpoint
from plait.lab.host import UNDERLAY_LINK, LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.processes import spawn
from plait.lab.waiting import WaitedInVain, wait_until
from plait.net.processes import programs

WIDTH = 80
_REDIRECTING = ("PLAIT_SERVER", "PLAIT_PROJECT")
Check = tuple[str, bool]
"""A fact as text, and whether it holds."""


class Narrator(ABC):
    """Prints the scenes, runs their commands, and counts checks and failures."""

    def __init__(self, store_url: str) -> None:
        self._store_url = store_url
        self._left_out: list[str] = []
        self.checked = 0
        self.failed = 0
        self._printed: list[str] = []

    @abstractmethod
    def _agent_socket(self) -> Path:
        """Return the socket of the agent that commands ask."""

    def scene(self, headline: str) -> None:
        """Begin a scene."""
        self._printed.clear()
        _write(_styled(headline, "1"))

    def plait(self, *arguments: str, status: int = 0) -> str:
        """Print a command and run it as a user would; `status` is the exit code that it must have."""
        _write(f"  $ plait {' '.join(arguments)}")
        return self.prepare(*arguments, status=status)

    def prepare(self, *arguments: str, status: int = 0) -> str:
        """Run a command without printing it, unless it fails."""
        # The user's own settings would send the command to another server or project.
        inherited = {name: value for name, value in os.environ.items() if name not in _REDIRECTING}
        env = {**inherited, "PLAIT_STORE": self._store_url, "PLAIT_SOCKET": str(self._agent_socket())}
        done = programs.run(plait_command(), *arguments, env=env, timeout_s=600)
        self._printed += [f"$ plait {' '.join(arguments)}", *(done.stdout + done.stderr).splitlines()]
        if done.returncode != status:
            text = f"`plait {' '.join(arguments)}` ended with status {done.returncode}, not {status}"
            self.claim(text, holds=False)
        return done.stdout

    def show(self, lines: Iterable[str]) -> None:
        """Print lines of a command's output, folded where they are long."""
        for line in filter(None, lines):
            inner = " " * (len(line) - len(line.lstrip()))
            _write(textwrap.fill(line, WIDTH, initial_indent="    ", subsequent_indent=f"    {inner}  "))

    def claim(self, text: str, *, holds: bool) -> None:
        """Print a claim, and count it."""
        self.claims(text, [(text, holds)])

    def claims(self, text: str, checks: Iterable[Check]) -> None:
        """Print a claim that holds if all its checks do."""
        done = list(checks)
        failed = [fact for fact, holds in done if not holds]
        self.checked += len(done)
        self.failed += len(failed)
        if not failed:
            _write(f"  {_styled('ok', '32')}    {text}")
            return
        _write(f"  {_styled('FAIL', '1;31')}  {text}")
        for fact, holds in done if len(done) > 1 else ():
            _write(f"          {'ok  ' if holds else 'FAIL'}  {fact}")
        if self._printed:
            _write("        The commands of this scene printed:")
        for line in self._printed:
            _write(f"          {line}")
        self._printed.clear()

    def leave_out(self, *topics: str) -> None:
        """Record topics that this run can't show, for the summary."""
        self._left_out += topics

    def summary(self, began: float, page: str, *, purpose: str = "To play with such hosts yourself") -> int:
        """Print the result and the guide to read next, and return the exit code. `began`: monotonic time."""
        if self._left_out:
            _write(textwrap.fill(f"Left out: {'; '.join(self._left_out)}.", WIDTH, subsequent_indent="  "))
        if self.failed:
            _write(f"\n{self.failed} of {self.checked} checks FAILED: see above.")
            return 1
        _write(f"All of it held: {self.checked} checks in {monotonic() - began:.0f} s.")
        _write(f"{purpose}, go on with {page}.")
        return 0


class Stage(Narrator):
    """A narrator whose commands use a lab."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab.settings.store_url)
        self.lab = lab

    def _agent_socket(self) -> Path:
        return self.lab.host("h1").agent_socket

    @contextmanager
    def capturing(self, host: LabHost, flags: str, wanted: str) -> Iterator[Path]:
        """Run tcpdump on a host's link during the block, and yield the file with its output."""
        log, journal = self.lab.directory / "tcpdump.log", self.lab.journal.path
        command = "tcpdump", "-Z", "root", flags, "-i", UNDERLAY_LINK, wanted
        tcpdump = spawn(command, name="tcpdump", journal=journal, log=log, namespace=host.namespace)
        wait_until(lambda: "listening on" in log.read_text(), "tcpdump listens", timeout_s=60)
        yield log
        tcpdump.kill(signal.SIGTERM)

    @contextmanager
    def without_loss(
        self, near: Endpoint, far: Endpoint, *, interval_s: float = 0.02, before: int = 10, after: int = 10
    ) -> Iterator[Pinger]:
        """Claim that no ping is lost during the block, nor among some answers `before` and `after` it."""
        ping = Pinger(near.namespace, [far.v4], interval_s=interval_s).start()
        try:
            ping.wait_answered(before)
            yield ping
            ping.wait_answered(after)
        finally:
            report = ping.stop(wait_s=10)
        self.claim(str(report), holds=report.lost == 0)


def soon(fact: str, holds: Callable[[], bool]) -> Check:
    """Check that a fact holds within a minute."""
    try:
        wait_until(holds, fact, timeout_s=60, every_s=0.2)
    except WaitedInVain:
        return fact, False
    return fact, True


def _write(text: str) -> None:
    print(text, flush=True)


def _styled(text: str, code: str) -> str:
    return f"\033[{code}m{text}\033[0m" if sys.stdout.isatty() else text
