"""Database servers on the loopback address, on free ports, in a directory, ended by their pids."""

import os
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Self
from urllib.parse import quote, urlencode

from tests.support.ports import free_ports

from plait.lab.errors import LabError
from plait.lab.recipes import RECIPES, USER, Member, ServerTls, sentinel
from plait.lab.storage import START_TIMEOUT_S, wait_served
from plait.lab.waiting import wait_until
from plait.store.open import TLS_SUFFIX

_HOST = "127.0.0.1"


class Server:
    """One process, with the same data and ports after every start."""

    def __init__(self, member: Member, recipe: Callable[[Member], list[str]]) -> None:
        self.member = member
        self.log = member.directory / "log"
        self._recipe = recipe
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pids(self) -> list[int]:
        """The process and its children."""
        if self._process is None or self._process.poll() is not None:
            return []
        children = subprocess.run(["ps", "-o", "pid=", f"--ppid={self._process.pid}"], capture_output=True)
        return [self._process.pid, *map(int, children.stdout.split())]

    def start(self) -> None:
        """Return when it listens. It ends with the calling thread at the latest (setpriv(1))."""
        self.member.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        command = ["setpriv", "--pdeathsig", "KILL", "--", *self._recipe(self.member)]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, cwd="/"
            )
        wait_until(self._listens, f"a server listens, see {self.log}", timeout_s=START_TIMEOUT_S)

    def kill(self) -> None:
        """End it without warning; no error if it doesn't run."""
        self.pause()
        self._signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for pid in self.pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def _listens(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            raise LabError(f"a server has ended: {self.log.read_text(errors='replace')[-1000:]}")
        with socket.socket() as probe:
            return probe.connect_ex(self.member.address) == 0


class Deployment:
    """A database of the `kind` (see `RECIPES`) on `size` servers, which run inside a `with` block.

    Several servers of Redis get a Sentinel. With `tls`, clients present the server's certificate.
    """

    def __init__(
        self, kind: str, directory: Path, *, size: int = 1, tls: ServerTls | None = None, password: str = ""
    ) -> None:
        *free, sentinel_port = free_ports(3 * size + 1)
        ports = tuple(tuple(free[index::size]) for index in range(size))
        members = [
            Member(directory / str(index), _HOST, ports, index, tls, password) for index in range(size)
        ]
        self.kind = kind
        self.servers = [Server(member, RECIPES[kind]) for member in members]
        self.sentinels: list[Server] = []
        options: dict[str, object] = {"ca": tls.client_ca, "cert": tls.cert, "key": tls.key} if tls else {}
        if size > 1 and kind in ("redis", "valkey"):
            recipe = partial(sentinel, name=f"{kind}-server", master=members[0].address)
            self.sentinels.append(Server(Member(directory / "sentinel", _HOST, ((sentinel_port,),)), recipe))
            options |= {"sentinel": "plait", "replicas": 1}
        user = "admin" if kind == "rethinkdb" else USER
        login = f"{user}:{quote(password, safe='')}@" if password else ""
        addresses = ",".join(str(server.member.address) for server in self.sentinels or self.servers)
        self.url = f"{kind}{TLS_SUFFIX if tls else ''}://{login}{addresses}?{urlencode(options)}".rstrip("?")

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start the servers that don't run, and wait until the store serves."""
        for server in (*self.servers, *self.sentinels):
            if not server.pids:
                server.start()
        wait_served(self.url)

    def kill(self) -> None:
        for server in (*self.sentinels, *self.servers):
            server.kill()
