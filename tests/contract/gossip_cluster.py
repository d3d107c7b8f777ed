"""Hosts that gossip, on real sockets of this machine, for the tests of planes."""

import asyncio
from collections.abc import AsyncGenerator
from functools import partial
from pathlib import Path

from plait.reach.gossip.key_ring import KeyRing
from plait.reach.gossip.options import GossipOptions, Timing
from plait.reach.gossip.plane import GossipReach
from plait.reach.hosts import HostEvent, HostsKnown

KEY, ANOTHER_KEY = (KeyRing(keys=(digit * 64,)) for digit in "01")
TIMING = Timing(alone_after_s=0.3, reconnect_s=0.2)


class GossipCluster:
    """A host that never was alive has another key: nobody understands it, and it understands nobody.

    One that dies says so, as a host that shuts down: how it is found out otherwise is for other tests.
    """

    many = 10_000

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.planes: dict[str, GossipReach] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._dead: set[str] = set()

    def plane(self, host: str) -> GossipReach:
        """The last agent of the host ends, and its traffic goes on."""
        if (before := self._running.get(host)) is not None:
            before.cancel()
        others = [plane for name, plane in self.planes.items() if name != host]
        plane = GossipReach(
            host,
            address="127.0.0.1",
            options=GossipOptions(
                port=0,
                identity_file=self._folder / f"{host}.identity",
                rests_s=lambda: 0 if host in self._dead else 3600,
            ),
            rings=partial(self._rings, host),
            leased=no_leases,
            timing=TIMING,
        )
        self._running[host] = asyncio.create_task(self._run(plane, others, before))
        self.planes[host] = plane
        return plane

    async def begin(self, host: str) -> None:
        if host not in self._dead:
            return
        self._dead.discard(host)
        if host in self.planes:
            self.planes[host].gossip.set_keys(self._key(host).raw)
        else:
            self.plane(host)

    async def die(self, host: str) -> None:
        self._dead.add(host)
        if (running := self._running.pop(host, None)) is not None:
            del self.planes[host]
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    def cost(self, host: str) -> int:
        return self.planes[host].received

    async def close(self) -> None:
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)

    async def _rings(self, host: str) -> AsyncGenerator[KeyRing, None]:
        yield self._key(host)

    def _key(self, host: str) -> KeyRing:
        return ANOTHER_KEY if host in self._dead else KEY

    async def _run(
        self, plane: GossipReach, others: list[GossipReach], before: asyncio.Task[None] | None
    ) -> None:
        if before is not None:
            await asyncio.gather(before, return_exceptions=True)
        for other in others:
            await other.gossip.listens.wait()
        plane.set_seeds(other.gossip.address for other in others)
        plane.living.is_known.set()
        await plane.run()


async def no_leases() -> AsyncGenerator[HostEvent, None]:
    yield HostsKnown()
