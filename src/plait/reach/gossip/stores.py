"""The stores that hosts follow, so that no host takes endpoints from both sides of a split cluster. Pure.

Rule 1: a store is in use while a live host reaches it. Two such stores allocate the same addresses.
Rule 2: once two are in use, the hosts of any but this host's store are foreign, until one of the two changes.

After a real loss only the recovered store is in use. Hosts that have not joined it yet stay connected.
"""

from collections.abc import Container

STORE = "store"
"""The key of a card's record with the identity of its host's store, after a "+" if the host reaches it."""
_REACHED = b"+"


class FollowedStores:
    """The stores of this host and of the others."""

    def __init__(self) -> None:
        self._cards: dict[str, bytes] = {}
        self._own = b""
        self._is_reached: bool | None = None
        self._rivals: set[bytes] = set()

    def follow(self, identity: str, *, is_reached: bool | None) -> bytes:
        """Set this host's store, and return its card's record. None: the agent has only just started."""
        if identity.encode() != self._own:
            self._rivals.clear()
        self._own, self._is_reached = identity.encode(), is_reached
        return _REACHED * bool(is_reached) + self._own

    def note(self, host: str, record: bytes | None) -> None:
        """Take the record of another host's card, or its removal."""
        self._cards.pop(host, None)
        if record:
            self._cards[host] = record

    def foreign_hosts(self, alive: Container[str]) -> frozenset[str]:
        """Return the hosts whose endpoints don't count."""
        if not self._own:
            return frozenset()
        in_use = {card[1:] for host, card in self._cards.items() if card[:1] == _REACHED and host in alive}
        if len(in_use | {self._own} if self._is_reached else in_use) > 1:
            self._rivals |= in_use
        foreign = (self._rivals | in_use if self._is_reached is None else self._rivals) - {self._own}
        return frozenset(host for host, card in self._cards.items() if card.removeprefix(_REACHED) in foreign)
