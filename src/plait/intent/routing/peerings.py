"""Peerings: routers joined to routers of the same or another project, once both sides have asked for it."""

from dataclasses import dataclass
from enum import StrEnum

import msgspec

from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone
from plait.intent.errors import InUse, NotFound, Taken, some
from plait.intent.lookup.names import qualified_name
from plait.intent.lookup.router_checks import PlannedRouters, RouterState, find_router, read_router
from plait.intent.objects import InProject
from plait.intent.routing.routes import Routes
from plait.model.checks import Invalid
from plait.model.routing.routers import Peering, Router
from plait.store import keys
from plait.store.kinds import records_of
from plait.store.reads import read_objects

MAX_PEERINGS = 64
"""Limit of one router: a change of its interfaces writes the records of all its peers in one commit."""


class PeeringState(StrEnum):
    """`waiting`: only this router has asked. `asked`: only the other one has."""

    JOINED = "joined"
    WAITING = "waiting"
    ASKED = "asked"


class Peer(msgspec.Struct, frozen=True):
    """Another router, and the state of the peering with it."""

    router: Router
    state: PeeringState


@dataclass(frozen=True)
class Peerings(InProject):
    """The peerings of the routers of one project."""

    routes: Routes

    async def add(self, router: str, peer: str) -> Peer:
        """Ask to join `router` to `peer` (name, PROJECT/NAME or id). They are joined once both have asked.

        Raises NotFound, Taken (asked already), Clash (prefixes would overlap, or routes loop), Invalid.
        """

        async def make(failed: Failed) -> Plan[Peer]:
            of, _ = await self._resolve(Router, router)
            other = await find_router(self.store, self.project, peer)
            if of.id == other.id:
                raise Invalid(f"router {of.name!r} can't be joined to itself", "name another router")
            planned = PlannedRouters(self.store)
            state, theirs = await planned.router(of.id), await planned.router(other.id)
            joins = of.id in theirs.asked
            self._refuse(state, other, joins=joins)
            planned.put(msgspec.structs.replace(state, asked=state.asked | {other.id}))
            # Until the other side agrees no route changes, so its subnets are not checked.
            roots = {of.id, other.id}
            if joins:
                compares = await planned.check(roots, leading=roots, project=self.project)
            else:
                compares = planned.unchanged(roots)
            peering = Peering(router=of.id, peer=other.id, project=of.project)
            more, writes = born(records_of(peering))
            writes.extend(planned.touched(roots if joins else [of.id]))
            result = Peer(other, PeeringState.JOINED if joins else PeeringState.WAITING)
            return Plan(result, (*compares, *more), writes)

        return await carry_out(self.store, make, f"joining router {router!r} to {peer!r}")

    async def remove(self, router: str, peer: str) -> Router:
        """Withdraw the request. Raises NotFound, InUse while `router` has a route via `peer`, Clash."""

        async def make(failed: Failed) -> Plan[Router]:
            of, _ = await self._resolve(Router, router)
            other = await find_router(self.store, self.project, peer)
            planned = PlannedRouters(self.store)
            state, theirs = await planned.router(of.id), await planned.router(other.id)
            name = qualified_name(other, project=self.project)
            if other.id not in state.asked:
                raise NotFound(
                    f"router {of.name!r} does not ask to be joined to router {name!r}",
                    f"'plait router peer list {of.name}' shows those that it asks",
                )
            through = [route.destination for route in state.router.routes if route.router == other.id]
            if through:
                raise InUse(
                    f"router {of.name!r} has {some('route', through)} through router {name!r}",
                    f"run 'plait router route remove {of.name} {through[0]}' first",
                )
            planned.put(msgspec.structs.replace(state, asked=state.asked - {other.id}))
            roots = [of.id, other.id] if of.id in theirs.asked else [of.id]
            # Check only this side: an overlap that appears in the other side's routes must not block parting.
            compares = await planned.check(roots, leading=[of.id], project=self.project)
            peering = Peering(router=of.id, peer=other.id, project=of.project)
            writes = (*gone(records_of(peering)), *planned.touched(roots))
            return Plan(other, compares, writes)

        return await carry_out(self.store, make, f"unpeering router {router!r} from {peer!r}")

    async def list(self, router: str) -> list[Peer]:
        """Return the routers that are joined to `router`, were asked by it, or ask it. Raises NotFound."""
        of, _ = await self._resolve(Router, router)
        state = await read_router(self.store, of.id)
        asked = state.asked if state is not None else frozenset[str]()
        prefix = keys.asked.prefix(of.id)
        asking = {key.removeprefix(prefix) for key in (await self.store.snapshot(prefix)).items}
        routers = await read_objects(self.store, Router, map(keys.router, asked | asking))
        peers = [Peer(each, _state(each.id in asked, each.id in asking)) for each in routers]
        return sorted(peers, key=lambda each: (each.router.project, each.router.name))

    def _refuse(self, state: RouterState, other: Router, *, joins: bool) -> None:
        name = qualified_name(other, project=self.project)
        if other.id in state.asked:
            how = "is joined to" if joins else "has asked already, and waits for,"
            raise Taken(f"router {state.router.name!r} {how} router {name!r}", "nothing is left to do here")
        if len(state.asked) >= MAX_PEERINGS:
            raise Invalid(
                f"router {state.router.name!r} has {len(state.asked)} peerings, the most that one can have",
                "remove one, or put another router between",
            )


def _state(asked: bool, asking: bool) -> PeeringState:
    if asked and asking:
        return PeeringState.JOINED
    return PeeringState.WAITING if asked else PeeringState.ASKED
