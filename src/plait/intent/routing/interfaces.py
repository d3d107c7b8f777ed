"""Interfaces of routers on subnets. A router is on a subnet once; several routers may be on the same.

An interface is stored below its router and below its network, and both records are written again with it. So
changes of routes compare the router's record, and changes of subnets the network's.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone
from plait.intent.errors import Clash, IntentError, InUse, NotFound, Taken
from plait.intent.lookup import names
from plait.intent.lookup.network_view import NetworkView, load, load_subnet, touched
from plait.intent.lookup.physical_networks import refuse_host_uplink, refuse_lone
from plait.intent.lookup.router_checks import PlannedRouters, RouterState, read_planned
from plait.intent.objects import InProject
from plait.intent.ports.address_pairs import refuse_covered
from plait.model import checks, spelling
from plait.model.checks import Invalid, IPAddress
from plait.model.codec import decode
from plait.model.entities import Subnet
from plait.model.networks import addresses
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import span
from plait.model.view.packet_path import no_router_on
from plait.store import keys
from plait.store.api import Compare, Write
from plait.store.kinds import Records, records_of
from plait.store.reads import read_item

MAX_BESIDE = 32
"""Other routers on a network: one commit compares all of them when a router joins it."""


@dataclass(frozen=True)
class Interfaces(InProject):
    """The interfaces of the routers of one project. `refuses_loops`: see `Routes`."""

    refuses_loops: bool = True

    async def add(
        self, router: str, subnet: str, *, address: str | None = None, mac: str | None = None
    ) -> RouterInterface:
        """Put a router on a subnet (both by name or id), at the subnet's gateway or another `address`.

        `mac`: the MAC that endpoints see there [one of Plait's]; interfaces of one router on one network may
        share it. Raises NotFound, Taken (the address or MAC; the router is there already), Clash (overlap,
        loop), Invalid.
        """
        return (await self.add_all(router, (subnet,), address=address, mac=mac))[0]

    async def add_all(
        self, router: str, subnets: Sequence[str], *, address: str | None = None, mac: str | None = None
    ) -> list[RouterInterface]:
        """As `add`, on several subnets or, if one is refused, on none."""
        given = None if mac is None else checks.mac(mac)
        attempts: Counter[str] = Counter()

        async def make(failed: Failed) -> Plan[list[RouterInterface]]:
            of, _ = await self._resolve(Router, router)
            planned = PlannedRouters(self.store)
            made: list[RouterInterface] = []
            compares: list[Compare] = []
            writes: dict[str, Write] = {}
            for subnet in subnets:
                state = await planned.router(of.id)
                interface, view = await self._plan_interface(state, subnet, address, given, attempts, failed)
                after = msgspec.structs.replace(state, interfaces=(*state.interfaces, interface))
                planned.put(after)
                conditions, rewritten = await self._rewritten(planned, after, interface, view)
                claims, puts = born(_own_records(interface, state))
                compares += (*conditions, *claims)
                # A record that several interfaces concern is written once, as it is in the end.
                writes |= {write.key: write for write in (*rewritten, *puts)}
                made.append(interface)
            return Plan(made, compares, tuple(writes.values()))

        what = f"router {router!r} on subnet {', '.join(map(repr, subnets))}"
        return await carry_out(self.store, make, what)

    async def _plan_interface(
        self,
        state: RouterState,
        subnet: str,
        address: str | None,
        given: str | None,
        attempts: Counter[str],
        failed: Failed,
    ) -> tuple[RouterInterface, NetworkView]:
        """The router's interface on a subnet, and the view of its network without it."""
        of = state.router
        wanted, view = await load_subnet(self.store, self.project, subnet)
        refuse_host_uplink(view.network, "a router", "use 'plait router set-gateway ROUTER host'")
        if view.network.is_internal:
            raise IntentError(*no_router_on(view.network))
        refuse_lone([wanted])
        self._refuse_twice(state, wanted)
        chosen = await self._address(view, wanted, address)
        mac = given or addresses.mac_of(f"{of.id}/{wanted.id}", attempts[wanted.id])
        if keys.mac(wanted.network, mac) in failed:
            if given is not None:
                raise Taken(f"MAC {given} is taken in network {view.network.name!r}", "choose another")
            attempts[wanted.id] += 1
            mac = addresses.mac_of(f"{of.id}/{wanted.id}", attempts[wanted.id])
        interface = RouterInterface(
            router=of.id,
            network=wanted.network,
            subnet=wanted.id,
            prefix=wanted.prefix,
            address=chosen,
            mac=mac,
            project=of.project,
        )
        return interface, view

    async def remove(self, router: str, subnet: str) -> RouterInterface:
        """Take a router off a subnet (name, id or prefix).

        Raises NotFound, InUse while a route of the router has a next hop there, Clash.
        """

        async def make(failed: Failed) -> Plan[RouterInterface]:
            planned, state = await read_planned(self.store, self.project, router)
            interface = await self._find(state, subnet)
            _refuse_next_hop(state, interface)
            view = await load(self.store, interface.project, interface.network)
            after = msgspec.structs.replace(
                state, interfaces=tuple(each for each in state.interfaces if each != interface)
            )
            planned.put(after)
            compares, writes = await self._rewritten(planned, after, interface, view)
            return Plan(interface, compares, (*writes, *gone(_own_records(interface, after))))

        return await carry_out(self.store, make, f"router {router!r} on subnet {subnet!r}")

    async def _rewritten(
        self, planned: PlannedRouters, state: RouterState, interface: RouterInterface, view: NetworkView
    ) -> tuple[tuple[Compare, ...], Sequence[Write]]:
        """Return compares and writes of the other records that change with an interface.

        Raises Clash.
        """
        await planned.read_peers(state)
        roots = {state.router.id, *planned.joined(state.router.id)}
        beside = {each.router for each in view.interfaces} - {state.router.id}
        if len(beside) > MAX_BESIDE:
            raise Invalid(
                f"network {view.network.name!r} has {len(beside)} routers besides",
                f"{MAX_BESIDE} is the most, so put another network between",
            )
        leading = {state.router.id}
        for id in sorted(beside):
            neighbour = await planned.peek(id)
            if neighbour is not None and neighbour.goes_by(interface.address):
                leading.add(id)
        roots |= leading
        compares = await planned.check(
            roots, leading=leading if self.refuses_loops else (), project=self.project
        )
        conditions = (*compares, *planned.unchanged(beside), view.unchanged)
        return conditions, (touched(view.network), *planned.touched(roots))

    async def prefixes(self, routers: Sequence[str]) -> dict[str, list[str]]:
        """The prefixes of the subnets that routers (ids) are on, in one read."""
        found = (await self.store.snapshot(keys.ROUTERS)).items
        prefixes: dict[str, list[str]] = {router: [] for router in routers}
        for key, item in found.items():
            router = key.removeprefix(keys.ROUTERS).split("/", 1)[0]
            if router in prefixes and key.startswith(keys.router_interface.prefix(router)):
                prefixes[router].append(decode(RouterInterface, item.value).prefix)
        return {router: sorted(each, key=span) for router, each in prefixes.items()}

    async def _find(self, state: RouterState, ref: str) -> RouterInterface:
        for interface in state.interfaces:
            if ref in (interface.subnet, interface.prefix):
                return interface
        try:
            subnet, _ = await self._resolve(Subnet, ref)
        except Invalid:
            subnet = None  # a prefix is not a name
        for interface in state.interfaces:
            if subnet is not None and interface.subnet == subnet.id:
                return interface
        raise NotFound(
            f"router {state.router.name!r} is not on subnet {ref!r}",
            f"'plait router show {state.router.name}' shows its interfaces",
        )

    def _refuse_twice(self, state: RouterState, subnet: Subnet) -> None:
        there = next((each for each in state.interfaces if each.subnet == subnet.id), None)
        if there is not None:
            raise Taken(
                f"router {state.router.name!r} is on subnet {subnet.prefix} already, at {there.address}",
                "once is enough; remove that interface to have another address",
            )
        if any(route.destination == subnet.prefix for route in state.router.routes):
            raise Clash(
                f"router {state.router.name!r} has a route for {subnet.prefix}, which it would be on itself",
                f"run 'plait router route remove {state.router.name} {subnet.prefix}' first",
            )

    async def _address(self, view: NetworkView, subnet: Subnet, asked: str | None) -> str:
        """The address that was asked for, or the gateway. Raises Taken, Invalid."""
        if asked is None and subnet.gateway is None:
            raise Invalid(
                f"subnet {subnet.prefix} has no gateway, which a router's address is by default",
                "choose --address, or give the subnet a gateway",
            )
        requested = spelling.address(subnet.gateway or "" if asked is None else asked)
        address = str(requested)
        if requested not in checks.prefix(subnet.prefix):
            _refuse_outside(view, subnet, requested)
        if address != subnet.gateway:
            addresses.check_choice(subnet, requested)
        key = keys.address(subnet.id, address)
        claim = await read_item(self.store, key)
        if claim is not None:
            holder = await names.describe_port(self.store, claim.value)
            way_out = "choose another with --address"
            if asked is None:
                if any(interface.address == address for interface in view.interfaces):
                    way_out += ", or join the two routers by 'plait router peer add'"
                raise Taken(f"{holder} has the gateway {address} of subnet {subnet.prefix}", way_out)
            raise await names.claimed_error(self.store, key, claim.value, f"address {address}", way_out)
        await refuse_covered(self.store, view, requested, f"the address {address} of a router")
        return address


def _own_records(interface: RouterInterface, others: RouterState) -> Records:
    """Return the records of an interface alone: `others` of its router may share the claim of its MAC."""
    claimed = {keys.mac(each.network, each.mac) for each in others.interfaces}
    return {key: value for key, value in records_of(interface).items() if key not in claimed}


def _refuse_outside(view: NetworkView, subnet: Subnet, address: IPAddress) -> None:
    """Raises Invalid, Taken for an address outside, unless it is the gateway and nothing else can have it."""
    if str(address) != subnet.gateway:
        raise Invalid(f"address {address} lies outside {subnet.prefix}", "choose one inside")
    way_out = f"choose an --address in {subnet.prefix}"
    for other in view.subnets:
        if address in checks.prefix(other.prefix):
            raise Taken(
                f"the gateway {address} of subnet {subnet.prefix} lies in subnet {other.prefix}", way_out
            )
    for interface in view.interfaces:
        if interface.address == str(address):
            raise Taken(f"a router has the address {address} already, on subnet {interface.prefix}", way_out)


def _refuse_next_hop(state: RouterState, interface: RouterInterface) -> None:
    there = span(interface.prefix)
    for route in state.router.routes:
        hop = next((each for each in route.next_hops if there.covers(span(each))), None)
        if hop is not None:
            name = state.router.name
            raise InUse(
                f"route {route.destination} of router {name!r} has the next hop {hop} in {interface.prefix}",
                f"run 'plait router route remove {name} {route.destination}' first",
            )
