"""The prefixes that this host's routers learn from external routers. Pure."""

from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_address

from plait.model.entities import Transport
from plait.model.routing.routers import MAX_NEXT_HOPS
from plait.model.view.records import RemotePrefix, RemoteRouter
from plait.reach.evpn.routes import ENCAPSULATIONS, Learner, PrefixRoute
from plait.reach.evpn.table import Spot, Table
from plait.reach.evpn.vteps import Vteps


class Routing:
    """`known`: prefixes learned by an earlier run of the agent. They stay until all routes are received."""

    def __init__(self, table: Table, vteps: Vteps, known: Mapping[str, RemotePrefix]) -> None:
        self._table = table
        self._vteps = vteps
        self._known = dict(known)

    def compare(
        self, routers: Mapping[str, Learner], *, spots: Collection[Spot] | None, is_complete: bool
    ) -> dict[str, RemotePrefix | None]:
        """Return the prefixes that differ because of changed `spots`; None: compare all."""
        learned: dict[str, RemotePrefix | None] = {}
        compared: set[str] = set()
        for router, learner in routers.items():
            if spots is None:
                prefixes = self._table.prefixes(learner.imports)
            else:
                prefixes = {prefix for target, prefix in spots if target in learner.imports and "/" in prefix}
            for prefix in prefixes:
                id = f"{router}/{prefix}"
                compared.add(id)
                found = self._found(router, learner, prefix)
                if found != self._known.get(id) and (found is not None or is_complete):
                    learned[id] = found
        if spots is None and is_complete:
            learned |= dict.fromkeys(self._known.keys() - compared)
        for id, each in learned.items():
            if each is None:
                del self._known[id]
            else:
                self._known[id] = each
        return learned

    def _found(self, router: str, learner: Learner, prefix: str) -> RemotePrefix | None:
        """Return the prefix by its routers; for an address that moves, by the latest ones (RFC 9135, 7)."""
        ways = [*self._fitting(learner, prefix)]
        latest = max((way.sequence for way in ways), default=0)
        routers = {RemoteRouter(way.vtep, way.mac) for way in ways if way.sequence == latest}
        via = sorted(routers, key=lambda each: (int(ip_address(each.vtep)), each.mac))[:MAX_NEXT_HOPS]
        return RemotePrefix(router, prefix, tuple(via)) if via else None

    def _fitting(self, learner: Learner, prefix: str) -> Iterator[PrefixRoute]:
        """Yield usable routes. Skip those to our own hosts: routers reach them directly by their networks."""
        for way in self._table.ways(learner.imports, prefix):
            if self._vteps.is_ours(way.vtep):
                continue
            if way.vni != learner.vni:
                reason = f"it has VNI {way.vni}, the router of its route target {learner.vni}: use the same"
            elif way.encapsulation != ENCAPSULATIONS[Transport.VXLAN]:
                reason = f"its tunnels are of type {way.encapsulation}, between routers they are vxlan"
            elif not way.mac:
                reason = "it names no router's MAC"
            else:
                self._table.accept(way.key)
                yield way
                continue
            self._table.refuse(way, reason)
