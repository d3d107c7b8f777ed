"""Turns routes into the events for one listener: the locations of endpoints. Pure."""

from collections.abc import Collection, Iterator, Mapping

from plait.model.entities import Endpoint
from plait.reach.api import InSync, Left, ReachEvent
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

    def __init__(self, table: Table, vteps: Vteps) -> None:
        self._table = table
        self._vteps = vteps
        self._records = Records()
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
