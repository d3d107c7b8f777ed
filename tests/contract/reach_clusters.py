"""Clusters of hosts that share a reach plane, for the tests of planes, and a listener on one."""

import asyncio
import zlib
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from pathlib import Path
from typing import Protocol

from tests.support.stores import FaultyStore

from plait.model import codec
from plait.model.entities import Endpoint, LiveHost
from plait.reach.api import Announced, InSync, Interest, Reach, ReachEvent, Withdrawn
from plait.reach.hosts import HostEvent, living_hosts
from plait.reach.refusals import Refusals
from plait.reach.several_planes import JoinedReach
from plait.reach.watch import WatchReach
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Delete, Put, Store
from plait.store.memory import MemoryStore
from plait.store.sqlite.driver import SqliteStore

from .evpn_cluster import EvpnCluster
from .gossip_cluster import GossipCluster


class Cluster(Protocol):
    """Hosts that share a plane; `many` endpoints are no burden to it."""

    many: int

    def plane(self, host: str) -> Reach:
        """The plane as a new agent of `host` opens it."""
        ...

    async def begin(self, host: str) -> None:
        """The host is alive from now on."""
        ...

    async def die(self, host: str) -> None:
        """The host is declared dead, or never was alive."""
        ...

    def cost(self, host: str) -> int:
        """The records and messages that the carrier brought to `host` so far."""
        ...

    async def close(self) -> None: ...


class WatchCluster:
    """Planes around one store, each with a front that counts; `open_store` is a host's way to it."""

    many = 10_000

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self.store = open_store()
        self.fronts: dict[str, FaultyStore] = {}
        self.refusals: dict[str, Refusals] = {}

    def plane(self, host: str, *, grace_s: float = 0) -> WatchReach:
        front, refusals = FaultyStore(self._open_store()), Refusals()
        self.fronts[host], self.refusals[host] = front, refusals

        def living() -> AsyncGenerator[HostEvent, None]:
            return living_hosts(front, grace_s=grace_s, retry=at_once(), refusals=refusals)

        return WatchReach(front, host, living=living, retry=at_once, refusals=refusals)

    async def begin(self, host: str) -> None:
        record = codec.encode(LiveHost(name=host, vtep="172.16.0.1"))
        await self.store.commit([], [Put(keys.host(host), record)])

    async def die(self, host: str) -> None:
        await self.store.commit([], [Delete(keys.host(host))])

    def cost(self, host: str) -> int:
        front = self.fronts[host]
        return front.asked.total() + front.delivered.total()

    async def close(self) -> None:
        for store in (*self.fronts.values(), self.store):
            await store.close()


class JoinedCluster:
    """Every host has several planes: all `parts`."""

    def __init__(self, parts: Mapping[str, Cluster]) -> None:
        self.parts = parts
        self.many = min(part.many for part in parts.values())

    def plane(self, host: str) -> JoinedReach:
        planes = {name: part.plane(host) for name, part in self.parts.items()}
        return JoinedReach(planes, awaited=planes.keys(), retry=at_once)

    async def begin(self, host: str) -> None:
        for part in self.parts.values():
            await part.begin(host)

    async def die(self, host: str) -> None:
        for part in self.parts.values():
            await part.die(host)

    def cost(self, host: str) -> int:
        """By the plane that costs the most."""
        return max(part.cost(host) for part in self.parts.values())

    async def close(self) -> None:
        for part in self.parts.values():
            await part.close()


def by_two_stores() -> JoinedCluster:
    return JoinedCluster({name: in_memory(Path()) for name in ("one", "other")})


def beside_bgp(folder: Path) -> JoinedCluster:
    return JoinedCluster({"watch": in_memory(folder), "evpn": EvpnCluster(folder, is_alone=False)})


def at_once() -> Retry:
    """No pause before another attempt."""
    return Retry(lambda low, high: 0.0)


def in_memory(folder: Path) -> WatchCluster:
    store = MemoryStore()
    return WatchCluster(lambda: store)


def by_sqlite(folder: Path) -> WatchCluster:
    """Every host with a connection of its own, as in processes of their own."""
    return WatchCluster(lambda: SqliteStore(folder / "plait.db"))


PLANES: dict[str, Callable[[Path], Cluster]] = {
    "watch-memory": in_memory,
    "watch-sqlite": by_sqlite,
    "joined": lambda folder: by_two_stores(),
    "gossip": GossipCluster,
    "evpn": EvpnCluster,
    "watch-evpn": beside_bgp,
}


class Listener:
    """Applies what a plane tells; every event is kept in `received`."""

    def __init__(self, plane: Reach, interest: Interest) -> None:
        self.interest = interest
        self.known: dict[tuple[str, str], Endpoint] = {}
        self.received: list[ReachEvent] = []
        self._more = asyncio.Condition()
        self._task = asyncio.create_task(self._listen(plane))

    async def _listen(self, plane: Reach) -> None:
        async with aclosing(plane.events(self.interest)) as events:
            async for event in events:
                self._apply(event)
                async with self._more:
                    self._more.notify_all()

    def _apply(self, event: ReachEvent) -> None:
        self.received.append(event)
        match event:
            case Announced(endpoint):
                self.known[endpoint.network, endpoint.port] = endpoint
            case Withdrawn(network, port):
                del self.known[network, port]

    async def until(self, holds: Callable[["Listener"], bool]) -> None:
        async with self._more:
            await self._more.wait_for(lambda: holds(self) or self._task.done())
        if self._task.done():
            self._task.result()

    async def until_known(self, *endpoints: Endpoint) -> None:
        wanted = {(endpoint.network, endpoint.port): endpoint for endpoint in endpoints}
        await self.until(lambda listener: listener.known == wanted)

    async def until_in_sync(self, network: str) -> None:
        await self.until(lambda listener: InSync(network) in listener.received)

    async def stop(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)


def endpoint(
    port: str, host: str, *, network: str = "n", sequence: int = 0, ip: str = "10.0.0.1"
) -> Endpoint:
    mac = "02:00:" + zlib.crc32(port.encode()).to_bytes(4).hex(":")
    return Endpoint(network=network, port=port, mac=mac, host=host, ips=(ip,), sequence=sequence)


async def several_turns() -> None:
    """Let every task that can go on do so."""
    for _ in range(200):
        await asyncio.sleep(0)


async def turns_until(holds: Callable[[], bool]) -> None:
    while not holds():
        await several_turns()
