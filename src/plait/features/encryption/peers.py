"""The peers of this host's WireGuard device, as they follow from the hosts' records. No sockets, no clock.

Rule 1: a host is a peer for as long as the store knows it, whether it lives or not.
Rule 2: a peer whose device is new is removed and added again. Otherwise handshakes of a host whose clock went
back would be refused: they look like replayed ones (WireGuard, section 5.1).
Rule 3: a host behind a NAT dials, and keeps its NAT open by a small packet every 25 s. Hosts that are behind
none learn its endpoint from what it sends. Two hidden hosts send to where a third one sees the other.
Rule 4: no change of a record moves a pair from an endpoint that works and is still announced.

Rule 1 is cheap, because an idle peer costs almost nothing, and a returning host finds its connections.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from plait.features.encryption.paths import Usable, endpoints
from plait.model.underlay.mesh import MeshHost
from plait.net.devices.wireguard import Peer, PeerState

KEEPALIVE_S = 25
"""NATs forget UDP after 30 s or more (wg(8), PersistentKeepalive)."""

PATIENCE_S = 15.0
"""How long data may be without an answer: 10 s, and the time between two looks."""
RELAY_PATIENCE_S = 60.0
"""The same by a relay: the other end may try its endpoints for a while before it comes there, too."""
_EMPTY_BYTES = 32


class DesiredPeer(msgspec.Struct, frozen=True):
    """A peer; `device` is the text by which its device is known.

    `is_learned`: its endpoint is only a first guess, which the device replaces by what it sees.
    `endpoints`: all direct ones.
    """

    peer: Peer
    device: str
    is_learned: bool = False
    endpoints: tuple[str, ...] = ()


class PeerDelta(msgspec.Struct, frozen=True):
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


def peers(here: MeshHost, members: Iterable[MeshHost], usable: Usable = tuple) -> dict[str, DesiredPeer]:
    """Return the peers that this host needs, by public key."""
    return {
        key: DesiredPeer(
            Peer(
                address=member.address,
                endpoint=next(iter(direct or member.endpoints), None),
                keepalive_s=KEEPALIVE_S if here.is_hidden else 0,
            ),
            member.device,
            is_learned=member.is_hidden and not here.is_hidden,
            endpoints=direct,
        )
        for key, member in others([here, *members], here.name).items()
        for direct in [endpoints(here, member, usable)]
    }


def difference(
    before: Mapping[str, DesiredPeer],
    after: Mapping[str, DesiredPeer],
    existing: Iterable[str],
    working: Container[tuple[str, str | None]] = (),
) -> PeerDelta:
    """Return what turns the device's peers, `existing`, from those of `before` into those of `after`.

    `working`: keys, each with the endpoint at which that peer has a session.
    """
    there = frozenset(existing)
    changes: dict[str, Peer | None] = dict.fromkeys(sorted(there - after.keys()))
    anew = set()
    for key, wanted in after.items():
        known = before.get(key) if key in there else None
        if known is not None and known.device == wanted.device:
            if known.peer == wanted.peer:
                continue
            is_same = known.peer.endpoint == wanted.peer.endpoint and not known.is_learned
            is_kept = wanted.is_learned or is_same or any((key, at) in working for at in wanted.endpoints)
            changes[key] = replace(wanted.peer, endpoint=None) if is_kept else wanted.peer
        else:
            changes[key] = wanted.peer
            if key in there:
                anew.add(key)
    return PeerDelta(changes, frozenset(anew))


@dataclass(slots=True)
class _Pair:
    received_bytes: int
    sent_bytes: int
    since: float | None = None
    silent_since: float | None = None
    tried_since: float = 0.0
    is_relayed: bool = False


class PeerLiveness:
    """The path to each peer, by its public key: since when it works, and whether to try another one.

    Time enters as `now`, in seconds since 1970.

        bytes received grow                        --> the peer answers
        bytes sent grow, and none are received     --> it may be down, or a NAT is in between: after a while
                                                       try the next endpoint

    A peer answers data within 10 s, if only by an empty packet (WireGuard, section 6.5). Nothing answers an
    empty packet.
    """

    def __init__(self) -> None:
        self._pairs: dict[str, _Pair] = {}

    def observe(self, peers: Mapping[str, PeerState], now: float) -> None:
        """Take a look at the device's counters."""
        for key in self._pairs.keys() - peers.keys():
            del self._pairs[key]
        for key, peer in peers.items():
            pair = self._pairs.get(key)
            if pair is None:
                is_in_contact = peer.received_bytes and peer.shook_hands_at
                spoken_since = float(peer.shook_hands_at) if is_in_contact else None
                self._pairs[key] = _Pair(peer.received_bytes, peer.sent_bytes, spoken_since)
                continue
            sent_bytes = peer.sent_bytes - pair.sent_bytes
            if peer.received_bytes > pair.received_bytes:
                pair.silent_since = None
                pair.since = pair.since or now
            elif sent_bytes not in (0, _EMPTY_BYTES) and pair.silent_since is None:
                pair.silent_since = pair.tried_since = now
            pair.received_bytes, pair.sent_bytes = peer.received_bytes, peer.sent_bytes

    def give_up(self, key: str, now: float) -> None:
        """Note that no route leads to the peer's endpoint, so that the device counts no bytes as sent."""
        if (pair := self._pairs.get(key)) is not None and pair.silent_since is None:
            pair.silent_since = pair.tried_since = now - PATIENCE_S

    def silent(self, now: float) -> list[str]:
        """Return the peers to which another path has to be tried."""
        return [
            key
            for key, pair in self._pairs.items()
            if pair.silent_since is not None
            and now - pair.tried_since >= (RELAY_PATIENCE_S if pair.is_relayed else PATIENCE_S)
        ]

    def change(self, key: str, now: float, *, is_relayed: bool) -> None:
        """Note that another path to the peer is tried from now on."""
        if (pair := self._pairs.get(key)) is not None:
            pair.tried_since, pair.is_relayed, pair.since = now, is_relayed, None

    def spoken_since(self, key: str) -> float | None:
        """Return since when the peer has answered by the present path; None if it never has."""
        pair = self._pairs.get(key)
        return None if pair is None else pair.since

    def silent_since(self, key: str, now: float) -> float | None:
        """Return since when a peer has not answered; None if it does, or nothing was sent to it."""
        pair = self._pairs.get(key)
        if pair is None or pair.silent_since is None or now - pair.silent_since < PATIENCE_S:
            return None
        return pair.silent_since
