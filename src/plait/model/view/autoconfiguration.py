"""IPv6 addresses that endpoints generate themselves (SLAAC), and which of them a port's name resolves to.

Source: RFC 4862, 5.3 and 5.5; RFC 7217 and RFC 8981 for interface identifiers that don't follow from a MAC.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv6Address

from plait.model.entities import Port, Subnet
from plait.model.networks.addresses import interface_number
from plait.model.view.records import ResolvedEndpoint

LINK_LOCAL = 0xFE80 << 48
"""The upper half of fe80::/64."""
_HALF = (1 << 64) - 1


def is_autonomous(subnets: Iterable[Subnet], address: str) -> bool:
    """Return whether endpoints of these subnets may generate an address: link-local, or in a SLAAC prefix."""
    if ":" not in address:
        return False
    # An identifier of zeros is the routers' (RFC 4291, 2.6.1).
    number = int(IPv6Address(address))
    prefixes = {_prefix(each.prefix.removesuffix("/64")) for each in subnets if each.is_autonomous}
    return bool(number & _HALF) and number >> 64 in {LINK_LOCAL, *prefixes}


def is_link_local(address: str) -> bool:
    """Whether an address is one of fe80::/64."""
    return _prefix(address) == LINK_LOCAL


def is_made_at(port: Port, subnets: Iterable[Subnet], address: str) -> bool:
    """Return whether the endpoint at a port may generate an address, given the subnets of the port."""
    own = {fixed.subnet for fixed in port.addresses if ":" in fixed.address}
    return bool(own) and is_autonomous((each for each in subnets if each.id in own), address)


def is_of_mac(mac: str, address: str) -> bool:
    """Whether an IPv6 address follows from this MAC (RFC 4291, appendix A)."""
    return int(IPv6Address(address)) & _HALF == _of_mac(mac)


def is_of_another_mac(mac: str, address: str) -> bool:
    """Whether an IPv6 address follows from a MAC, but not from this one."""
    return int(IPv6Address(address)) >> 24 & 0xFFFF == 0xFFFE and not is_of_mac(mac, address)


def mac_of_link_local(address: str) -> str | None:
    """Return the MAC that a link-local address follows from; None for all other addresses."""
    if not is_link_local(address):
        return None
    identifier = IPv6Address(address).packed[8:]
    mac = bytes((identifier[0] ^ 2, *identifier[1:3], *identifier[5:])).hex(":")
    return mac if is_of_mac(mac, address) else None


def named(endpoint: ResolvedEndpoint, subnets: Collection[Subnet]) -> tuple[str, ...]:
    """Return the addresses that an endpoint's names resolve to: its port's, and its lasting ones of SLAAC.

    Addresses that the endpoint replaced are left out. So are virtual IPs, temporary addresses and those of
    machines behind the endpoint, because a cached response would outlast them.
    """
    if not endpoint.learned and not endpoint.claimed:
        return endpoint.ips
    own = [each for each in endpoint.ips if each not in endpoint.learned and each not in endpoint.claimed]
    learned = (each for each in endpoint.learned if endpoint.mac_of(each) == endpoint.mac)
    made = [each for each in learned if is_autonomous(subnets, each)]
    instead = replaced(endpoint.mac, own, made)
    return *(each for each in own if each not in instead), *_lasting(made).values()


def replaced(mac: str, own: Iterable[str], made: Collection[str]) -> dict[str, str]:
    """Map each address of a port that its endpoint does not use to the one that it generated instead.

    An endpoint whose link-local address does not follow from its MAC has no other address that does.
    """
    lasting = _lasting(made)
    return {
        each: lasting[_prefix(each)]
        for each in own
        if ":" in each and _prefix(each) in lasting and is_of_mac(mac, each)
    }


def _lasting(made: Collection[str]) -> dict[int, str]:
    """Return the first address that an endpoint generated in each prefix: later ones may be temporary.

    Empty if its link-local address follows from its MAC, or is not known.
    """
    if not any(map(is_link_local, made)):
        return {}
    lasting: dict[int, str] = {}
    for each in made:
        lasting.setdefault(_prefix(each), each)
    lasting.pop(LINK_LOCAL)
    return lasting


def _prefix(address: str) -> int:
    return int(IPv6Address(address)) >> 64 if ":" in address else 0


def _of_mac(mac: str) -> int:
    return interface_number(int(mac.replace(":", ""), 16))
