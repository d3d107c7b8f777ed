"""The further external gateways of routers, by the ids of their ports. `exits.py` has the design."""

from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import ClassVar

from neutron.db.models.l3 import Router, RouterPort
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait.intent import Intent
from plait_neutron.kinds.entities import title
from plait_neutron.l3 import exits
from plait_neutron.l3.router import RouterKind, RouterSpec, gateway_of, limits_at, routes
from plait_neutron.sync.kind import Kind, Ref, Row

_ROUTERS = RouterKind()


class GatewayKind(Kind[RouterSpec]):
    """Each is a router in Plait, and a peer of the `router` in its row."""

    name = exits.KIND
    depends_on: ClassVar[tuple[str, ...]] = (RouterKind.name,)

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return a new version each time, as for routers."""
        return {id: object() for id in _further(context)}

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        owners = _further(context, RouterPort.port_id.in_(ids))
        routers = _ROUTERS.read(context, set(owners.values())) if owners else ()
        return [
            {"id": port["id"], "router": router}
            for router in routers
            for port in exits.further_ports(router)
            if port["id"] in owners
        ]

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        return (port["id"] for row in rows.values() for port in exits.further_ports(row))

    def wanted(self, row: Row) -> RouterSpec:
        router = row["router"]
        return RouterSpec(
            title=title({"name": f"{router['name']} gateway"}),
            routes=exits.routes_at(router, row["id"], routes(router).followed),
            gateway=gateway_of(router, row["id"]),
            enabled=router["admin_state_up"],
            peers=frozenset([router["id"]]),
            limits=limits_at(router, row["id"]),
        )

    def needs(self, row: Row) -> Iterable[Ref]:
        """Return its networks and subnets. Its router is not among them, because that needs it."""
        return (each for each in _ROUTERS.needs(row["router"]) if each.kind != self.name)

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, RouterSpec]:
        if ids is None:
            names = [each.name for each in await plait.routers.list() if each.name.startswith(exits.PREFIX)]
        else:
            names = list(map(exits.name_of, ids))
        found = await _ROUTERS.found(plait, names)
        return {name.removeprefix(exits.PREFIX): spec for name, spec in found.items()}

    async def create(self, plait: Intent, specs: Mapping[str, RouterSpec]) -> None:
        await _ROUTERS.create(plait, {exits.name_of(id): spec for id, spec in specs.items()})

    async def change(self, plait: Intent, id: str, before: RouterSpec, after: RouterSpec) -> None:
        await _ROUTERS.change(plait, exits.name_of(id), before, after)

    async def remove(self, plait: Intent, id: str) -> None:
        await _ROUTERS.remove(plait, exits.name_of(id))


def gateway_ports_of(context: Context, router: str) -> list[str]:
    """Return the ids of all gateway ports of a router."""
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(RouterPort.port_id).filter_by(router_id=router)
        return [id for (id,) in found.filter_by(port_type=constants.DEVICE_OWNER_ROUTER_GW)]


def routers_of(context: Context, names: Collection[str]) -> set[str]:
    """Return the ids of Neutron's routers for these names of routers in Plait."""
    ports = [name.removeprefix(exits.PREFIX) for name in names if name.startswith(exits.PREFIX)]
    owners = _further(context, RouterPort.port_id.in_(ports)) if ports else {}
    return {name for name in names if not name.startswith(exits.PREFIX)} | set(owners.values())


def _further(context: Context, *conditions: object) -> dict[str, str]:
    """Return the router of each further gateway that meets conditions of SQL."""
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(RouterPort.port_id, Router.id).join(
            Router, Router.id == RouterPort.router_id
        )
        is_gateway = RouterPort.port_type == constants.DEVICE_OWNER_ROUTER_GW
        return dict(found.filter(is_gateway, RouterPort.port_id != Router.gw_port_id, *conditions).all())
