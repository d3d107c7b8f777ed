"""Prefixes for networks without a chosen subnet."""

import ipaddress
import random
from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet

from plait.model.checks import Invalid
from plait.net.host_links import HostLinks
from plait.net.links import Reached

CHOSEN_V4 = tuple(map(ipaddress.IPv4Network, ("10.128.0.0/9", "172.24.0.0/13", "192.168.128.0/17")))
"""The ranges that prefixes are chosen from, a /24 each, the first one that has any left: the half of each
private range that people and Docker rarely begin with."""
_BITS = 8
"""Bits for the addresses in a chosen IPv4 prefix."""


async def propose(version: int, taken: AbstractSet[str], chance: random.Random, links: HostLinks) -> str:
    """Return a prefix beside those taken that this host does not reach otherwise. Raises Invalid, OSError."""
    return choose(version, taken, await links.reached(), chance)


def choose(version: int, taken: AbstractSet[str], reached: Sequence[Reached], chance: random.Random) -> str:
    """Return a prefix for a new network that no other network here has; each call proposes another one.

    IPv6: a /64 with a random global id (RFC 4193, section 3.2), which is unique. IPv4: a /24 outside of
    all that the host has routes to or, where these cover everything (as a VPN's do), outside of its links.
    Raises Invalid if there is none.
    """
    if version == 6:
        return str(ipaddress.IPv6Network((0xFD << 120 | chance.getrandbits(40) << 80, 64)))
    for avoided in (reached, [each for each in reached if each.is_on_link]):
        used = [*taken, *(each.prefix for each in avoided)]
        for chosen_from in CHOSEN_V4:
            if free := _free(chosen_from, used):
                return str(ipaddress.IPv4Network((chance.choice(free) << _BITS, 32 - _BITS)))
    ways = [f"{each.prefix} by {each.device}" for each in reached if each.is_on_link and "." in each.prefix]
    raise Invalid(
        f"no private IPv4 prefix is left for a new network, because this host reaches {', '.join(ways)}: "
        "choose one with --subnet"
    )


def _free(chosen_from: ipaddress.IPv4Network, used: Iterable[str]) -> list[int]:
    """The /24 prefixes of a range that overlap nothing that is used, as their first 24 bits."""
    first, last = _numbers(chosen_from)
    free = set(range(first, last + 1))
    for prefix in map(ipaddress.ip_network, used):
        if isinstance(prefix, ipaddress.IPv4Network):
            begin, end = _numbers(prefix)
            free.difference_update(range(max(begin, first), min(end, last) + 1))
    return sorted(free)


def _numbers(prefix: ipaddress.IPv4Network) -> tuple[int, int]:
    return int(prefix.network_address) >> _BITS, int(prefix.broadcast_address) >> _BITS
