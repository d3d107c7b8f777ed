"""Floating IPs whose router is not on their port's network. They need static routes in both directions."""

from collections.abc import Collection, Iterable

from neutron.db.models.l3 import FloatingIP, RouterPort
from neutron.db.models_v2 import IPAllocation
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from sqlalchemy import orm

from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Topology
from plait_neutron.l3 import exits
from plait_neutron.l3.further_gateways import GatewayKind
from plait_neutron.l3.router import RouterKind, RouterSpec
from plait_neutron.sync.kind import Row


def indirect(context: Context, ids: Collection[str] | None = None) -> dict[str, str]:
    """Return the subnet of the fixed address of those of these floating IPs, or of all, that are indirect."""
    fixed, interface = IPAllocation, orm.aliased(IPAllocation)
    with db_api.CONTEXT_READER.using(context):
        query = context.session.query
        is_direct = query(RouterPort).join(interface, interface.port_id == RouterPort.port_id)
        is_direct = is_direct.filter(
            RouterPort.router_id == FloatingIP.router_id, interface.subnet_id == fixed.subnet_id
        )
        found = query(FloatingIP.id, fixed.subnet_id).filter(
            fixed.port_id == FloatingIP.fixed_port_id,
            fixed.ip_address == FloatingIP.fixed_ip_address,
            ~is_direct.exists(),
        )
        return dict((found if ids is None else found.filter(FloatingIP.id.in_(ids))).all())


def is_served(context: Context, floating: Row, subnet: str) -> bool:
    """Return whether a gateway of the floating IP's router serves a subnet."""
    rows: dict[str, Row] = {}
    waiting = {floating["router_id"]}
    while waiting:
        found = {row["id"]: row for row in RouterKind().read(context, waiting)}
        rows |= found
        waiting = _beside(context, found.values()) - rows.keys() - waiting
    topology = _topology(rows.values())
    own = (floating["router_id"], *topology.peers(floating["router_id"]))
    return any(
        each.subnet == subnet
        for id in own
        if id in topology.routers and (gateway := topology.routers[id].gateway) is not None
        if gateway.network == floating["floating_network_id"]
        for each in topology.served_by(id)
    )


def _beside(context: Context, routers: Iterable[Row]) -> set[str]:
    """Return the routers that share a subnet with these."""
    subnets = {each["subnet_id"] for row in routers for port in row["ports"] for each in port["fixed_ips"]}
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(RouterPort.router_id)
        found = found.join(IPAllocation, IPAllocation.port_id == RouterPort.port_id)
        is_interface = RouterPort.port_type.in_(constants.ROUTER_INTERFACE_OWNERS)
        return {id for (id,) in found.filter(is_interface, IPAllocation.subnet_id.in_(subnets))}


def _topology(rows: Collection[Row]) -> Topology:
    specs: dict[str, RouterSpec] = {row["id"]: RouterKind().wanted(row) for row in rows}
    for row in rows:
        for port in exits.further_ports(row):
            specs[exits.name_of(port["id"])] = GatewayKind().wanted({"id": port["id"], "router": row})
    subnets = {id: subnet for row in rows for id, subnet in row["subnets"].items()}
    return Topology(
        {
            id: Router(
                id=id,
                name=id,
                vni=1,
                routes=tuple(spec.routes),
                gateway=spec.gateway and RouterGateway(spec.gateway.network),
            )
            for id, spec in specs.items()
        },
        (
            RouterInterface(
                router=id,
                network=subnets[each.subnet]["network_id"],
                prefix=subnets[each.subnet]["cidr"],
                **each._asdict(),
            )
            for id, spec in specs.items()
            for each in spec.interfaces
        ),
        (Peering(router=id, peer=peer) for id, spec in specs.items() for peer in spec.peers),
    )
