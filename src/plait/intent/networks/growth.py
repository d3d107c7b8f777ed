"""A subnet that grows in place: it keeps its id, so its ports keep their addresses."""

import msgspec

from plait.intent.errors import Clash, InUse
from plait.intent.lookup.network_view import NetworkView
from plait.intent.lookup.outside import refuse_host_uplink
from plait.intent.routing.router_checks import PlannedRouters, refuse_reached
from plait.model.checks import Invalid
from plait.model.entities import Subnet
from plait.model.topology import span
from plait.store import keys
from plait.store.api import Compare, PrefixUnchanged, Put, Store, Write
from plait.store.kinds import records_of


async def plan_growth(
    store: Store, before: Subnet, after: Subnet, view: NetworkView
) -> tuple[list[Compare], list[Write]]:
    """Return the compares of a wider prefix, and the writes of the routers on the subnet.

    Raises Invalid, InUse (Docker has the subnet), Clash (a router would reach subnets that overlap).
    """
    if not span(after.prefix).covers(span(before.prefix)):
        raise Invalid(
            f"prefix {after.prefix} does not contain {before.prefix}, and a subnet can only grow: choose a "
            "shorter prefix, or create another subnet"
        )
    refuse_host_uplink(view.network, "a wider subnet", "leave its subnets as they are")
    compares = [await refuse_docked(store, before), *await refuse_reached(store, view.network, after)]
    planned, roots = PlannedRouters(store), set()
    writes: list[Write] = []
    for old in (each for each in view.interfaces if each.subnet == before.id):
        state, new = await planned.router(old.router), msgspec.structs.replace(old, prefix=after.prefix)
        if any(route.destination == after.prefix for route in state.router.routes):
            raise Clash(f"router {state.router.name!r} has a route for {after.prefix}", "remove it first")
        interfaces = tuple(new if each.subnet == before.id else each for each in state.interfaces)
        planned.put(msgspec.structs.replace(state, interfaces=interfaces))
        await planned.read_peers(state)
        roots |= {old.router, *planned.joined(old.router)}
        present = records_of(old)
        writes += (Put(key, value) for key, value in records_of(new).items() if value != present[key])
    compares += await planned.check(roots, leading=roots, project=before.project)
    return compares, [*writes, *planned.touched(roots)]


async def refuse_docked(store: Store, subnet: Subnet) -> Compare:
    """Return a compare that holds while no Docker network has the subnet. Raises InUse."""
    found = await store.snapshot(keys.docked.prefix(subnet.network))
    for item in found.items.values():
        host, *subnets = item.value.decode().split()
        if subnet.id in subnets:
            raise InUse(
                f"subnet {subnet.prefix} is in a Docker network of host {host!r}",
                "run 'docker network rm' there first",
            )
    return PrefixUnchanged(keys.docked.prefix(subnet.network), found.revision)
