"""Docker's socket where systemd holds it, too (`docker.socket`).

After `systemctl stop docker` the socket stays, and any connection starts dockerd again. That includes a
connection made while dockerd shuts down, after it has closed its listener. So Plait connects only while a
dockerd has the listener open. Source: systemd.socket(5); proc(5), /proc/net/unix and /proc/PID/fd.
"""

import os
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, suppress
from pathlib import Path

from plait.net.docker.api_version import VersionedApi
from plait.net.http.unix_http import listen

_PROC = Path("/proc")
_LISTENS = "00010000"
"""The flag __SO_ACCEPTCON."""


class EngineSocket:
    """The socket of this machine's Docker. `allows_chunks`: see `unix_http.listen`."""

    def __init__(self, path: Path, *, allows_chunks: bool = True) -> None:
        self._path = path
        self._allows_chunks = allows_chunks
        self._held: tuple[Path, str] | None = None
        """dockerd's descriptor of the listener, and the target of that link."""
        self._api = VersionedApi(self._send)

    def listen(self, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
        """As `VersionedApi.listen`. Raises ConnectionRefusedError instead of starting a stopped Docker."""
        return self._api.listen(method, target, body)

    async def _send(self, method: str, target: str, body: bytes) -> AsyncGenerator[bytes, None]:
        if self.would_start():
            raise ConnectionRefusedError(
                f"Docker is stopped, and a connection to {self._path} would start it"
            )
        portions = listen(self._path, method, target, body, allows_chunks=self._allows_chunks)
        async with aclosing(portions):
            async for portion in portions:
                yield portion

    def would_start(self) -> bool:
        """Whether systemd holds the listener, and no dockerd does."""
        if self._held is not None and _target(self._held[0]) == self._held[1]:
            return False
        if not (listeners := _listeners(self._path)):
            return False
        self._held = next(_holders("dockerd", listeners), None)
        return self._held is None and any(_holders("systemd", listeners))


def _listeners(path: Path) -> set[str]:
    """Return the sockets that listen at a path, like `socket:[INODE]`."""
    sockets, real = set(), os.path.realpath(path)
    name = os.path.basename(real)
    with suppress(OSError):
        for line in (_PROC / "net/unix").read_text(errors="replace").splitlines():
            if not line.endswith(name):
                continue  # Each container's shim has a listener, too.
            match line.split(maxsplit=7):
                case [_, _, _, flags, _, _, inode, at] if flags == _LISTENS and os.path.realpath(at) == real:
                    sockets.add(f"socket:[{inode}]")
    return sockets


def _holders(program: str, sockets: set[str]) -> Iterator[tuple[Path, str]]:
    """Yield the descriptors by which processes of a program hold one of the sockets, each with its socket."""
    for pid in filter(str.isdecimal, os.listdir(_PROC)):
        with suppress(OSError):
            if (_PROC / pid / "comm").read_bytes().strip() == program.encode():
                for descriptor in (_PROC / pid / "fd").iterdir():
                    if (target := _target(descriptor)) in sockets:
                        yield descriptor, target


def _target(descriptor: Path) -> str:
    try:
        return str(descriptor.readlink())
    except OSError:
        return ""
