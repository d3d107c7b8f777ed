"""Routers: one record, one name, one VNI each. Other modules handle their interfaces, routes and peerings:
`interfaces.py`, `routes.py`, `peerings.py`."""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec import UNSET, UnsetType

from plait.intent.commit.allocation import VniChoice
from plait.intent.commit.transactions import Failed, Plan, carry_out, gone, plan_creation, remove_all
from plait.intent.errors import InUse, some
from plait.intent.lookup import names
from plait.intent.lookup.names import qualified_name
from plait.intent.lookup.router_checks import RouterState, read_router
from plait.intent.objects import NamedObjects
from plait.intent.routing.interfaces import Interfaces
from plait.intent.routing.peerings import Peerings
from plait.model.numbers import Space
from plait.model.routing.routers import Peering, Router
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged
from plait.store.kinds import records_of

_WAY_OUT = "remove these first, or all at once with --force"


@dataclass(frozen=True)
class Routers(NamedObjects[Router]):
    """The routers of one project."""

    kind = Router
    _prefix = keys.ROUTERS
    vnis: Space
    interfaces: Interfaces
    peerings: Peerings

    async def create(self, name: str | None = None, *, vni: int | None = None, title: str = "") -> Router:
        """A new router, on no subnet yet. Raises Taken (name, VNI), Full (no VNI is left), Invalid."""
        choice = VniChoice(self.store, self.vnis, vni)

        async def make(failed: Failed) -> Plan[Router]:
            await self._refuse_taken(name, failed)
            number = await choice.number(failed)
            id = names.new_id()
            called = id if name is None else name
            router = Router(id=id, name=called, vni=number, project=self.project, title=title)
            return plan_creation(router, writes=choice.cursor())

        return await carry_out(self.store, make, f"router {name or ''}".strip())

    async def state(self, ref: str) -> RouterState:
        """A router with its interfaces and those that it asked for. Raises NotFound."""
        router = await self.get(ref)
        state = await read_router(self.store, router.id)
        if state is None:
            raise names.not_found(Router, self.project, ref)
        return state

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        import_targets: tuple[str, ...] | UnsetType = UNSET,
        export_targets: tuple[str, ...] | UnsetType = UNSET,
        enabled: bool | UnsetType = UNSET,
        title: str | UnsetType = UNSET,
        multicast: bool | UnsetType = UNSET,
    ) -> Router:
        """Change the given fields. Raises NotFound, Taken, Invalid."""
        wanted = {
            "name": name,
            "import_targets": import_targets,
            "export_targets": export_targets,
            "enabled": enabled,
            "title": title,
            "multicast": multicast,
        }
        return await self._update(ref, wanted)

    async def delete(self, ref: str, *, cascade: bool = False) -> Router:
        """Remove a router without interfaces and peerings; with `cascade` remove these before.

        Raises NotFound, InUse, also while another router has a route through it. Requests of other routers to
        peer with it are removed.
        """
        if cascade:
            await self._empty(ref)

        async def make(failed: Failed) -> Plan[Router]:
            state = await self.state(ref)
            router, asking, compares = state.router, *await self._asking(state.router)
            if state.interfaces:
                prefixes = [each.prefix for each in state.interfaces]
                raise InUse(f"router {router.name!r} is on {some('subnet', prefixes)}", _WAY_OUT)
            if state.asked:
                peers = [each.router.name for each in await self._states(sorted(state.asked))]
                raise InUse(f"router {router.name!r} is to be joined to {some('router', peers)}", _WAY_OUT)
            asked = [key for other in asking for key in records_of(Peering(router=other, peer=router.id))]
            removed = [*records_of(router), *asked]
            # Requests of other routers that don't fit into this commit may be removed before it.
            await remove_all(self.store, removed[MAX_COMMIT_OPS:])
            unchanged = KeyAt(keys.router(router.id), state.revision)
            return Plan(router, (unchanged, *compares), gone(removed[:MAX_COMMIT_OPS]))

        return await carry_out(self.store, make, f"router {ref!r}")

    async def _empty(self, ref: str) -> None:
        state = await self.state(ref)
        await self._asking(state.router)
        for route in state.router.routes:
            await self.peerings.routes.remove(state.router.id, route.destination)
        for peer in sorted(state.asked):
            await self.peerings.remove(state.router.id, peer)
        for interface in state.interfaces:
            await self.interfaces.remove(state.router.id, interface.subnet)

    async def _states(self, ids: Sequence[str]) -> Sequence[RouterState]:
        found = [await read_router(self.store, id) for id in ids]
        return [each for each in found if each is not None]

    async def _asking(self, router: Router) -> tuple[Sequence[str], Sequence[Compare]]:
        """Return the ids of routers that ask to peer with this one, and compares that hold while they do.

        Raises InUse if one of them has a route through it.
        """
        prefix = keys.asked.prefix(router.id)
        asked = await self.store.snapshot(prefix)
        others = await self._states([key.removeprefix(prefix) for key in asked.items])
        for other in others:
            through = [route.destination for route in other.router.routes if route.router == router.id]
            if through:
                name = qualified_name(other.router, project=self.project)
                raise InUse(
                    f"router {name!r} has {some('route', through)} through router {router.name!r}",
                    "these have to be removed first",
                )
        # No more routes can come: for these the router would have to agree to be joined.
        return [other.router.id for other in others], [PrefixUnchanged(prefix, asked.revision)]
