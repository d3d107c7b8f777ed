"""Routers, with their interfaces, routes and external gateway. Further gateways: `further_gateways.py`."""

from collections.abc import Collection, Hashable, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from neutron.db import models_v2
from neutron.db.models import l3 as models
from neutron.db.qos.models import QosRouterGatewayIPPolicyBinding
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory

from plait.intent import Intent
from plait.intent.lookup.router_checks import RouterState, read_router
from plait.intent.networks.qos import QosTarget
from plait.model import checks
from plait.model.entities import Network, Subnet
from plait.model.networks.qos import Qos
from plait.model.networks.segments import segment_of
from plait.model.routing.external import V6Egress
from plait.model.routing.routers import Router, StaticRoute
from plait.model.routing.topology import span
from plait_neutron.kinds.claims import OF_ROUTERS
from plait_neutron.kinds.entities import changes, named, neutron_ids, title
from plait_neutron.kinds.limits import LimitedKind, limits_of_networks
from plait_neutron.kinds.subnet import is_routable
from plait_neutron.l3 import exits
from plait_neutron.l3.gateway_hosts import gateway_hosts, read_turns, read_uplinks
from plait_neutron.l3.routes import Links, Routes, routes_of
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.parts import Parts


class Interface(NamedTuple):
    """A router's address and MAC on a subnet."""

    subnet: str
    address: str
    mac: str


class Gateway(NamedTuple):
    """A router's external gateway.

    `hosts` answer for `addresses` with `mac`. They do SNAT for instances without a floating IP, or without
    `snat` route both IP versions unchanged. Without such hosts, only instances with a floating IP reach that
    network.
    """

    network: str
    hosts: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    mac: str | None = None
    snat: bool = False

    def can_become(self, other: "Gateway | None") -> bool:
        """Whether it can change in place. An old address goes first, because another router may need it."""
        if other is None or other.network != self.network:
            return False
        return not self.hosts or not other.hosts or (self.addresses, self.mac) == (other.addresses, other.mac)


class RouterSpec(NamedTuple):
    """All that Plait has of a router, with Neutron's ids. `peers` and routes name other routers."""

    title: str
    interfaces: frozenset[Interface] = frozenset()
    routes: frozenset[StaticRoute] = frozenset()
    gateway: Gateway | None = None
    enabled: bool = True
    peers: frozenset[str] = frozenset()
    limits: Qos | None = None


class RouterKind(LimitedKind[RouterSpec]):
    """Routers: on all hosts, with the addresses and MACs that Neutron gives them."""

    name = "router"
    plugin = plugins.L3
    model = models.Router
    binding = QosRouterGatewayIPPolicyBinding
    bound = "router_id"

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return a new version each time: a router depends on hosts, ports, subnets and other routers."""
        return {id: object() for id in super().versions(context)}

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return routers, each with its `ports`, its `gateway_hosts` and `inherited_limits` by network, the
        `subnets` of its ports' networks by id, and the subnet and address of each next hop that is a router
        (`router_hops`)."""
        routers = list(super().read(context, ids))
        ports = _ports(context, ids)
        core = directory.get_plugin()
        networks = {port["network_id"] for each in ports.values() for port in each}
        subnets: dict[str, list[Row]] = {}
        for subnet in core.get_subnets(context, filters={"network_id": list(networks)}) if networks else ():
            subnets.setdefault(subnet["network_id"], []).append(subnet)
        hops = router_hops(context, {route["nexthop"] for each in routers for route in each["routes"]})
        outside = {port["network_id"] for each in ports.values() for port in exits.gateway_ports(each)}
        segments = {
            each["id"]: [
                segment_of(on["provider:physical_network"], on["provider:segmentation_id"])
                for on in each.get("segments") or [each]
                if on["provider:physical_network"]
            ]
            for each in (core.get_networks(context, filters={"id": list(outside)}) if outside else ())
        }
        uplinks = read_uplinks(context) if outside else ()
        turns = read_turns(context, len(uplinks))
        common = {"router_hops": hops, "inherited_limits": limits_of_networks(context, outside)}
        rows = []
        for router in routers:
            zones = router.get("availability_zone_hints") or ()
            own = ports[router["id"]]
            hosts = {
                id: gateway_hosts(
                    router["id"],
                    segments.get(id, ()),
                    zones=zones,
                    among=uplinks,
                    turn=turns.get((router["id"], id)),
                )
                for id in (port["network_id"] for port in exits.gateway_ports(own))
            }
            near = {each["id"]: each for port in own for each in subnets.get(port["network_id"], ())}
            rows.append({**router, "ports": own, "gateway_hosts": hosts, "subnets": near, **common})
        return rows

    def wanted(self, row: Row) -> RouterSpec:
        return RouterSpec(
            title=title(row),
            interfaces=frozenset(_interfaces(row)[0]),
            routes=exits.own_routes(row, routes(row).followed),
            gateway=gateway_of(row, row["gw_port_id"]),
            enabled=row["admin_state_up"],
            peers=frozenset(exits.name_of(each["id"]) for each in exits.further_ports(row)),
            limits=limits_at(row, row["gw_port_id"]),
        )

    def left_out(self, row: Row) -> Iterable[str]:
        for each in _interfaces(row)[1]:
            yield (
                f"its address {each.address} is left out, because it is on a subnet with these addresses "
                "already: remove that address from its port"
            )
        for (destination, hop), reason in routes(row).left_out.items():
            yield f"the route to {destination} by {hop} is left out: {reason}"

    def needs(self, row: Row) -> Iterable[Ref]:
        for port in row["ports"]:
            yield Ref("network", port["network_id"])
            yield from (Ref("subnet", each["subnet_id"]) for each in port["fixed_ips"])
        yield from (Ref(exits.KIND, each["id"]) for each in exits.further_ports(row))

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, RouterSpec]:
        routers = await plait.routers.list() if ids is None else await named(plait, Router, ids)
        states = [state for each in routers if (state := await read_router(plait.store, each.id)) is not None]
        subnets = await neutron_ids(plait, Subnet, (on.subnet for state in states for on in state.interfaces))
        gateways = (state.router.gateway for state in states)
        networks = await neutron_ids(plait, Network, (each.network for each in gateways if each is not None))
        peers = await neutron_ids(plait, Router, (id for state in states for id in state.asked))
        return {state.router.name: _spec(state, subnets, networks, peers) for state in states}

    async def create(self, plait: Intent, specs: Mapping[str, RouterSpec]) -> None:
        """Create empty routers. `settle` adds their interfaces, routes and gateway in its next round."""
        for id, spec in specs.items():
            await plait.routers.create(id, title=spec.title)

    async def change(self, plait: Intent, id: str, before: RouterSpec, after: RouterSpec) -> None:
        """Disable and remove first, because that blocks traffic and frees addresses for other objects."""
        parts = Parts()
        # Neutron accepts routing loops.
        static = replace(plait.routes, refuses_loops=False)
        interfaces = replace(plait.interfaces, refuses_loops=False)
        if (before.title, before.enabled) != (after.title, after.enabled):
            with parts.one():
                await plait.routers.set(id, **changes(before, after, ("title", "enabled")))
        if before.limits != after.limits:
            with parts.one():
                await plait.limits.replace(QosTarget.ROUTER, id, after.limits)
        if before.gateway is not None and not before.gateway.can_become(after.gateway):
            with parts.one():
                await plait.gateways.unset(id)
        left = before.interfaces - after.interfaces
        # An interface can't be removed while a route has its next hop there.
        kept = frozenset() if left else before.routes & after.routes
        for route in before.routes - kept:
            with parts.one():
                await static.remove(id, route.destination)
        for peer in before.peers - after.peers:
            with parts.one():
                await plait.peerings.remove(id, peer)
        for interface in left:
            with parts.one():
                await interfaces.remove(id, interface.subnet)
        for interface in after.interfaces - before.interfaces:
            with parts.one():
                await interfaces.add(id, interface.subnet, address=interface.address, mac=interface.mac)
        if (out := after.gateway) not in (None, before.gateway):
            with parts.one():
                await plait.gateways.set(
                    id,
                    out.network,
                    snat=out.snat,
                    v6=V6Egress.ROUTED if out.hosts and not out.snat else None,
                    hosts=out.hosts,
                    addresses=out.addresses,
                    mac=out.mac,
                    may_change=True,
                )
        for peer in after.peers - before.peers:
            with parts.one():
                await plait.peerings.add(id, peer)
        for route in after.routes - kept:
            with parts.one():
                await static.add(id, route.destination, next_hops=route.next_hops, via=route.router)
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        for before in (await self.found(plait, [id])).values():
            await self.change(plait, id, before, RouterSpec(before.title))
        await plait.routers.delete(id, cascade=True)

    async def settled(self, plait: Intent, neutron: Neutron, rows: Mapping[str, Row]) -> None:
        """Set routers' ports to ACTIVE in Neutron. No host reports them, because they are on every host."""
        for row in rows.values():
            for port in row["ports"]:
                if port["status"] != constants.PORT_STATUS_ACTIVE:
                    await neutron.call(_update_status, port["id"], constants.PORT_STATUS_ACTIVE)


def gateway_of(row: Row, port_id: str | None) -> Gateway | None:
    """Return the gateway at one of a router's ports. Its address is in use only if it has gateway hosts."""
    port = next((each for each in exits.gateway_ports(row["ports"]) if each["id"] == port_id), None)
    if port is None or (out := row["external_gateway_info"]) is None:
        return None
    network = port["network_id"]
    if not (hosts := row["gateway_hosts"][network]) or not port["fixed_ips"]:
        return Gateway(network)
    # Plait uses one of each IP version.
    of_versions = {":" in each["ip_address"]: each["ip_address"] for each in reversed(port["fixed_ips"])}
    addresses = tuple(sorted(of_versions.values()))
    return Gateway(network, hosts, addresses, port["mac_address"], out["enable_snat"])


def limits_at(row: Row, port_id: str | None) -> Qos | None:
    """Return the limits of the gateway at one of a router's ports: its own, or else its network's.

    As with ML2/OVN, only the first gateway has a policy of its own.
    """
    if port_id == row["gw_port_id"] and row["limits"] is not None:
        own: Qos = row["limits"]
        return own
    networks = (each["network_id"] for each in exits.gateway_ports(row["ports"]) if each["id"] == port_id)
    inherited: Qos | None = row["inherited_limits"].get(next(networks, None))
    return inherited


def _ports(context: Context, routers: Collection[str]) -> dict[str, list[Row]]:
    """Return the ports of each router."""
    filters = {"device_id": list(routers), "device_owner": list(OF_ROUTERS)}
    ports: dict[str, list[Row]] = {id: [] for id in routers}
    for port in directory.get_plugin().get_ports(context, filters=filters):
        ports[port["device_id"]].append(port)
    return ports


def router_hops(context: Context, hops: Collection[str]) -> frozenset[tuple[str, str]]:
    """Return the subnet and the address of routers' ports that have one of these addresses."""
    if not hops:
        return frozenset()
    fixed, port = models_v2.IPAllocation, models_v2.Port
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(fixed.subnet_id, fixed.ip_address).join(port, port.id == fixed.port_id)
        return frozenset(
            map(tuple, found.filter(fixed.ip_address.in_(hops), port.device_owner.in_(OF_ROUTERS)))
        )


def _outside(row: Row) -> list[checks.IPNetwork]:
    """Return the prefixes of a router's external networks."""
    ports = exits.gateway_ports(row["ports"])
    return [checks.prefix(each) for port in ports for each in exits.prefixes(row, port["network_id"])]


def _interfaces(row: Row) -> tuple[dict[Interface, checks.IPNetwork], list[Interface]]:
    """Return a router's interfaces with their prefixes, and those that overlap another of its subnets.

    Neutron does not check for overlaps when a router's port gets another address.
    """
    asked = {
        Interface(each["subnet_id"], each["ip_address"], port["mac_address"]): subnet
        for port in row["ports"]
        if port["device_owner"] != constants.DEVICE_OWNER_ROUTER_GW
        for each in port["fixed_ips"]
        if is_routable(each["ip_address"]) and (subnet := row["subnets"].get(each["subnet_id"]))
    }
    kept: dict[Interface, checks.IPNetwork] = {}
    outside = _outside(row)
    for each in sorted(asked, key=lambda each: (each.address != asked[each]["gateway_ip"], each)):
        prefix = checks.prefix(asked[each]["cidr"])
        if not any(span(str(prefix)).overlaps(span(str(other))) for other in (*outside, *kept.values())):
            kept[each] = prefix
    return kept, [each for each in asked if each not in kept]


def routes(row: Row) -> Routes:
    """Return the routes of a router that Plait follows, and those that it leaves out."""
    interfaces, _ = _interfaces(row)
    subnets = {each.subnet for each in interfaces}
    links = Links(
        inside=tuple(interfaces.values()),
        outside=tuple(_outside(row)),
        own=frozenset(each["ip_address"] for port in row["ports"] for each in port["fixed_ips"]),
        routers=frozenset(address for subnet, address in row["router_hops"] if subnet in subnets),
    )
    return routes_of(row["routes"], links)


def _spec(
    state: RouterState,
    subnets: Mapping[str | None, str],
    networks: Mapping[str | None, str],
    peers: Mapping[str | None, str],
) -> RouterSpec:
    router, out = state.router, state.router.gateway
    interfaces = (
        Interface(subnets.get(each.subnet, each.subnet), each.address, each.mac) for each in state.interfaces
    )
    static = (
        StaticRoute(each.destination, tuple(sorted(each.next_hops)), peers.get(each.router, each.router))
        for each in router.routes
    )
    gateway = None
    if out is not None:
        addresses = tuple(sorted(each.address for each in out.addresses))
        gateway = Gateway(networks.get(out.network, out.network), out.hosts, addresses, out.mac, out.snat)
    return RouterSpec(
        router.title,
        frozenset(interfaces),
        frozenset(static),
        gateway,
        router.enabled,
        frozenset(peers.get(id, id) for id in state.asked),
        router.qos,
    )


def _update_status(context: Context, port: str, status: str) -> None:
    directory.get_plugin().update_port_status(context, port, status)
