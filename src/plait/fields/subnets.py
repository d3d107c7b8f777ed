"""The fields and the row of a subnet."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypedDict

from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Notation, option, row_of
from plait.intent.networks.subnet_options import FIRST_ADDRESS, parse_pool, parse_route
from plait.intent.ports.dhcp_options import option_text, parse_option
from plait.model import spelling
from plait.model.entities import Ipv6Mode, Subnet

NO_GATEWAY = "none"

_POOL = Notation(parse_pool, "-".join)
_LEASE = Notation(
    lambda text: round(spelling.seconds(text)), lambda time_s: spelling.duration_text(time_s * 1000)
)
_ROUTE = Notation(parse_route, lambda route: f"{route.destination}={route.next_hop}")
_NO_GATEWAY = ("--no-gateway", "Reserve no address for a gateway.")


def _prefix(text: str) -> str:
    return str(spelling.subnet(text))


def _gateway(text: str) -> str:
    if text.lower() in (NO_GATEWAY, "no", "false"):
        return NO_GATEWAY
    return FIRST_ADDRESS if text.lower() == FIRST_ADDRESS else str(spelling.address(text, "gateway"))


def _pool(text: str) -> str:
    return "-".join(map(table.address, parse_pool(text)))


@dataclass(frozen=True, kw_only=True)
class SubnetFields:
    prefix: str = option(
        REQUIRED,
        "Prefix, like 10.0.0.0/24 or fd00::/64.",
        _prefix,
        Flag("--prefix PREFIX", set="Wider prefix that contains the present one."),
    )
    name: str | None = option(
        None,
        "Name [the id].",
        table.name,
        Flag("--name NAME", create="A name for the subnet [default: the id]."),
    )
    title: str = table.title()
    gateway: str = option(
        FIRST_ADDRESS,
        "Address of the gateway, first, or none.",
        _gateway,
        Flag(
            "--gateway ADDRESS",
            create="Gateway address [default: the first address].",
            clear=_NO_GATEWAY,
        ),
        Flag("--gateway ADDRESS", set="New gateway address.", clear=_NO_GATEWAY),
    )
    gateway_port: bool = option(
        False,
        "Whether a port may have the gateway's address.",
        Flag("--gateway-port/--no-gateway-port", "Let a port, such as a firewall, have the gateway address."),
        stored="has_gateway_port",
    )
    pool: str | None = option(
        None,
        "FIRST-LAST of the addresses that Plait chooses from [all].",
        _pool,
        Flag(
            "--pool FIRST-LAST",
            "An allocation pool: allocate addresses only from this range [default: the whole subnet].",
            clear=("--no-pool", "Allocate addresses from the whole subnet."),
        ),
        notation=_POOL,
    )
    physical: str | None = option(
        None,
        "Physical network of its segment [all segments].",
        table.name,
        Flag(
            "--physical PHYSICAL",
            create="In a network with several segments: limit the subnet to this one. External routers must "
            "route to it.",
        ),
    )
    dhcp: bool = option(
        True,
        "Whether endpoints get their IPv4 addresses by DHCP.",
        Flag("--dhcp/--no-dhcp", "Answer DHCP in an IPv4 subnet [default: yes]."),
    )
    ipv6_mode: Ipv6Mode | None = option(
        None,
        "How endpoints get IPv6 addresses [stateful; physical: off].",
        Flag("--ipv6-mode", "How endpoints get their IPv6 address [default: stateful, by DHCPv6]."),
    )
    lease: str = option(
        "1d",
        "Lifetime of a lease.",
        _LEASE,
        Flag("--lease SECONDS", "Lease time of addresses [default: 86400].", is_time=True),
        stored="lease_s",
    )
    dns: tuple[str, ...] = option(
        (),
        "DNS servers.",
        table.address,
        Flag("--dns ADDRESS", "A DNS server; repeatable.", clear=("--no-dns", "Send no DNS servers.")),
    )
    resolver: str | None = option(
        None,
        "Address at which the host answers DNS [the gateway].",
        table.address,
        Flag(
            "--resolver ADDRESS",
            "Address at which the host answers DNS queries [default: the gateway].",
            clear=("--no-resolver", "Answer DNS queries at the gateway."),
        ),
    )
    ntp: tuple[str, ...] = option(
        (),
        "NTP servers.",
        table.address,
        Flag("--ntp ADDRESS", "An NTP server; repeatable.", clear=("--no-ntp", "Send no NTP servers.")),
    )
    domain: str | None = option(
        None,
        "Domain of the endpoints' names.",
        spelling.domain,
        Flag("--domain DOMAIN", "The endpoints' domain.", clear=("--no-domain", "Send no domain.")),
    )
    search: tuple[str, ...] = option(
        (),
        "Search domains.",
        spelling.domain,
        Flag(
            "--search DOMAIN",
            "A domain to search; repeatable.",
            clear=("--no-search", "Send no search domains."),
        ),
    )
    routes: tuple[str, ...] = option(
        (),
        "PREFIX=NEXTHOP of routes that endpoints receive.",
        _ROUTE,
        Flag(
            "--route PREFIX=ADDRESS",
            "A route for endpoints; repeatable.",
            clear=("--no-routes", "Send no routes."),
        ),
    )
    options: tuple[str, ...] = option(
        (),
        "DHCP options, like 66=text:tftp.example.",
        Flag(
            "--option CODE=KIND:VALUE",
            "A DHCP option, like 66=text:tftp.example, 42=ip:10.0.0.1 or 67=hex:00ff; repeatable. With ipxe: "
            "or no-ipxe: in front, only for iPXE or for other clients.",
            clear=("--no-options", "Send no DHCP options."),
            is_unread=True,
        ),
        notation=Notation(parse_option, option_text),
        stored="dhcp_options",
    )


class SubnetRow(TypedDict):
    """A prefix of a network, with the settings that its endpoints receive."""

    name: str
    title: str | None
    id: str
    project: str
    network: str
    network_id: str
    prefix: str
    gateway: str | None
    gateway_port: bool
    pool: str | None
    physical: str | None
    dhcp: bool | None
    ipv6_mode: str | None
    lease_s: int
    dns: list[str]
    resolver: str | None
    ntp: list[str]
    domain: str | None
    search: list[str]
    routes: list[str]
    options: list[str]


def subnet_row(subnet: Subnet, networks: Mapping[str, str]) -> SubnetRow:
    """A subnet; `networks` are names by id."""
    return row_of(SubnetRow, SubnetFields, subnet) | {
        "network": networks.get(subnet.network, subnet.network),
        "network_id": subnet.network,
        "dhcp": subnet.dhcp if subnet.version == 4 else None,
        "ipv6_mode": str(subnet.ipv6_mode) if subnet.version == 6 else None,
    }
