"""Static routes of routers. They are stored in their router's record, so changing one changes that."""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import Clash, NotFound, Taken
from plait.intent.lookup.names import qualified_name
from plait.intent.lookup.router_checks import PlannedRouters, RouterState, find_router, read_planned
from plait.intent.objects import InProject
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Subnet
from plait.model.networks.addresses import is_reserved
from plait.model.routing.routers import Router, StaticRoute
from plait.model.routing.topology import span
from plait.store import keys
from plait.store.api import Put
from plait.store.reads import read_below

MAX_ROUTES = 1000


@dataclass(frozen=True)
class Routes(InProject):
    """The static routes of the routers of one project.

    Without `refuses_loops` a route may close a loop; hosts drop the packets that would circle.
    """

    refuses_loops: bool = True

    async def add(
        self, router: str, destination: str, *, next_hops: Sequence[str] = (), via: str | None = None
    ) -> Router:
        """A route for `destination`: to `next_hops` on the router's own subnets, one on its external network,
        or to the router `via`.

        Several next hops share the load. `via` (name, PROJECT/NAME or id) has to be joined to the router.
        Raises NotFound, Taken (there is one already), Clash (loop), Invalid.
        """
        prefix = str(spelling.destination(destination, next_hops))
        hops = tuple(str(spelling.address(each, "next hop")) for each in next_hops)

        async def make(failed: Failed) -> Plan[Router]:
            planned, state = await read_planned(self.store, self.project, router)
            other = None if via is None else await self._joined(planned, state, via)
            route = StaticRoute(prefix, hops, None if other is None else other.id)
            self._refuse_known(state, prefix)
            await self._check_hops(planned, state, route)
            routes = tuple(sorted((*state.router.routes, route), key=lambda each: each.destination))
            return await self._plan(planned, state, routes)

        return await carry_out(self.store, make, f"route {prefix} of router {router!r}")

    async def remove(self, router: str, destination: str) -> Router:
        """Remove the route for `destination`. Raises NotFound, Clash."""
        prefix = str(spelling.destination(destination, ()))

        async def make(failed: Failed) -> Plan[Router]:
            planned, state = await read_planned(self.store, self.project, router)
            kept = tuple(each for each in state.router.routes if each.destination != prefix)
            if len(kept) == len(state.router.routes):
                raise NotFound(
                    f"router {state.router.name!r} has no route for {prefix}",
                    f"'plait router show {state.router.name}' shows those that it has",
                )
            return await self._plan(planned, state, kept)

        return await carry_out(self.store, make, f"route {prefix} of router {router!r}")

    async def _plan(
        self, planned: PlannedRouters, state: RouterState, routes: tuple[StaticRoute, ...]
    ) -> Plan[Router]:
        after = msgspec.structs.replace(state.router, routes=routes)
        planned.put(msgspec.structs.replace(state, router=after))
        leading = [after.id] if self.refuses_loops else []
        checked = await planned.check((), leading=leading, project=self.project)
        compares = (*checked, *planned.unchanged([after.id]))
        return Plan(after, compares, (Put(keys.router(after.id), encode(after)),))

    async def _joined(self, planned: PlannedRouters, state: RouterState, ref: str) -> Router:
        """The router to go by. Raises NotFound, Clash if it is not joined."""
        other = await find_router(self.store, self.project, ref)
        mine, theirs = state.router, qualified_name(other, project=state.router.project)
        if other.id == mine.id:
            raise Invalid(f"router {mine.name!r} can't have a route through itself", "name another router")
        their_state = await planned.router(other.id)
        if other.id not in state.asked:
            raise Clash(
                f"router {mine.name!r} is not joined to router {theirs!r}",
                f"'plait router peer add {mine.name} {theirs}' asks for it",
            )
        if mine.id not in their_state.asked:
            own_name = qualified_name(mine, project=other.project)
            raise Clash(
                f"router {theirs!r} has not agreed to be joined to router {mine.name!r}",
                f"it waits for 'plait -p {other.project} router peer add {other.name} {own_name}'",
            )
        return other

    def _refuse_known(self, state: RouterState, prefix: str) -> None:
        router = state.router
        if any(route.destination == prefix for route in router.routes):
            raise Taken(
                f"router {router.name!r} has a route for {prefix} already",
                f"run 'plait router route remove {router.name} {prefix}' first; "
                "several next hops belong to one route",
            )
        if any(interface.prefix == prefix for interface in state.interfaces):
            raise Clash(
                f"router {router.name!r} is on {prefix} itself", "choose another prefix, or a longer one"
            )
        if len(router.routes) >= MAX_ROUTES:
            raise Invalid(
                f"router {router.name!r} has {len(router.routes)} routes", f"{MAX_ROUTES} is the most"
            )

    async def _is_outside(self, router: Router, route: StaticRoute) -> bool:
        """Whether the next hop is on the router's external network. Raises Clash for its own prefix."""
        if router.gateway is None:
            return False
        subnets = await read_below(self.store, Subnet, keys.subnet.prefix(router.gateway.network))
        prefixes = [each.prefix for each in subnets]
        if route.destination in prefixes:
            raise Clash(
                f"router {router.name!r} reaches {route.destination} without another hop",
                "choose another prefix, or a longer one",
            )
        return any(span(each).covers(span(route.next_hops[0])) for each in prefixes)

    async def _check_hops(self, planned: PlannedRouters, state: RouterState, route: StaticRoute) -> None:
        """Raises Invalid for a next hop that no packet can be sent to."""
        shared = route.next_hops if len(route.next_hops) > 1 else ()
        routers = await planned.routers_at(state, shared)
        for hop in route.next_hops:
            own = state.interface_to(hop)
            if own is None and len(route.next_hops) == 1 and await self._is_outside(state.router, route):
                continue
            if own is None:
                prefixes = ", ".join(each.prefix for each in state.interfaces) or "none"
                raise Invalid(
                    f"next hop {hop} lies in no subnet of router {state.router.name!r} ({prefixes})",
                    "choose an address of one, or --via a router that it is joined to",
                )
            if own.address == hop:
                raise Invalid(
                    f"next hop {hop} is router {state.router.name!r} itself", "choose another address"
                )
            if own.version == 4 and is_reserved(checks.ip(hop), checks.prefix(own.prefix)):
                raise Invalid(f"next hop {hop} is not a usable address in {own.prefix}", "choose another")
            if hop in routers:
                raise Invalid(
                    f"next hop {hop} is another router, which can't share the load with other next hops",
                    "give it alone, or leave it out",
                )
