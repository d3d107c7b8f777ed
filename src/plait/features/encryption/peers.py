"""The peers of this host's WireGuard device, as they follow from the hosts' records. No sockets, no clock.

Rule 1: a host is a peer for as long as the store knows it, whether it lives or not.
Rule 2: a peer whose device is new is removed and added again. Otherwise handshakes of a host whose clock went
back would be refused: they look like replayed ones (WireGuard, section 5.1).
Rule 3: a host behind a NAT dials, and keeps its NAT open by a small packet every 25 s. Hosts that are behind
none learn its endpoint from what it sends. Two hidden hosts send to where a third one sees the other.
"""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address, ip_network

import msgspec
from msgspec.structs import replace

from plait.model.mesh import MeshHost, endpoint
from plait.net.wireguard import Peer

KEEPALIVE_S = 25
"""NATs forget UDP after 30 s or more (wg(8), PersistentKeepalive)."""


class Wanted(msgspec.Struct, frozen=True):
    """A peer; `device` is the text by which its device is known.

    `is_learned`: its endpoint is only a first guess, which the device replaces by what it sees.
    """

    peer: Peer
    device: str
    is_learned: bool = False


class Difference(msgspec.Struct, frozen=True):
    """Peers to add, change or (None) remove, by public key; those in `anew` forget what they knew."""

    changes: Mapping[str, Peer | None]
    anew: frozenset[str] = frozenset()


def others(members: Iterable[MeshHost], here: str) -> dict[str, MeshHost]:
    """Return all hosts but `here`, by public key.

    Keys and addresses belong to one host each. If two have one, the first by name keeps it, since a device
    would give it to the last without a word.
    """
    found: dict[str, MeshHost] = {}
    addresses: set[str] = set()
    for member in sorted(members, key=lambda each: (each.name != here, each.name)):
        if member.public_key not in found and member.address not in addresses:
            found[member.public_key] = member
            addresses.add(member.address)
    return {key: member for key, member in found.items() if member.name != here}


def peers(here: MeshHost, members: Iterable[MeshHost]) -> dict[str, Wanted]:
    """Return the peers that this host needs, by public key."""
    return {
        key: Wanted(
            Peer(
                address=member.address,
                endpoint=next(iter(endpoints(here, member)), None),
                keepalive_s=KEEPALIVE_S if here.is_hidden else 0,
            ),
            member.device,
            is_learned=member.is_hidden and not here.is_hidden,
        )
        for key, member in others([here, *members], here.name).items()
    }


def endpoints(here: MeshHost, there: MeshHost) -> tuple[str, ...]:
    """Return where `here` may reach the other host directly, the best first."""
    if not there.is_hidden:
        return there.endpoints
    if here.is_hidden and endpoint(here.seen_at)[0] == endpoint(there.seen_at)[0]:
        return (*there.endpoints, there.seen_at)  # Behind one NAT, which may not support hairpins.
    return (there.seen_at,)


def difference(
    before: Mapping[str, Wanted], after: Mapping[str, Wanted], existing: Iterable[str]
) -> Difference:
    """Return what turns the device's peers, `existing`, from those of `before` into those of `after`."""
    there = frozenset(existing)
    changes: dict[str, Peer | None] = dict.fromkeys(sorted(there - after.keys()))
    anew = set()
    for key, wanted in after.items():
        known = before.get(key) if key in there else None
        if known is not None and known.device == wanted.device:
            if known.peer == wanted.peer:
                continue
            is_same = known.peer.endpoint == wanted.peer.endpoint and not known.is_learned
            is_kept = wanted.is_learned or is_same
            changes[key] = replace(wanted.peer, endpoint=None) if is_kept else wanted.peer
        else:
            changes[key] = wanted.peer
            if key in there:
                anew.add(key)
    return Difference(changes, frozenset(anew))


def guides(here: MeshHost, members: Iterable[MeshHost]) -> list[MeshHost]:
    """Return the hosts that can tell whether `here` is behind a NAT: those elsewhere that are behind none."""
    return [each for each in members if not each.is_hidden and not _are_near(here, each)]


def _are_near(one: MeshHost, two: MeshHost) -> bool:
    """Whether two hosts seem to be on one link, where no NAT is between them."""
    if not one.endpoints or not two.endpoints:
        return True
    address = ip_address(endpoint(one.endpoints[0])[0])
    link = ip_network((address, 24 if address.version == 4 else 64), strict=False)
    return ip_address(endpoint(two.endpoints[0])[0]) in link
