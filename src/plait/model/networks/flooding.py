"""The ports that receive frames whose receiver Plait does not know: `Port.has_unknown_addresses`.

    without port security   broadcasts, all multicast, frames to unknown MACs, and unanswered ARP and ND
    with a prefix pair      only unanswered ARP and ND requests

Such a port subscribes to reserved multicast groups (RFC 5771, section 4; RFC 4291, section 2.7.1). So every
reach plane carries the fact, and only the hosts of such ports receive copies. No endpoint can join these
groups itself. ML2/OVN has the address `unknown` for the same purpose.
"""

from collections.abc import Iterable

from plait.model.entities import Port, Subnet
from plait.model.networks.addresses import number, usable
from plait.model.routing.topology import span

FRAMES, REQUESTS = "224.0.0.0", "ff00::"
RESERVED = (FRAMES, REQUESTS)


def reserved_groups(port: Port) -> tuple[str, ...]:
    """Return the reserved groups that a port is in."""
    if not port.has_unknown_addresses:
        return ()
    if not port.security:
        return RESERVED
    return (REQUESTS,) if any(pair.address is None for pair in port.address_pairs) else ()


def with_reserved(port: Port, groups: Iterable[str]) -> tuple[str, ...]:
    """Return a port's multicast groups, with exactly the reserved ones that it is in."""
    return *(each for each in groups if each not in RESERVED), *reserved_groups(port)


def is_switch_port(port: Port) -> bool:
    """Whether the endpoint may use any address, as on a plain switch."""
    return FRAMES in reserved_groups(port)


def is_within_pair(port: Port, subnets: Iterable[Subnet], address: str, mac: str) -> bool:
    """Whether a port with unknown addresses may take one of a subnet's by a prefix pair, if it is free."""
    if not port.has_unknown_addresses or address in port.shared_ips:
        return False
    at = span(address)
    is_allowed = any(
        span(each.prefix).covers(at) and mac == (each.mac or port.mac) for each in port.address_pairs
    )
    around = (each for each in subnets if span(each.prefix).covers(at))
    return is_allowed and any(
        number(address) in usable(each) or address == each.port_gateway for each in around
    )
