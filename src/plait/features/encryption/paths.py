"""The possible paths between two hosts of the mesh, from their records. No sockets, no clock.

A pair begins at the endpoint that most likely works, and moves to a better one once a probe has passed:
private before public before a relay. `Usable` keeps those of a host's addresses that the routes allow.
"""

from collections.abc import Callable, Iterable, Sequence
from ipaddress import ip_address, ip_network
from zlib import crc32

from plait.model.recent import memo
from plait.model.security.domains import is_public
from plait.model.underlay.mesh import FIRST_RELAY_PORT, LAST_RELAY_PORT, MeshHost, endpoint

RELAYS_TRIED = 3

Usable = Callable[[tuple[str, ...]], Sequence[str]]


def endpoints(here: MeshHost, there: MeshHost, usable: Usable = tuple) -> tuple[str, ...]:
    """Return where `here` may reach the other host directly, the likeliest first."""
    if not there.is_hidden:
        found = sorted(there.endpoints, key=lambda each: is_private(each) and not _is_near(each, here, 16))
    elif here.is_hidden and address_of(here.seen_at) == address_of(there.seen_at):
        found = [*there.endpoints, there.seen_at]  # Behind one NAT, which may not support hairpins.
    else:
        found = [there.seen_at, *sorted(there.endpoints, key=is_private)]
    allowed = usable(tuple(map(address_of, found)))
    return tuple(each for each in found if address_of(each) in allowed)


def better(present: str, direct: Sequence[str]) -> list[str]:
    """Return the direct endpoints that are better than the present one, the best first."""
    if present not in direct and may_be_relay(present):
        return sorted(direct, key=lambda each: not is_private(each))
    return [] if is_private(present) else list(filter(is_private, direct))


def relays(
    here: MeshHost, there: MeshHost, members: Iterable[MeshHost], usable: Usable = tuple
) -> list[MeshHost]:
    """Return the hosts that may relay for a pair; none if one of the two can always dial the other."""
    ends = [_versions(each.endpoints) for each in (here, there)]
    is_on_lan = not (here.is_hidden or there.is_hidden or _public(here) or _public(there))
    dials = any(is_on_lan or each in _public(there) for each in endpoints(here, there, usable))
    if dials or _versions(_public(here)) & ends[1]:
        return []
    able = [
        each for each in members if not each.is_hidden and each != there and endpoints(here, each, usable)
    ]
    able = [each for each in able if all(_versions(each.endpoints) & end for end in ends)]
    ordered = _ordered(able, " ".join(sorted((here.name, there.name))))
    # A private address may have no route out, so a host with both IP versions is the safer choice.
    return sorted(ordered, key=lambda each: -len(_versions(_public(each))))[:RELAYS_TRIED]


def guides(here: MeshHost, members: Iterable[MeshHost]) -> list[MeshHost]:
    """Return the hosts that can tell whether `here` is behind a NAT: those elsewhere that are behind none."""
    version = min(_versions(here.endpoints), default=0)
    able = (each for each in members if not each.is_hidden and version in _versions(each.endpoints))
    return _ordered(
        [one for one in able if not all(_is_near(at, here, 24) for at in one.endpoints)], here.name
    )


def tells_of_nat(here: MeshHost, guide: MeshHost, seen: str) -> bool:
    """Whether a guide that sees `here` at an endpoint looks along the path that may have a NAT."""
    is_inside = is_private(seen) and bool(_public(guide)) and 4 not in _versions(_public(here))
    return _versions([seen]) == {min(_versions(here.endpoints), default=0)} and not is_inside


def may_be_relay(at: str) -> bool:
    return FIRST_RELAY_PORT <= endpoint(at)[1] <= LAST_RELAY_PORT


@memo(1 << 13)
def address_of(at: str) -> str:
    return endpoint(at)[0]


@memo(1 << 13)
def is_private(at: str) -> bool:
    return not is_public(address_of(at))


def _public(host: MeshHost) -> list[str]:
    """Return the endpoints that any host can dial. A router with a NAT usually filters IPv6, too."""
    return [] if host.is_hidden else [each for each in host.endpoints if not is_private(each)]


def _versions(some: Iterable[str]) -> set[int]:
    return {6 if each.startswith("[") else 4 for each in some}


def _is_near(at: str, host: MeshHost, bits_v4: int) -> bool:
    return any(_prefix(at, bits_v4) == _prefix(each, bits_v4) for each in host.endpoints)


@memo(1 << 14)
def _prefix(at: str, bits_v4: int) -> object:
    address = ip_address(address_of(at))
    return ip_network((address, bits_v4 if address.version == 4 else 64), strict=False)


def _ordered(hosts: Sequence[MeshHost], of: str) -> list[MeshHost]:
    """Return the public hosts, or else all, in an order that is the same on all hosts for each `of`."""
    return sorted([*filter(_public, hosts)] or hosts, key=lambda each: crc32(f"{of} {each.name}".encode()))
