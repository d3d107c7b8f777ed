"""A router, and all that decides where its packets go: read, changed in memory, and checked as a whole.

Rule 1: a change of a router's reach writes the router's record again, as it is: this holds for its own
interfaces and peerings, the interfaces of its peers, and a router that appears or is removed at a next hop.
Rule 2: a check compares the record of every router that it followed.

So if two changes are valid alone, but would overlap or loop together, one of them has read a record that the
other writes, and fails.

A commit holds 120 keys, so comparing all routers that can be reached would exclude hubs of 100 spokes.
A removal may open a shorter route that forms a loop. It is refused for a router's own routes, but not
for those of its peers, because no router can be kept joined by another's routes.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from plait.intent.errors import Clash, NotFound
from plait.intent.lookup import names
from plait.intent.lookup.names import qualified_name
from plait.model import checks
from plait.model.codec import decode, encode
from plait.model.entities import Network, Subnet
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Topology, span
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Compare,
    KeyAt,
    PrefixUnchanged,
    Put,
    Revision,
    Store,
    Write,
)
from plait.store.reads import (
    as_read,
    below,
    decode_all,
    portions,
    read_all,
    read_below,
    read_item,
    read_objects,
)

MAX_FOLLOWED = 80
"""Routers that one check may depend on, so that it fits into a commit."""


class RouterState(msgspec.Struct, frozen=True):
    """A router with its interfaces and the ids of those that it wants to be joined to."""

    router: Router
    revision: Revision
    interfaces: tuple[RouterInterface, ...] = ()
    asked: frozenset[str] = frozenset()

    def interface_to(self, address: str) -> RouterInterface | None:
        """The one whose subnet has this address."""
        wanted = span(address)
        return next((each for each in self.interfaces if span(each.prefix).covers(wanted)), None)

    def goes_by(self, address: str) -> bool:
        """Whether a route has this next hop."""
        return any(address in route.next_hops for route in self.router.routes)


class PlannedRouters:
    """Routers as read from the store, with the changes that are to be checked."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._states: dict[str, RouterState | None] = {}
        self._followed: dict[str, Compare] = {}
        self._leads_on = False

    async def router(self, id: str) -> RouterState:
        """Return a router as it was `put`, else as it is in the store. Raises NotFound."""
        state = await self.peek(id)
        if state is None:
            raise NotFound(f"router {id} is gone", "leave it out")
        return state

    async def peek(self, id: str) -> RouterState | None:
        """Return a router as it was `put`, else as it is in the store; None if it is gone."""
        if id not in self._states:
            self._states[id] = await read_router(self._store, id)
        return self._states[id]

    def put(self, state: RouterState) -> None:
        """Use this state of a router from now on."""
        self._states[state.router.id] = state

    async def read_peers(self, state: RouterState) -> None:
        """Read the routers that a router asks to be joined to."""
        for peer in sorted(state.asked):
            await self.peek(peer)

    def joined(self, id: str) -> list[str]:
        """Return the routers that it is joined to, among those that were read."""
        state = self._states.get(id)
        asked = state.asked if state is not None else frozenset[str]()
        return sorted(each for each in asked if (peer := self._states.get(each)) and id in peer.asked)

    def name(self, id: str, *, project: str) -> str:
        """Return the name of a router that was read, as users of `project` write it."""
        state = self._states.get(id)
        return id if state is None else qualified_name(state.router, project=project)

    async def topology(self, roots: Iterable[str]) -> Topology:
        """Return the topology of all routers that the packets of `roots` may pass."""
        await self._explore(roots)
        return Topology(
            {id: self._as_followed(state.router) for id, state in self._known()},
            [interface for _, state in self._known() for interface in state.interfaces],
            [Peering(router=id, peer=peer) for id, state in self._known() for peer in state.asked],
        )

    async def check(
        self, routers: Iterable[str], *, project: str, leading: Iterable[str]
    ) -> tuple[Compare, ...]:
        """Return compares that hold while `routers` reach no overlapping subnets, and `leading` ones no loop.

        Raises Clash if one of them does.
        """
        roots, starts = set(routers), set(leading)
        topology = await self.topology(roots | starts)
        for id in sorted(roots):
            overlap = topology.overlap(id)
            if overlap is not None:
                raise self._overlap(id, *overlap, project=project)
            await self._refuse_outside_inside(id, topology)
        for id in sorted(starts):
            loop = topology.loop(id)
            if loop is not None:
                way = " -> ".join(self.name(each, project=project) for each in loop)
                raise Clash(f"the routes would form a loop: {way}", "change one of these routes")
        if len(self._followed) > MAX_FOLLOWED:
            raise Clash(
                f"{len(self._followed)} routers have routes to each other: {MAX_FOLLOWED} is the most",
                "use fewer routes from router to router",
            )
        return tuple(self._followed.values())

    def unchanged(self, routers: Iterable[str]) -> tuple[Compare, ...]:
        """Return compares that hold while these routers are as they were read."""
        states = [self._states[id] for id in sorted(set(routers))]
        return tuple(KeyAt(keys.router(each.router.id), each.revision) for each in states if each is not None)

    def touched(self, routers: Iterable[str]) -> list[Write]:
        """Write the records of these routers again, changed or not, because their reach changes (rule 1)."""
        states = [self._states[id] for id in sorted(set(routers))]
        return [Put(keys.router(each.router.id), encode(each.router)) for each in states if each is not None]

    # -- reading

    async def _explore(self, roots: Iterable[str]) -> None:
        """Read whatever the packets of `roots` may come by, and the peers of all of these."""
        pending = list(roots)
        while pending:
            id = pending.pop()
            if keys.router(id) in self._followed:
                continue
            state = await self.peek(id)
            revision = ABSENT if state is None else state.revision
            self._followed[keys.router(id)] = KeyAt(keys.router(id), revision)
            if state is None:
                continue
            await self.read_peers(state)
            pending.extend(sorted(await self._next(state)))

    async def _next(self, state: RouterState) -> set[str]:
        """The routers that static routes forward to."""
        routes = state.router.routes
        alone = [route.next_hops[0] for route in routes if len(route.next_hops) == 1]
        at_hops = await self.routers_at(state, alone)
        found = {route.router for route in routes if route.router is not None} | set(at_hops.values())
        self._leads_on = self._leads_on or bool(found)
        return found

    async def routers_at(self, state: RouterState, hops: Iterable[str]) -> dict[str, str]:
        """Return the ids of the routers among a router's next hops. Reads the addresses' claims."""
        subnets = {hop: own for hop in hops if (own := state.interface_to(hop)) is not None}
        found = {
            hop: interface.router
            for _, other in self._known()
            for interface in other.interfaces
            for hop, own in subnets.items()
            if (interface.network, interface.address) == (own.network, hop)
        }
        wanted = {keys.address(own.subnet, hop): hop for hop, own in subnets.items()}
        for key, claim in (await read_all(self._store, sorted(wanted))).items():
            holder = claim.value.decode()
            if names.record_key(Router, holder) is not None:
                found.setdefault(wanted[key], holder)
        return found

    # -- the records that were read

    def _as_followed(self, router: Router) -> Router:
        """Its routes are left out if no router has a route to another router, so no loop is possible."""
        return router if self._leads_on else msgspec.structs.replace(router, routes=())

    def _known(self) -> Iterator[tuple[str, RouterState]]:
        return ((id, state) for id, state in self._states.items() if state is not None)

    async def _refuse_outside_inside(self, id: str, topology: Topology) -> None:
        """Raises Clash if addresses of a router's gateway network are also used inside."""
        state = self._states[id]
        if state is None or state.router.gateway is None:
            return
        network = keys.network(state.router.gateway.network)
        self._followed[network] = as_read((await self._store.get([network])).items, network)
        # Read behind the network's record: if they have changed since, so has the record.
        outside = await read_below(self._store, Subnet, keys.subnet.prefix(state.router.gateway.network))
        inside = [*topology.interfaces(id)]
        for peer in topology.peers(id):
            inside.extend(topology.interfaces(peer))
        refuse_overlap(state.router, inside, outside)

    def _overlap(self, id: str, one: RouterInterface, other: RouterInterface, *, project: str) -> Clash:
        mine = repr(self.name(id, project=project))
        if one.router == other.router == id:
            return Clash(
                f"subnets {one.prefix} and {other.prefix} overlap, and both would be on router {mine}",
                "put one of them on another router",
            )
        sides = [
            f"{each.prefix} of router {self.name(each.router, project=project)!r}" for each in (one, other)
        ]
        return Clash(
            f"router {mine} would reach two subnets that overlap: {sides[0]} and {sides[1]}",
            "leave one of them out, or don't join these routers",
        )


async def read_planned(store: Store, project: str, ref: str) -> tuple[PlannedRouters, RouterState]:
    """Begin a change of the router with this name or id. Raises NotFound."""
    router, _ = await names.resolve(store, Router, project, ref)
    planned = PlannedRouters(store)
    return planned, await planned.router(router.id)


async def read_router(store: Store, id: str) -> RouterState | None:
    """A router with its interfaces and peerings at one revision; None if there is none."""
    checks.name(id, "router id")
    found = (await store.snapshot(keys.router.folder(id))).items
    info = found.get(keys.router(id))
    if info is None:
        return None
    interfaces = decode_all(RouterInterface, below(found, keys.router_interface.prefix(id)))
    prefix = keys.peering.prefix(id)
    return RouterState(
        router=decode(Router, info.value),
        revision=info.revision,
        interfaces=tuple(sorted(interfaces, key=lambda each: span(each.prefix))),
        asked=frozenset(key.removeprefix(prefix) for key in found if key.startswith(prefix)),
    )


async def refuse_reached(store: Store, network: Network, subnet: Subnet) -> list[Compare]:
    """Return compares that hold while no other router gets its gateway on this external network. Raises Clash
    if a router with its gateway there is on a subnet that overlaps the new `subnet`. (If a router is attached
    to such a subnet concurrently, that subnet wins over the external one.)"""
    if network.physical is None:
        return []
    prefix = keys.gateway.prefix(network.id)
    leading = await store.snapshot(prefix)
    ids = [key.removeprefix(prefix) for key in leading.items]
    for some in portions(await read_objects(store, Router, map(keys.router, ids))):
        snapshots = await store.snapshots([keys.router_interface.prefix(each.id) for each in some])
        for router, found in zip(some, snapshots, strict=True):
            refuse_overlap(router, decode_all(RouterInterface, found.items), [subnet])
    return [PrefixUnchanged(prefix, leading.revision)]


def refuse_overlap(router: Router, inside: Iterable[RouterInterface], outside: Sequence[Subnet]) -> None:
    """Raises Clash if a subnet that a router reaches shares addresses with one of its external network."""
    for interface in inside:
        for subnet in outside:
            mine, theirs = span(interface.prefix), span(subnet.prefix)
            if mine.overlaps(theirs):
                raise Clash(
                    f"router {router.name!r} would reach {interface.prefix} inside, and "
                    f"{subnet.prefix} outside, which overlap",
                    "choose another prefix inside, or another router",
                )


async def find_router(store: Store, project: str, ref: str) -> Router:
    """A router of any project: by name, `PROJECT/NAME` or id. Raises NotFound, Invalid."""
    theirs, slash, name = ref.rpartition("/")
    if slash:
        return (await names.resolve(store, Router, checks.name(theirs, "project"), name))[0]
    key = names.record_key(Router, ref)
    try:
        return (await names.resolve(store, Router, project, ref))[0]
    except NotFound:
        item = None if key is None else await read_item(store, key)
        if item is None:
            raise
        return decode(Router, item.value)
