"""RAMCloud: `ramcloud://coordinator[/table]`, or `ramcloud://host[,host…][/table]?zookeeper=CLUSTER`.

RAMCloud wakes no client, so the reader polls. A client's own commits and reads don't wait for that.
"""

import asyncio
import marshal
import os
import re
import socket
import sys
from asyncio.subprocess import DEVNULL, Process
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from plait.store.api import Driver, LeaseId, Notice, StoreError, StoreUnavailable
from plait.store.ordered.connection import ordered_store
from plait.store.remote.servers import DIAL_TIMEOUT_S, Servers, opened
from plait.store.url import Address, ServerUrl, parse
from plait_ramcloud import worker

PORT, ZOOKEEPER_PORT = 12246, 2181
POLL_S = 0.1

GUIDE = "docs/how-to/ramcloud.md"
CAN_LOSE_DATA = Notice(
    f"it can lose all data when its servers restart together: take dumps, as {GUIDE} shows"
)

_OPEN_TIMEOUT_S = DIAL_TIMEOUT_S - 0.1
"""A table whose recovery has failed never answers. This expires first, so that the error can say so."""


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    if re.match(r"[^:]*\+tls:|[^/]*//[^/?]*@|.*[?&](password-file|ca|cert|key|verify)=", text, re.IGNORECASE):
        raise StoreError("store URL has TLS or a login, and RAMCloud has neither", "leave them out")
    url = parse(text, port=PORT, options=("zookeeper",))
    if "zookeeper" in url.options:
        url = parse(text, port=ZOOKEEPER_PORT, options=("zookeeper",))
    for name in (url.path or "plait", url.options.get("zookeeper", "main")):
        if not re.fullmatch(r"[A-Za-z0-9_-]{1,127}", name):
            raise StoreError(f"store URL names the table or cluster {name!r}", "use letters, digits, _ and -")
    if wrong := [address for address in url.addresses if ":" in address.host]:
        raise StoreError(f"store URL names {wrong[0]}, and RAMCloud has no IPv6", "use an IPv4 address")
    servers = Servers("ramcloud", url.addresses, lambda address: opened(RamcloudLog(url, address)))
    return ordered_store(servers.dial, url.addresses)


async def _start_worker(peer: socket.socket) -> Process:
    # Beside the Debian package, this package is in a folder that only the command `plait` searches.
    environment = os.environ | {"PYTHONPATH": str(Path(worker.__file__).parents[1])}
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-S", "-m", worker.__name__),
        env=environment,
        stdin=peer.fileno(),
        stdout=DEVNULL,
        stderr=DEVNULL,
        process_group=0,
    )


class RamcloudLog:
    """A process of `worker.py`, which answers one call at a time."""

    def __init__(self, url: ServerUrl, address: Address) -> None:
        self.name = f"ramcloud {address}"
        self._url = url
        self._address = address
        self._process: Process | None = None
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._turn = asyncio.Lock()
        self._appending = asyncio.Lock()
        self._has_grown = asyncio.Event()
        self._position = 0

    async def open(self) -> None:
        deadline = asyncio.get_running_loop().time() + _OPEN_TIMEOUT_S
        # The library would never report that the server is absent.
        _, probe = await asyncio.open_connection(*self._address)
        probe.close()
        ours, theirs = socket.socketpair()
        with theirs:
            self._streams = await asyncio.open_connection(sock=ours)
            self._process = await _start_worker(theirs)
        cluster, (host, port) = self._url.options.get("zookeeper", ""), self._address
        locator = f"zk:{host}:{port}" if cluster else f"tcp:host={host},port={port}"
        try:
            async with asyncio.timeout_at(deadline):
                await self._call("open", locator, cluster, self._url.path or "plait")
        except TimeoutError:
            raise StoreUnavailable(f"its table does not answer (if that lasts, see {GUIDE})") from None

    async def append(self, entry: bytes) -> None:
        async with self._appending:  # The reader gets its turn between the entries of a burst.
            await self._call("append", entry)
        self._has_grown.set()

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        while True:
            self._has_grown.clear()
            found = await self._call("read")
            for position, entry in found:
                self._position = position
                yield position, entry
            if not found:
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._has_grown.wait()

    async def last(self) -> int:
        last = int(await self._call("last"))
        if last > self._position:
            self._has_grown.set()
        return last

    async def trim(self, up_to: int) -> None:
        while await self._call("trim", up_to):
            pass

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        await self._call("write_pulse", lease, pulse)

    async def read_pulse(self, lease: LeaseId) -> int:
        return int(await self._call("read_pulse", lease))

    async def remove_pulse(self, lease: LeaseId) -> None:
        await self._call("remove_pulse", lease)

    async def problems(self) -> list[str]:
        """The C library shows no setting of the servers, and none would prevent the loss."""
        return [CAN_LOSE_DATA]

    async def close(self) -> None:
        self._disconnect()
        if self._process is not None:
            await self._process.wait()

    def _disconnect(self) -> None:
        """Close the worker's socket, which ends it."""
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None

    async def _call(self, method: str, *arguments: object) -> Any:
        async with self._turn:
            if self._streams is None:
                raise StoreUnavailable("the connection was closed")
            reader, writer = self._streams
            try:
                writer.write(worker.frame((method, arguments)))
                (length,) = worker.LENGTH.unpack(await reader.readexactly(worker.LENGTH.size))
                failure, result = marshal.loads(await reader.readexactly(length))
            except (EOFError, OSError):
                raise StoreUnavailable("its client library has ended") from None
            except asyncio.CancelledError:
                self._disconnect()  # The next call would get this one's response.
                raise
        if failure is not None:
            problem, remedy = failure
            raise StoreError(problem, remedy) if remedy else StoreUnavailable(problem)
        return result
