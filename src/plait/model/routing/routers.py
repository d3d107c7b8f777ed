"""Routers join the subnets of a project, and projects with each other. Computed on every host.

Router            its static routes beyond the subnets that it is on
RouterInterface   the router's interface on one subnet: the gateway that endpoints see
Peering           a router's request to be joined to another; requests from both sides join them
"""

from ipaddress import ip_address
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, MAX_VNI, Entity, Network, Titled
from plait.model.networks.qos import Qos
from plait.model.routing.external import RouterGateway

MAX_NEXT_HOPS = 16


class StaticRoute(msgspec.Struct, frozen=True, gc=False):
    """A route for `destination`: to `next_hops` (several: ECMP), or through the router `router`.

    Next hops are addresses on the router's own subnets; `router` is the id of one that it is joined to.
    """

    destination: str
    next_hops: tuple[str, ...] = ()
    router: str | None = None

    def __post_init__(self) -> None:
        prefix = checks.prefix(self.destination)
        if prefix.is_multicast or (prefix.is_link_local and prefix.prefixlen > 0):
            raise Invalid(f"route {self.destination}", "choose a prefix of addresses that can be routed")
        if (self.router is None) == (not self.next_hops):
            raise Invalid(f"route {self.destination} needs either next hops or a next router")
        if len(self.next_hops) > MAX_NEXT_HOPS:
            raise Invalid(
                f"route {self.destination} has {len(self.next_hops)} next hops", f"at most {MAX_NEXT_HOPS}"
            )
        if len(set(self.next_hops)) != len(self.next_hops):
            raise Invalid(f"route {self.destination} names a next hop twice", "name each once")
        for hop in self.next_hops:
            if checks.ip(hop, "next hop").version != prefix.version:
                raise Invalid(
                    f"next hop {hop} and route {self.destination} have different IP versions",
                    f"choose an IPv{prefix.version} address",
                )


class Router(Titled, frozen=True, kw_only=True, gc=False):
    """A distributed router. `vni` is its number in the cluster, of the same space as those of networks.

    `gateway`: its gateway on an external network, for packets that match none of its routes. `import_targets`
    and `export_targets`: route targets in BGP, such as `65000:5000`, of prefixes that it learns and of those
    that it announces; packets between it and external routers have its `vni` then. While it is not `enabled`,
    it routes nothing. `multicast`: it routes multicast between its own networks. `qos` applies to the
    traffic through its gateway.
    """

    kind: ClassVar[str] = "router"

    id: str
    name: str
    vni: int
    project: str = DEFAULT_PROJECT
    routes: tuple[StaticRoute, ...] = ()
    gateway: RouterGateway | None = None
    import_targets: tuple[str, ...] = ()
    export_targets: tuple[str, ...] = ()
    enabled: bool = True
    multicast: bool = False
    qos: Qos | None = None

    def __post_init__(self) -> None:
        for target in (*self.import_targets, *self.export_targets):
            checks.route_target(target)
        super().__post_init__()
        checks.in_range(self.vni, 1, MAX_VNI, "VNI", ", or leave it out")
        destinations = [route.destination for route in self.routes]
        if len(set(destinations)) != len(destinations):
            double = next(each for each in destinations if destinations.count(each) > 1)
            raise Invalid(f"router {self.name} has two routes for {double}", "give one route all next hops")

    @property
    def needs_schema(self) -> int:
        """An older agent would drop IPv4 that it has to route, and still count as a live gateway host."""
        return 5 if self.gateway is not None and self.gateway.routes_v4 else 1

    @property
    def speaks_bgp(self) -> bool:
        """Whether it exchanges packets with external routers that BGP announces."""
        return bool(self.import_targets or self.export_targets)


def segment_between(router: Router) -> Network:
    """Return the segment that carries packets between a router and external routers; it has no endpoints."""
    return Network(id=router.id, name=router.name, vni=router.vni)


def router_mac(vtep: str) -> str:
    """Return the MAC that external routers send to, one for all routers of a host (RFC 9135, 3)."""
    return f"02:50:{ip_address(vtep).packed[-4:].hex(':')}"


class RouterInterface(Entity, frozen=True, kw_only=True, gc=False):
    """A router's interface on a subnet. `prefix` is the subnet's, and grows with it.

    `address` lies outside only if the subnet's gateway does.
    """

    kind: ClassVar[str] = "router interface"

    router: str
    network: str
    subnet: str
    prefix: str
    address: str
    mac: str
    project: str = DEFAULT_PROJECT

    def __post_init__(self) -> None:
        checks.name(self.router, "router id")
        checks.name(self.network, "network id")
        checks.name(self.subnet, "subnet id")
        checks.next_hop(self.address, checks.prefix(self.prefix), "address")
        checks.canonical_mac(self.mac)

    @property
    def id(self) -> str:
        """Unique in the cluster: a router is on a subnet once."""
        return f"{self.router}/{self.subnet}"

    @property
    def version(self) -> int:
        """4 or 6."""
        return 6 if ":" in self.prefix else 4


class Peering(Entity, frozen=True, kw_only=True, gc=False):
    """The request of `router` to be joined to `peer`. They are joined once `peer` requests the same.

    Joined routers reach each other's subnets, and nothing behind them.
    """

    kind: ClassVar[str] = "peering"

    router: str
    peer: str
    project: str = DEFAULT_PROJECT

    def __post_init__(self) -> None:
        checks.name(self.router, "router id")
        checks.name(self.peer, "router id")
        if self.router == self.peer:
            raise Invalid(f"router {self.router} can't be joined to itself", "name another router")

    @property
    def id(self) -> str:
        """Unique in the cluster; `peer/router` is the other side's request."""
        return f"{self.router}/{self.peer}"
