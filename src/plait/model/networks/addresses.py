"""Addresses of a subnet that a port may have, and its MAC."""

import ipaddress

from plait.model import checks
from plait.model.checks import Invalid, IPAddress, IPNetwork
from plait.model.entities import Ipv6Mode, Subnet
from plait.model.numbers import Space
from plait.model.recent import memo

_GROUPS_OF_LINK = bytes((224, 0, 0))
_LINK_SCOPE = 2
CLUSTER_IPS = "Kubernetes"
"""The `ipam` of the subnets that hold the addresses of Kubernetes' Services."""


def space(subnet: Subnet) -> Space:
    """Return the addresses that `subnet` assigns, as numbers: its pool if it has one, else `usable`."""
    whole = usable(subnet)
    if subnet.pool is None:
        return whole
    first, last = (number(each) for each in subnet.pool)
    return Space(max(first, whole.first), min(last, whole.last), whole.reserved)


def usable(subnet: Subnet) -> Space:
    """Return the addresses of `subnet` as numbers, without its gateway, resolver and reserved addresses.

    Reserved in IPv4: the network and broadcast address (RFC 919), except in /31 (RFC 3021) and /32. In IPv6:
    the subnet-router anycast address (RFC 4291 section 2.6.1), except in /127 (RFC 6164) and /128.
    A subnet of ClusterIPs has neither, because it is no link, and may be only a part of Kubernetes' range.
    """
    return _usable(subnet.prefix, subnet.gateway, subnet.resolver, is_link=subnet.ipam != CLUSTER_IPS)


@memo(4096)
def _usable(within: str, gateway: str | None, resolver: str | None, *, is_link: bool = True) -> Space:
    prefix = checks.prefix(within)
    first, last = int(prefix.network_address), int(prefix.broadcast_address)
    if is_link and prefix.num_addresses > 2:
        first += 1
        last -= prefix.version == 4
    reserved = {number(each) for each in (gateway, resolver) if each is not None}
    return Space(first, last, frozenset(reserved))


def is_reserved(address: IPAddress, prefix: IPNetwork) -> bool:
    """Whether an address of `prefix` is one of those that `usable` leaves out of a link's subnet."""
    return address in prefix and int(address) not in _usable(str(prefix), None, None)


def default_gateway(prefix: IPNetwork) -> str | None:
    """Return the first address of `prefix`; None if it is too small to spare one (/31, /32, /127, /128)."""
    return str(prefix.network_address + 1) if prefix.num_addresses > 2 else None


def text(subnet: Subnet, number: int) -> str:
    """Return the canonical text of an address that `space` returned as a number."""
    return str(ipaddress.IPv6Address(number) if subnet.version == 6 else ipaddress.IPv4Address(number))


def number(address: str) -> int:
    """Return the number of an address: the inverse of `text`."""
    return int(ipaddress.ip_address(address))


def check_choice(subnet: Subnet, address: IPAddress) -> str:
    """Return an address of the subnet's prefix as text. Raises Invalid if no port may have it."""
    written = str(address)
    if written == subnet.gateway:
        raise Invalid(
            f"address {address} is the gateway of {subnet.prefix}", "choose another, or change the gateway"
        )
    if written == subnet.resolver:
        raise Invalid(
            f"address {address} is the resolver of {subnet.prefix}", "choose another, or change the resolver"
        )
    if address.is_multicast or address.is_unspecified or address.is_loopback:
        raise Invalid(f"address {address} is not a unicast address", "choose the address of a single machine")
    if int(address) not in usable(subnet):
        what = "subnet-router anycast" if address.version == 6 else "network or broadcast"
        raise Invalid(f"address {address} is the {what} address of {subnet.prefix}", "choose another")
    return written


def overlapping(prefix: IPNetwork, others: tuple[Subnet, ...]) -> Subnet | None:
    """Return the first of `others` that overlaps `prefix`."""
    for other in others:
        theirs = checks.prefix(other.prefix)
        if theirs.version == prefix.version and theirs.overlaps(prefix):
            return other
    return None


def interface_number(mac: int) -> int:
    """The modified EUI-64 of a MAC address, both as numbers (RFC 4291, appendix A)."""
    high, low = mac >> 24, mac & 0xFFFFFF
    return (high ^ 0x020000) << 40 | 0xFFFE << 24 | low


def autonomous(subnet: Subnet, mac: str) -> str:
    """Return the SLAAC address of a MAC in a /64 (RFC 4862, 5.5.3; RFC 2464, 4)."""
    prefix = int(checks.prefix(subnet.prefix).network_address)
    return str(ipaddress.IPv6Address(prefix | interface_number(int(mac.replace(":", ""), 16))))


def check_autonomous(subnet: Subnet, address: str, mac: str) -> None:
    """Raise Invalid if the address is not the SLAAC address of this MAC in an autonomous subnet."""
    own = autonomous(subnet, mac)
    if address != own:
        raise Invalid(
            f"address {address} is not the SLAAC address of {mac} in {subnet.prefix}, whose ipv6 mode is "
            f"{subnet.ipv6_mode}",
            f"leave it out to get {own}, or set the mode to {Ipv6Mode.STATEFUL}",
        )


PODS_NETWORK = "pods"
"""The name of Kubernetes' network, which its nodes join by option host_networks."""
HOST_MACS = "06:68:6f:73"
"""The first four bytes of the MAC of a host's own port (option host_networks).

Every reach plane announces MACs, so a sender's host knows such a port as soon as it can reach it.
"""


def is_host_mac(mac: str) -> bool:
    """Whether a MAC is that of a host's own port."""
    return mac.startswith(HOST_MACS)


def mac_of(port: str, attempt: int = 0) -> str:
    """Return a locally administered unicast MAC for a port id; another one for every `attempt`.

    02:xx:xx:xx:xx:xx (IEEE 802, U/L bit set): 40 bits of BLAKE2b, so one in 20,000 networks of 10,000 ports
    has a collision.
    """
    import hashlib  # It loads OpenSSL, which takes 5 ms that a listing does not need.

    digest = hashlib.blake2b(f"{port}/{attempt}".encode(), digest_size=5).digest()
    return ":".join(f"{byte:02x}" for byte in (2, *digest))


def is_routable_group(address: str) -> bool:
    """Whether routers may forward packets to a multicast group: its scope is wider than one link.

    Source: RFC 5771, section 4; RFC 4291, section 2.7.
    """
    packed = ipaddress.ip_address(address).packed
    return packed[1] & 0x0F > _LINK_SCOPE if len(packed) == 16 else packed[:3] != _GROUPS_OF_LINK


def dhcp_server_mac(network: str) -> str:
    """Return the MAC of a host's answers in a network that come from no router."""
    return mac_of(f"services of {network}")
