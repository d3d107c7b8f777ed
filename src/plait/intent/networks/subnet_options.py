"""Options that endpoints of a subnet receive by DHCP, DHCPv6 and router advertisements."""

from typing import Any, TypedDict

from plait.intent.ports.dhcp_options import check_options
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import DhcpOption, FormerServer, HostRoute, Ipv6Mode, Subnet
from plait.model.networks.addresses import is_reserved

MAX_SERVERS = 8
MAX_SEARCH = 16
MAX_ROUTES = 24
"""So that all of it fits into a packet."""
MAX_FORMER_SERVERS = 16
"""Each costs every local endpoint of the network two flows."""
FIRST_ADDRESS = "first"
"""As a gateway: the first address of the prefix, where it is large enough to spare one."""


class EndpointSettings(TypedDict, total=False):
    """The settings that endpoints of a subnet receive, as far as they are given; see `Subnet`."""

    dhcp: bool
    ipv6_mode: Ipv6Mode
    lease_s: int
    dns: tuple[str, ...]
    ntp: tuple[str, ...]
    domain: str | None
    search: tuple[str, ...]
    routes: tuple[HostRoute, ...]
    dhcp_options: tuple[DhcpOption, ...]
    resolver: str | None
    has_gateway_port: bool
    former_servers: tuple[FormerServer, ...]


def fields(settings: EndpointSettings) -> dict[str, Any]:
    """Return the settings as fields of `Subnet`, in canonical form. Raises Invalid."""
    found: dict[str, Any] = dict(settings)
    for name in ("dns", "ntp"):
        if name in found:
            found[name] = tuple(str(spelling.address(each, "server")) for each in found[name])
    if "routes" in found:
        found["routes"] = tuple(
            HostRoute(str(checks.prefix(each.destination)), str(spelling.address(each.next_hop, "next hop")))
            for each in found["routes"]
        )
    if found.get("domain") is not None:
        found["domain"] = spelling.domain(found["domain"])
    if "search" in found:
        found["search"] = tuple(map(spelling.domain, found["search"]))
    if found.get("resolver") is not None:
        found["resolver"] = str(spelling.address(found["resolver"], "resolver"))
    if "dhcp_options" in found:
        found["dhcp_options"] = check_options(found["dhcp_options"])
    return found


def check(subnet: Subnet) -> None:
    """Raises Invalid for settings that its endpoints can't receive: too many, or of the other IP version."""
    owner = f"subnet {subnet.prefix}"
    checks.at_most(MAX_SERVERS, subnet.dns, "DNS servers", owner)
    checks.at_most(MAX_SERVERS, subnet.ntp, "NTP servers", owner)
    checks.at_most(MAX_SEARCH, subnet.search, "search domains", owner)
    checks.at_most(MAX_ROUTES, subnet.routes, "routes", owner)
    checks.at_most(MAX_FORMER_SERVERS, subnet.former_servers, "former servers", owner)
    for server in subnet.former_servers:
        if checks.ip(server.address) not in checks.prefix(subnet.prefix):
            raise Invalid(f"former server {server.address} lies outside {subnet.prefix}", "leave it out")
    way_out = f"name it in a subnet of IPv{10 - subnet.version}"
    for address in (*subnet.dns, *subnet.ntp):
        if checks.ip(address).version != subnet.version:
            raise Invalid(f"server {address} is not of the family of subnet {subnet.prefix}", way_out)
    for route in subnet.routes:
        if checks.ip(route.next_hop).version != subnet.version:
            raise Invalid(f"route {route.destination} is not of the family of {subnet.prefix}", way_out)
        checks.next_hop(route.next_hop, checks.prefix(subnet.prefix), "next hop")
    if subnet.resolver is not None and is_reserved(checks.ip(subnet.resolver), checks.prefix(subnet.prefix)):
        raise Invalid(
            f"resolver {subnet.resolver} is the network or broadcast address of {subnet.prefix}",
            "choose another, or leave it out to have names answered at the gateway",
        )
    for option in subnet.dhcp_options:
        if option.version != subnet.version:
            raise Invalid(
                f"DHCP option {option.code} of version {option.version} means nothing in {subnet.prefix}",
                way_out,
            )


def parse_pool(text: str) -> tuple[str, str]:
    """`FIRST-LAST`. Raises Invalid."""
    first, dash, last = text.partition("-")
    if not dash:
        raise Invalid(f"pool {text!r} can't be read", "write it like 203.0.113.10-203.0.113.99")
    return first, last


def parse_route(text: str) -> HostRoute:
    """`PREFIX=NEXTHOP`. Raises Invalid."""
    destination, equals, next_hop = text.partition("=")
    if not equals:
        raise Invalid(f"route {text!r} can't be read", "write it like 10.9.0.0/16=10.0.0.254")
    hop = str(spelling.address(next_hop, "next hop"))
    return HostRoute(str(spelling.destination(destination, [hop])), hop)
