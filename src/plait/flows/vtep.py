"""The far end of a tunnel, as an action and as a match."""

from functools import lru_cache

from plait.flows.address_numbers import ipv4_number, ipv6_number
from plait.wire.openflow.actions import set_field
from plait.wire.openflow.oxm import Value


@lru_cache(maxsize=4096)
def tunnel_to(vtep: str) -> bytes:
    """Send to this underlay address, IPv4 or IPv6; the tunnel ports have `remote_ip=flow`."""
    if ":" in vtep:
        return set_field("tun_ipv6_dst", ipv6_number(vtep))
    return set_field("tun_dst", ipv4_number(vtep))


def to_vtep(vtep: str) -> dict[str, Value]:
    """Return the keyword of `match` for packets that are sent to this underlay address."""
    return {"tun_ipv6_dst": ipv6_number(vtep)} if ":" in vtep else {"tun_dst": ipv4_number(vtep)}


def from_vtep(vtep: str) -> dict[str, Value]:
    """Return the keyword of `match` for packets that came from this underlay address."""
    return {"tun_ipv6_src": ipv6_number(vtep)} if ":" in vtep else {"tun_src": ipv4_number(vtep)}
