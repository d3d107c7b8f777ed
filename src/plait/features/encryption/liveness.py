"""The path to each peer: since when it works, and whether to try another one. No sockets, no clock.

    bytes received grow                        --> the peer answers
    bytes sent grow, and none are received     --> it may be down, or a NAT is in between: after a while try
                                                   the next endpoint

A peer answers data within 10 s, if only by an empty packet (WireGuard, section 6.5). Nothing answers an empty
packet.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from plait.net.wireguard import PeerState

PATIENCE_S = 15.0
"""How long data may be without an answer: 10 s, and the time between two looks."""
RELAY_PATIENCE_S = 60.0
"""The same by a relay: the other end may try its endpoints for a while before it comes there, too."""
_EMPTY_BYTES = 32


@dataclass(slots=True)
class _Pair:
    received_bytes: int
    sent_bytes: int
    since: float | None = None
    silent_since: float | None = None
    tried_since: float = 0.0
    is_relayed: bool = False


class PeerLiveness:
    """Time enters as `now`, in seconds since 1970. Peers are known by their public keys."""

    def __init__(self) -> None:
        self._pairs: dict[str, _Pair] = {}

    def observe(self, peers: Mapping[str, PeerState], now: float) -> None:
        """Take a look at the device's counters."""
        for key in self._pairs.keys() - peers.keys():
            del self._pairs[key]
        for key, peer in peers.items():
            pair = self._pairs.get(key)
            if pair is None:
                spoken_since = float(peer.shook_hands_at) if peer.received_bytes else None
                self._pairs[key] = _Pair(peer.received_bytes, peer.sent_bytes, spoken_since)
                continue
            sent_bytes = peer.sent_bytes - pair.sent_bytes
            if peer.received_bytes > pair.received_bytes:
                pair.silent_since = None
                pair.since = pair.since or now
            elif sent_bytes not in (0, _EMPTY_BYTES) and pair.silent_since is None:
                pair.silent_since = pair.tried_since = now
            pair.received_bytes, pair.sent_bytes = peer.received_bytes, peer.sent_bytes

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
        pair = self._pairs[key]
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
