"""The plane's listeners, and the events that routes turn into for each: the locations of endpoints."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager

from plait.model.entities import Endpoint
from plait.reach.api import InSync, Interest, Left, ReachEvent
from plait.reach.evpn.routes import Segment
from plait.reach.evpn.table import Spot, Table
from plait.reach.evpn.vteps import Vteps
from plait.reach.records import PortEvent, Records

_Claim = tuple[str, str, str]
"""Network, port and host."""


class EndpointEvents:
    """One listener. Compares the endpoints that the listener has received with the table.

    `in_sync`: the networks whose endpoints the listener has received completely.
    """

    def __init__(self, table: Table, vteps: Vteps, confined: frozenset[str] = frozenset()) -> None:
        self._table = table
        self._vteps = vteps
        self._records = Records(confined)
        self._received: dict[str, dict[str, tuple[Endpoint, ...]]] = {}
        self._claims: dict[_Claim, dict[str, Endpoint]] = {}
        self._segments: dict[str, Segment] = {}
        self.in_sync: set[str] = set()

    def compare(
        self,
        interest: Collection[str],
        segments: Mapping[str, Segment],
        *,
        spots: Collection[Spot] | None = None,
        is_complete: bool,
    ) -> Iterator[ReachEvent]:
        """Yield the events in the networks of `interest` that follow from changed `spots`; None: compare all.

        `is_complete`: the table has all routes of all neighbours.
        """
        for network in sorted(self._received.keys() - interest):
            self._forget(network)
            yield Left(network)
        for network in sorted(interest):
            received = self._received.setdefault(network, {})
            segment, before = segments.get(network), self._segments.get(network)
            if segment is not None:
                self._segments[network] = segment
                if spots is None or segment != before:
                    macs = received.keys() | self._table.macs(segment.imports)
                else:
                    macs = {mac for target, mac in spots if target in segment.imports}
                for mac in macs:
                    yield from self._update(network, segment, mac)
            if is_complete and network not in self.in_sync:
                self.in_sync.add(network)
                yield InSync(network)

    def _update(self, network: str, segment: Segment, mac: str) -> Iterator[PortEvent]:
        """Announce the new owner of the MAC before withdrawing the old ones."""
        received = self._received[network]
        before, after = received.get(mac, ()), self._table.endpoints(network, segment, mac, self._vteps)
        if before == after:
            return
        if after:
            received[mac] = after
        else:
            del received[mac]
        for endpoint in after:
            self._records.host_up(endpoint.host)
            yield from self._claim(endpoint, mac, is_made=True)
        kept = {(endpoint.port, endpoint.host) for endpoint in after}
        for endpoint in before:
            if (endpoint.port, endpoint.host) not in kept:
                yield from self._claim(endpoint, mac, is_made=False)

    def _claim(self, endpoint: Endpoint, mac: str, *, is_made: bool) -> Iterator[PortEvent]:
        """A host that gives a port another MAC may for a moment claim it with both."""
        claim = (endpoint.network, endpoint.port, endpoint.host)
        by_mac = self._claims.setdefault(claim, {})
        if is_made:
            by_mac[mac] = endpoint
        else:
            del by_mac[mac]
        if by_mac:
            yield from self._records.put(max(by_mac.values(), key=lambda each: (each.sequence, each.mac)))
        else:
            del self._claims[claim]
            yield from self._records.remove(*claim)

    def _forget(self, network: str) -> None:
        for endpoints in self._received.pop(network).values():
            for endpoint in endpoints:
                self._claims.pop((network, endpoint.port, endpoint.host), None)
        self._records.forget(network)
        self._segments.pop(network, None)
        self.in_sync.discard(network)


class Listener:
    """One call of the plane's `events`. At first all spots count as changed."""

    def __init__(self) -> None:
        self.networks: frozenset[str] = frozenset()
        self._spots: set[Spot] | None = None
        self._wake = asyncio.Event()

    def mark_changed(self, spots: set[Spot] | None) -> None:
        """Add changed `spots`; None: all may have changed."""
        if spots is None or self._spots is None:
            self._spots = None
        else:
            self._spots |= spots
        self._wake.set()

    async def changed_spots(self) -> set[Spot] | None:
        """Wait for changed spots, and return them; None: all may have changed."""
        await self._wake.wait()
        self._wake.clear()
        spots, self._spots = self._spots, set()
        return spots


class Listeners:
    """All listeners; `on_interest` is called when their networks change."""

    def __init__(self, on_interest: Callable[[], None]) -> None:
        self._on_interest = on_interest
        self._all: set[Listener] = set()

    @property
    def networks(self) -> frozenset[str]:
        """The networks of all listeners."""
        return frozenset(network for listener in self._all for network in listener.networks)

    def mark_changed(self, spots: set[Spot] | None) -> None:
        """See `Listener.mark_changed`."""
        for listener in self._all:
            listener.mark_changed(spots)

    @asynccontextmanager
    async def follow(self, interest: Interest) -> AsyncGenerator[Listener, None]:
        """Add a listener to the networks of `interest`, until the block ends."""
        listener = Listener()
        self._all.add(listener)
        following = asyncio.create_task(self._follow_interest(interest, listener))
        try:
            yield listener
        finally:
            self._all.discard(listener)
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)
            self._on_interest()

    async def _follow_interest(self, interest: Interest, listener: Listener) -> None:
        async with aclosing(interest.changes()) as changes:
            async for networks in changes:
                listener.networks = networks
                listener.mark_changed(set())
                self._on_interest()
