"""ZooKeeper: `zookeeper[+tls]://[user:password@]host[,host…][/path]`.

The list is the sequential children of the node `log`. Their numbers have no gaps, so no client lists them.
Pulses are the children of `pulses`. With a login (the scheme "digest"), only that login may use the nodes.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from kazoo.exceptions import NoAuthError, NodeExistsError, NoNodeError, QuotaExceededError
from kazoo.protocol.serialization import Create, Delete, Exists, GetData, SetData, Sync, Transaction
from kazoo.security import CREATOR_ALL_ACL, OPEN_ACL_UNSAFE

from plait.store.api import Driver, LeaseId, StoreError
from plait.store.ordered.connection import ordered_store
from plait.store.remote.servers import WRONG_LOGIN, Servers, opened
from plait.store.url import Address, ServerUrl, parse
from plait.store.zookeeper.client import Client

PORT = 2181
MOST_ENTRIES = 1 << 31
"""ZooKeeper counts the children of a node in a signed integer."""

_IN_FLIGHT = 100
_PERSISTENT, _SEQUENTIAL = 0, 2
_ANY_VERSION = -1


def open_store(text: str) -> Driver:
    """Raises StoreError for a wrong URL."""
    url = parse(text, port=PORT)
    servers = Servers("zookeeper", url.addresses, lambda address: opened(ZookeeperLog(url, address)))
    return ordered_store(servers.dial, url.addresses)


class ZookeeperLog:
    """A session on one server."""

    def __init__(self, url: ServerUrl, address: Address) -> None:
        self.name = f"zookeeper {address}"
        self._url = url
        self._address = address
        root = "/".join(part for part in url.path.split("/") if part) or "plait"
        self._path, self._pulses = f"/{root}/log", f"/{root}/pulses"
        self._rights = CREATOR_ALL_ACL if url.password else OPEN_ACL_UNSAFE
        self._woken = asyncio.Event()
        self._client = Client(self._woken.set)

    async def open(self) -> None:
        url = self._url
        context = url.tls.context() if url.tls else None
        await asyncio.get_running_loop().create_connection(lambda: self._client, *self._address, ssl=context)
        await self._client.begin(f"{url.user}:{url.password}" if url.password else None)
        try:
            await self._span()
        except NoNodeError:
            await self._create(self._path)

    async def append(self, entry: bytes) -> None:
        await self._call(Create(f"{self._path}/", entry, self._rights, _SEQUENTIAL))

    async def entries(self) -> AsyncIterator[tuple[int, bytes]]:
        position = (await self._span()).start
        next_exists = self._client.ask(Exists(self._node(position), True))
        while True:
            try:
                await next_exists()
                unread = range(position, (await self._span()).stop)[:_IN_FLIGHT]
            except NoNodeError:
                await self._woken.wait()
                self._woken.clear()
                unread = range(position, position + 1)
            readings = [self._client.ask(GetData(self._node(each), False)) for each in unread]
            next_exists = self._client.ask(Exists(self._node(unread.stop), True))
            for reading in readings:
                entry, _ = await reading()
                yield position, entry
                position += 1

    async def last(self) -> int:
        # A follower answers reads by itself. `sync` makes it catch up with the leader first.
        await self._call(Sync(self._path))
        return (await self._span()).stop - 1

    async def trim(self, up_to: int) -> None:
        while old := range((await self._span()).start, up_to + 1)[:_IN_FLIGHT]:
            deletions = Transaction([Delete(self._node(position), _ANY_VERSION) for position in old])
            if any(result is not True for result in await self._call(deletions)):
                # Another client trims.
                return

    async def write_pulse(self, lease: LeaseId, pulse: int) -> None:
        path, data = f"{self._pulses}/{lease}", b"%d" % pulse
        try:
            await self._call(SetData(path, data, _ANY_VERSION))
        except NoNodeError:
            await self._create(path)
            await self._call(SetData(path, data, _ANY_VERSION))

    async def read_pulse(self, lease: LeaseId) -> int:
        try:
            data, _ = await self._call(GetData(f"{self._pulses}/{lease}", False))
        except NoNodeError:
            return 0
        return int(data or 0)

    async def remove_pulse(self, lease: LeaseId) -> None:
        with suppress(NoNodeError):
            await self._call(Delete(f"{self._pulses}/{lease}", _ANY_VERSION))

    async def problems(self) -> list[str]:
        if await self.last() > 0.8 * MOST_ENTRIES:
            return [f"the numbers of {self._path} run out: move to another path by 'plait store copy'"]
        return []

    async def close(self) -> None:
        self._client.close()

    def _node(self, position: int) -> str:
        return f"{self._path}/{position - 1:010}"

    async def _span(self) -> range:
        """Return the positions that exist. `cversion` counts created and deleted children, in 32 bits."""
        _, stat = await self._call(GetData(self._path, False))
        created = (stat.cversion + stat.numChildren) % (1 << 32) // 2
        return range(created - stat.numChildren + 1, created + 1)

    async def _create(self, path: str) -> None:
        """Create an empty node and those above it, unless they exist."""
        with suppress(NodeExistsError):
            try:
                await self._call(Create(path, b"", self._rights, _PERSISTENT))
            except NoNodeError:
                await self._create(path.rpartition("/")[0])
                await self._call(Create(path, b"", self._rights, _PERSISTENT))

    async def _call(self, request: Any) -> Any:
        try:
            return await self._client.call(request)
        except NoAuthError:
            raise StoreError(f"{self._path} belongs to another login", WRONG_LOGIN) from None
        except QuotaExceededError:
            raise StoreError(f"{self._path} is full", "raise its quota") from None
