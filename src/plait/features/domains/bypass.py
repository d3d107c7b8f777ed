"""The ports whose rules with domains allow nothing, because they are given another DNS server. Pure."""

from collections import defaultdict
from collections.abc import Iterator
from ipaddress import ip_address

from plait.intent.errors import some
from plait.model.engines.docker import is_of_docker
from plait.model.entities import Port, Subnet
from plait.model.health.faults import Fault, FaultKind
from plait.model.networks.dhcp_options import options_for
from plait.model.networks.host_address import LINK_LOCAL_V6, RESOLVERS, dns_addresses
from plait.model.view.lens import Lens

KINDS = frozenset({"domain rules", "ports of group", "port", "subnet"})
"""The kinds of keys whose change may change the problems."""
_DNS_OPTION = {4: 6, 6: 23}
"""By IP version: RFC 2132, section 3.8, and RFC 3646, section 3."""

BYPASSED = FaultKind(
    "domains-bypassed",
    "rules with domains open no address for {ports}, because DNS server {server} comes before the host's "
    "resolver",
    "remove it from {setting}",
)


def problems(lens: Lens, groups: list[str]) -> Iterator[Fault]:
    """Yield a problem for each setting that leads ports of these groups (ids) past the resolver.

    Docker's containers don't count, because they get their DNS servers from Docker.
    """
    members = (each for id in groups for each in lens.members("ports of group", id).values())
    affected = defaultdict[tuple[str, str], set[str]](set)
    for port in members:
        if isinstance(port, Port) and not is_of_docker(port):
            for cause in _causes(lens, port):
                affected[cause].add(port.name)
    for (server, setting), names in sorted(affected.items()):
        yield BYPASSED(ports=some("port", list(names)), server=server, setting=setting)


def _causes(lens: Lens, port: Port) -> Iterator[tuple[str, str]]:
    if (network := lens.network(port.network)) is None:
        return
    subnets, own = lens.subnets(network.id), {each.subnet for each in port.addresses}
    ours = {*RESOLVERS, LINK_LOCAL_V6, *dns_addresses(network, subnets)}
    for subnet in (each for each in subnets if each.id in own):
        server, setting = _first_server(port, subnet)
        if server is not None and server not in ours:
            yield server, setting


def _first_server(port: Port, subnet: Subnet) -> tuple[str | None, str]:
    """Return the DNS server that a port asks first, and the setting that names it."""
    code, of_subnet = _DNS_OPTION[subnet.version], f"subnet {subnet.name!r} of project {subnet.project!r}"
    for options, owner in ((port.dhcp_options, "the port"), (subnet.dhcp_options, of_subnet)):
        if (servers := options_for(subnet.version, options).get(code)) is not None:
            return _first_address(servers, subnet.version), f"DHCP option {code} of {owner}"
    return next(iter(subnet.dns), None), f"{of_subnet} ('plait subnet set --no-dns')"


def _first_address(servers: bytes, version: int) -> str | None:
    size = 4 if version == 4 else 16
    packed = servers[:size]
    return str(ip_address(packed)) if len(packed) == size else None
