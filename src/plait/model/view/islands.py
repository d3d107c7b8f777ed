"""Routers and networks that interfaces and peerings join form an island, with a topology of its own.

No route connects two islands. So the cost of adding or removing a router depends on the size of its own
island, however many other islands the host knows.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Route, Topology
from plait.model.view.indexes import Indexes
from plait.model.view.records import Key, ViewRecord


class Island(msgspec.Struct, frozen=True, gc=False):
    """`members` are the keys of its routers and networks."""

    members: frozenset[Key]
    topology: Topology


_NOWHERE = Island(frozenset(), Topology({}, (), ()))


def router_key(id: str) -> Key:
    return Key("router", id)


def network_key(id: str) -> Key:
    return Key("network", id)


def joined_by(record: ViewRecord | None) -> Iterator[Key]:
    """The routers and networks whose islands change with a router, an interface or a peering."""
    match record:
        case Router():
            yield router_key(record.id)
        case RouterInterface():
            yield from (router_key(record.router), network_key(record.network))
        case Peering():
            yield from (router_key(record.router), router_key(record.peer))


class Islands:
    """The islands of a view, which keeps `routers` and `indexes` up to date. For queries see `Topology`."""

    def __init__(self, routers: Mapping[str, ViewRecord], indexes: Indexes) -> None:
        self._routers = routers
        self._indexes = indexes
        self._of: dict[Key, Island] = {}

    def change(self, touched: Iterable[Key]) -> frozenset[Key]:
        """Recompute the islands of the changed keys; return all keys that were or are in them."""
        changed = frozenset(touched)
        changed = changed.union(*set(map(self.around, changed)))
        for key in changed:
            self._of.pop(key, None)
        for key in changed:
            if key not in self._of and self._exists(key):
                island = self._found_from(key)
                self._of.update(dict.fromkeys(island.members, island))
        return changed

    def around(self, key: Key) -> frozenset[Key]:
        """The routers and networks of an island, by one of them."""
        return self._of.get(key, _NOWHERE).members

    def interfaces(self, router: str) -> tuple[RouterInterface, ...]:
        return self._of_router(router).interfaces(router)

    def interfaces_on(self, network: str) -> tuple[RouterInterface, ...]:
        return self._of_network(network).interfaces_on(network)

    def routes(self, router: str) -> tuple[Route, ...]:
        return self._of_router(router).routes(router)

    def answers_for(self, router: str) -> tuple[RouterInterface, ...]:
        return self._of_router(router).answers_for(router)

    def served_by(self, router: str) -> tuple[RouterInterface, ...]:
        return self._of_router(router).served_by(router)

    def routed_out(self, network: str) -> tuple[tuple[RouterInterface, str], ...]:
        return self._of_network(network).routed_out(network)

    def joined(self, network: str) -> frozenset[str]:
        return self._of_network(network).joined(network)

    def domain(self, network: str, known: Mapping[str, ViewRecord]) -> str:
        return self._of_network(network).domain(network, known)

    def _of_router(self, id: str) -> Topology:
        return self._of.get(router_key(id), _NOWHERE).topology

    def _of_network(self, id: str) -> Topology:
        return self._of.get(network_key(id), _NOWHERE).topology

    def _exists(self, key: Key) -> bool:
        return (key.kind == "router" and key.id in self._routers) or any(self._neighbours(key))

    def _found_from(self, start: Key) -> Island:
        members, waiting = {start}, [start]
        while waiting:
            found = set(self._neighbours(waiting.pop())) - members
            members |= found
            waiting += found
        ids = sorted(key.id for key in members if key.kind == "router")
        topology = Topology.in_force(
            {id: router for id in ids if isinstance(router := self._routers.get(id), Router)},
            (each for id in ids for each in self._interfaces(Key("interfaces", id))),
            (each for id in ids for each in self._peerings(id)),
        )
        return Island(frozenset(members), topology)

    def _neighbours(self, key: Key) -> Iterator[Key]:
        if key.kind == "network":
            yield from (
                router_key(each.router) for each in self._interfaces(Key("interfaces of network", key.id))
            )
            return
        yield from (network_key(each.network) for each in self._interfaces(Key("interfaces", key.id)))
        for peering in self._peerings(key.id):
            if any(each.peer == key.id for each in self._peerings(peering.peer)):
                yield router_key(peering.peer)

    def _interfaces(self, key: Key) -> Iterator[RouterInterface]:
        return (each for each in self._indexes.members(*key).values() if isinstance(each, RouterInterface))

    def _peerings(self, router: str) -> Iterator[Peering]:
        members = self._indexes.members("peerings", router)
        return (each for each in members.values() if isinstance(each, Peering))
