"""Merge the endpoints that several planes announce in the same networks. Pure.

Rule 1: the record with the highest rank decides where a port is (`records.py`). If two planes have records of
the same rank, the later one counts, because the owner has changed it.
Rule 2: a plane's record stays until the plane withdraws it, or does not repeat it after a loss. Losing a
plane withdraws nothing.
Rule 3: a network is in sync when all awaited planes have announced all of it. If one of them is unavailable,
listeners get `Away` meanwhile.
Rule 4: where a plane has `Covered` a host, the other planes' records of that host don't count. The host may
be cut off from their carriers, and no reader can tell whether it has corrected its records there yet.

Each plane follows changes of interest in its own time, and misses those that were reverted meanwhile. So all
records of the planes are kept, wanted or not, and `want` decides which of them are passed on.
"""

from collections.abc import Collection, Iterator

from plait.model.entities import Endpoint
from plait.reach.api import Announced, Away, Covered, InSync, Left, Outage, ReachEvent, Withdrawn
from plait.reach.records import outranks


class MergedEndpoints:
    """The merged endpoints of several planes; `awaited` are the names of those needed to be in sync."""

    def __init__(self, awaited: Collection[str]) -> None:
        self._awaited = frozenset(awaited)
        self._wanted: frozenset[str] = frozenset()
        self._complete: set[str] = set()
        self._away: set[str] = set()
        self._in_outage: set[str] = set()
        self._covered: dict[str, tuple[str, frozenset[str]]] = {}
        """Network -> the plane and the hosts of rule 4."""
        self._records: dict[str, dict[str, dict[str, Endpoint]]] = {}
        """Network -> port -> plane -> the plane's record of the port."""
        self._announced: dict[str, dict[str, set[str] | None]] = {}
        """Network -> plane -> ports that the plane has announced so far; None: it has announced all."""

    def want(self, networks: frozenset[str]) -> Iterator[ReachEvent]:
        """Replace the networks of interest."""
        left, new = self._wanted - networks, networks - self._wanted
        self._wanted = networks
        for network in sorted(left):
            self._complete.discard(network)
            self._forget_unfollowed(network)
            yield Left(network)
        for network in sorted(new):
            winners = [self._winner(records) for records in self._records.get(network, {}).values()]
            yield from (Announced(winner) for winner in winners if winner is not None)
            yield from self._report_covered(network)
            yield from self._sync(network)
        yield from self._report_away()

    def take(self, plane: str, event: ReachEvent) -> Iterator[ReachEvent]:
        """Yield the events that follow from an event of `plane`."""
        self._away.discard(plane)
        match event:
            case Announced(endpoint):
                named = self._announced.setdefault(endpoint.network, {}).setdefault(plane, set())
                if named is not None:
                    named.add(endpoint.port)
                yield from self._put(plane, endpoint.network, endpoint.port, endpoint)
            case Withdrawn(network, port):
                yield from self._put(plane, network, port, None)
            case InSync(network):
                planes = self._announced.setdefault(network, {})
                named, planes[plane] = planes.get(plane, set()), None
                if named is not None:
                    for port in [port for port in self._records.get(network, ()) if port not in named]:
                        yield from self._put(plane, network, port, None)
                yield from self._sync(network)
            case Left(network):
                self._unfollow(plane, network)
            case Away():
                self._away.add(plane)
                yield from self._report_away()
            case Outage(is_over):
                (self._in_outage.discard if is_over else self._in_outage.add)(plane)
                yield from self._report_away()
            case Covered(network, hosts):
                self._announced.setdefault(network, {}).setdefault(plane, set())
                yield from self._cover(plane, network, hosts)
                yield from self._report_covered(network)

    def lost(self, plane: str) -> Iterator[ReachEvent]:
        """Note that a plane is lost: it announces everything again when it returns."""
        for network in [network for network, planes in self._announced.items() if plane in planes]:
            self._unfollow(plane, network)
        self._away.add(plane)
        yield from self._report_away()

    def _cover(self, plane: str, network: str, hosts: frozenset[str]) -> Iterator[ReachEvent]:
        changed = hosts.symmetric_difference(self._covered.get(network, ("", ()))[1])
        winners = [
            (port, records, self._winner(records))
            for port, records in self._records.get(network, {}).items()
            if network in self._wanted and any(each.host in changed for each in records.values())
        ]
        self._covered[network] = plane, hosts
        for port, records, before in winners:
            if (after := self._winner(records)) != before:
                yield Withdrawn(network, port) if after is None else Announced(after)

    def _report_covered(self, network: str) -> Iterator[ReachEvent]:
        if network in self._covered and network in self._wanted and network not in self._complete:
            yield Covered(network, self._covered[network][1])

    def _report_away(self) -> Iterator[ReachEvent]:
        if self._away.union(self._in_outage) & self._awaited and self._wanted - self._complete:
            yield Away()

    def _unfollow(self, plane: str, network: str) -> None:
        self._announced.get(network, {}).pop(plane, None)
        if network not in self._wanted:
            self._forget_unfollowed(network)

    def _forget_unfollowed(self, network: str) -> None:
        """Drop records of an unwanted network by planes that don't follow it: they will not withdraw them."""
        planes = self._announced.get(network, {})
        ports = {
            port: followed
            for port, records in self._records.pop(network, {}).items()
            if (followed := {plane: endpoint for plane, endpoint in records.items() if plane in planes})
        }
        if ports:
            self._records[network] = ports
        if network in self._covered and self._covered[network][0] not in planes:
            del self._covered[network]
        if not planes:
            self._announced.pop(network, None)

    def _put(self, plane: str, network: str, port: str, endpoint: Endpoint | None) -> Iterator[ReachEvent]:
        ports = self._records.setdefault(network, {})
        records = ports.setdefault(port, {})
        before = self._winner(records)
        if records.get(plane) != endpoint:
            records.pop(plane, None)
            if endpoint is not None:
                records[plane] = endpoint
        after = self._winner(records)
        if not records:
            del ports[port]
        if not ports:
            del self._records[network]
        if after != before and network in self._wanted:
            yield Withdrawn(network, port) if after is None else Announced(after)

    def _sync(self, network: str) -> Iterator[ReachEvent]:
        complete = {plane for plane, named in self._announced.get(network, {}).items() if named is None}
        if network in self._wanted - self._complete and self._awaited <= complete:
            self._complete.add(network)
            yield InSync(network)

    def _winner(self, records: dict[str, Endpoint]) -> Endpoint | None:
        """Return the record that counts; `records` are in the order of their arrival."""
        winner: Endpoint | None = None
        for plane, endpoint in records.items():
            covering, hosts = self._covered.get(endpoint.network, (plane, ()))
            if plane != covering and endpoint.host in hosts:
                continue
            if winner is None or not outranks(winner, endpoint):
                winner = endpoint
        return winner
