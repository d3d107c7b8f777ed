"""Addresses and options that a port gets by DHCPv6: those of its stateful subnets."""

from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv6Network

import msgspec

from plait.model.checks import packed
from plait.model.entities import Ipv6Mode, Network, Port, Subnet
from plait.model.networks.dhcp_options import options_for, turned_off
from plait.protocols.identity import link_local, server_duid, service_mac
from plait.wire.dhcpv6 import Option, ntp_servers
from plait.wire.domain_names import encode_names

MAX_SERVERS = 8
MAX_NAMES_BYTES = 256
"""Limits of options, so that they fit beside the addresses into a packet that every link carries (1,280
bytes)."""

_FIRST_FREE = 15
_OF_THE_PROTOCOL = frozenset({16, 17, 18, 19, 20, 25, 26, 32, 82, 83})
"""Options that are never copied from a subnet or a port, besides the first ones."""


class Assigned(msgspec.Struct, frozen=True, gc=False):
    """An address and how long it is valid without renewal."""

    address: bytes
    lease_s: int


class Assignment(msgspec.Struct, frozen=True):
    """Everything that a port gets; `prefixes` are those of its link, `options` are values by their codes.

    `for_ipxe`: what iPXE gets instead, if that differs.
    """

    mac: bytes
    server_mac: bytes
    server: bytes
    duid: bytes
    addresses: tuple[Assigned, ...]
    prefixes: tuple[IPv6Network, ...]
    refresh_s: int
    options: dict[int, bytes]
    for_ipxe: "Assignment | None" = None


def assignment_of(port: Port, network: Network, subnets: Iterable[Subnet]) -> Assignment | None:
    """Return a port's addresses and options; None when none of its subnets uses DHCPv6."""
    on_link = tuple(subnet for subnet in subnets if subnet.version == 6)
    usual, for_ipxe = (_assignment(port, network, on_link, is_ipxe=is_ipxe) for is_ipxe in (False, True))
    return usual if usual is None or usual == for_ipxe else msgspec.structs.replace(usual, for_ipxe=for_ipxe)


def _assignment(
    port: Port, network: Network, on_link: tuple[Subnet, ...], *, is_ipxe: bool
) -> Assignment | None:
    own = {fixed.subnet for fixed in port.addresses}
    serving = tuple(
        subnet
        for subnet in on_link
        if subnet.id in own and subnet.ipv6_mode in (Ipv6Mode.STATEFUL, Ipv6Mode.STATELESS)
        if turned_off(6) not in (*subnet.dhcp_options, *port.dhcp_options)
    )
    if not serving:
        return None
    given = options_for(6, *(subnet.dhcp_options for subnet in serving), port.dhcp_options, is_ipxe=is_ipxe)
    refresh_s = int.from_bytes(given.get(Option.REFRESH_TIME, b""), "big")
    leases = {subnet.id: subnet.lease_s for subnet in serving if subnet.ipv6_mode is Ipv6Mode.STATEFUL}
    mac = service_mac(network.id)
    return Assignment(
        mac=bytes.fromhex(port.mac.replace(":", "")),
        server_mac=mac,
        server=link_local(mac),
        duid=given.get(Option.SERVER_ID, server_duid(network.id)),
        addresses=tuple(
            Assigned(packed(fixed.address), leases[fixed.subnet])
            for fixed in port.addresses
            if fixed.subnet in leases
        ),
        prefixes=tuple(IPv6Network(subnet.prefix) for subnet in on_link),
        refresh_s=refresh_s or min(subnet.lease_s for subnet in serving),
        options=_chosen(serving, given),
    )


def _chosen(serving: tuple[Subnet, ...], given: Mapping[int, bytes]) -> dict[int, bytes]:
    options: dict[int, bytes] = {}
    if dns := servers_of(serving, lambda subnet: subnet.dns):
        options[Option.DNS_SERVERS] = b"".join(dns)
    if names := search_of(serving):
        options[Option.DOMAIN_LIST] = encode_names(names)
    if ntp := servers_of(serving, lambda subnet: subnet.ntp):
        options[Option.SNTP_SERVERS] = b"".join(ntp)
        options[Option.NTP_SERVER] = ntp_servers(ntp)
    free = (code for code in given if code >= _FIRST_FREE and code not in _OF_THE_PROTOCOL)
    return options | {code: given[code] for code in free}


def servers_of(subnets: Iterable[Subnet], named: Callable[[Subnet], tuple[str, ...]]) -> tuple[bytes, ...]:
    """The IPv6 servers that the subnets name, each once, the first `MAX_SERVERS`."""
    addresses = dict.fromkeys(server for subnet in subnets for server in named(subnet) if ":" in server)
    return tuple(packed(address) for address in list(addresses)[:MAX_SERVERS])


def search_of(subnets: Iterable[Subnet]) -> tuple[str, ...]:
    """The search lists of the subnets, or their domains where there is none; as many as fit."""
    names: list[str] = []
    for subnet in subnets:
        for name in subnet.search or ((subnet.domain,) if subnet.domain is not None else ()):
            if name not in names and len(encode_names((*names, name))) <= MAX_NAMES_BYTES:
                names.append(name)
    return tuple(names)
