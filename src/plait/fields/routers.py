"""The fields of a router, and the rows of it and of its interfaces, routes, peers and gateway."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypedDict

from plait.fields import table
from plait.fields.table import Flag, Limits, QosRow, option, qos_row, row_of
from plait.intent.lookup.names import qualified_name
from plait.intent.routing.peerings import Peer
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router, RouterInterface, StaticRoute


@dataclass(frozen=True, kw_only=True)
class RouterFields:
    title: str = table.title()
    vni: int | None = table.vni("router")
    import_targets: tuple[str, ...] = table.route_targets(
        "import",
        "Learn prefixes with this BGP route target, such as 65000:5000, or '*:5000' for any AS; "
        "repeatable, '' for none.",
    )
    export_targets: tuple[str, ...] = table.route_targets(
        "export", "Announce its endpoints with this BGP route target; repeatable, '' for none."
    )
    enabled: bool = option(
        True, "Whether packets pass.", Flag("--enabled/--disabled", set="Turn routing on or off.")
    )
    multicast: bool = option(
        False,
        "Whether it routes multicast between its networks.",
        Flag("--multicast/--no-multicast", set="Route multicast between its networks, or not."),
    )
    qos: Limits = table.limits("Rate limits of the traffic through its gateway.")


class RouteRow(TypedDict):
    """A static route, to next hops or to a peered router.

    `destination` and `router` are older names of `prefix` and `via`.
    """

    prefix: str
    destination: str
    next_hops: list[str]
    via: str | None
    router: str | None


class GatewayRow(TypedDict):
    """A router's gateway on an external network. `hosts` is an older name of `via_hosts`."""

    network: str
    network_id: str
    snat: bool
    v6: str
    v6_local: str
    via_hosts: list[str]
    hosts: list[str]
    addresses: list[str]
    mac: str | None


class InterfaceRow(TypedDict):
    """A router's interface in a subnet."""

    address: str
    subnet: str
    subnet_id: str
    network: str
    mac: str


class PeerRow(TypedDict):
    """A peering with another router: established, or requested by one of the two sides."""

    name: str
    id: str
    state: str


class RouterRow(TypedDict):
    """A router."""

    name: str
    title: str | None
    id: str
    project: str
    vni: int
    routes: list[RouteRow]
    gateway: GatewayRow | None
    import_targets: list[str]
    export_targets: list[str]
    enabled: bool
    multicast: bool
    qos: QosRow | None


class ListedRouter(RouterRow):
    """A router with the prefixes of its interfaces."""

    interfaces: list[str]


class GatewayHostRow(TypedDict):
    """A gateway host. `role`: active, standby or unavailable. `problem`: why it is not preferred, if so."""

    host: str
    role: str
    problem: str | None


class RouterDetails(RouterRow):
    """A router with its interfaces and peers, and its gateway hosts in failover order."""

    interfaces: list[InterfaceRow]
    peers: list[PeerRow]
    gateway_hosts: list[GatewayHostRow]


def router_row(router: Router, networks: Mapping[str, str] | None = None) -> RouterRow:
    """A router with its routes and its external gateway; `networks` are names of external networks by id."""
    return row_of(RouterRow, RouterFields, router) | {
        "routes": [route_row(each, {}) for each in router.routes],
        "gateway": None if router.gateway is None else gateway_row(router.gateway, networks or {}),
        "qos": qos_row(router.qos),
    }


def gateway_row(gateway: RouterGateway, networks: Mapping[str, str]) -> GatewayRow:
    """A router's external gateway; `networks` are names by id."""
    return {
        "network": networks.get(gateway.network, gateway.network),
        "network_id": gateway.network,
        "snat": gateway.snat,
        "v6": str(gateway.v6),
        "v6_local": str(gateway.v6_local or gateway.v6),
        "via_hosts": list(gateway.hosts),
        "hosts": list(gateway.hosts),
        "addresses": [fixed.address for fixed in gateway.addresses],
        "mac": gateway.mac,
    }


def route_row(route: StaticRoute, routers: Mapping[str, str]) -> RouteRow:
    """A static route; `routers` are names by id."""
    router = None if route.router is None else routers.get(route.router, route.router)
    return {
        "prefix": route.destination,
        "destination": route.destination,
        "next_hops": list(route.next_hops),
        "via": router,
        "router": router,
    }


def interface_row(interface: RouterInterface, networks: Mapping[str, str]) -> InterfaceRow:
    """A router's interface in a subnet; `networks` are names by id."""
    return {
        "address": interface.address,
        "subnet": interface.prefix,
        "subnet_id": interface.subnet,
        "network": networks.get(interface.network, interface.network),
        "mac": interface.mac,
    }


def peer_row(peer: Peer, project: str) -> PeerRow:
    """A peered or requested router, under the name that `project` uses for it."""
    return {
        "name": qualified_name(peer.router, project=project),
        "id": peer.router.id,
        "state": str(peer.state),
    }
