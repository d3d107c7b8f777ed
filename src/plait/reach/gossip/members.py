"""The cluster's members, by their cards: the log of each on the topic "".

    at          the address and port at which it receives gossip
    host        its `LiveHost` record: the far end of tunnels
    keys        the keys by which it can decrypt packets
    rests       its agent was stopped on purpose, its traffic goes on: for this many seconds it need not
    answer
    whole       its logs after this version have all its endpoints
    +<topic>    it takes part there, since this version

The version of a card is SWIM's incarnation: an accused host writes any change, and the higher version clears
it.
"""

from collections.abc import Iterable
from random import Random

from plait.reach.gossip.log import Change, Log
from plait.reach.gossip.topic import Topic
from plait.wire.gossip.messages import MAX_NAME_LENGTH

AT = "at"
HOST = "host"
KEYS = "keys"
RESTS = "rests"
WHOLE = "whole"
TAKES_PART = "+"


def topics_of(card: Log) -> list[str]:
    """Return the topics in which the card's host takes part."""
    return [key[1:] for key, _ in card.records() if key.startswith(TAKES_PART)]


def is_current(card: Log, topic: str, version: int) -> bool:
    """Whether the owner's log on a topic at `version` counts: the owner has taken part since, or the card is
    older than the log. All writes of a host share one sequence of versions, so this is exact.
    """
    since = card.get(TAKES_PART + topic)
    return version > card.version or (since is not None and since.isdigit() and version >= int(since))


def is_whole(card: Log, topic: str, version: int) -> bool:
    """Whether the owner has no records on a topic besides those of its log at `version` (0: no log)."""
    after = card.get(WHOLE)
    if after is None or not after.isdigit():
        return False
    return card.get(TAKES_PART + topic) is None or version > int(after)


def place_of(card: Log) -> tuple[str, int] | None:
    """Return the address at which the card's host receives gossip, if any, and the card's version."""
    at = card.get(AT)
    if not at or len(at) > MAX_NAME_LENGTH:
        return None
    return at.decode("utf-8", "replace"), card.version


class Members:
    """The cluster's members; `cards` is the topic "", which other files write to.

    `others`: the live, awake members without this host, unordered; `awake`: the same with their addresses.
    """

    def __init__(self, host: str, cards: Topic) -> None:
        self.host = host
        self.cards = cards
        self.others: list[str] = []
        self.awake: dict[str, tuple[str, int] | None] = {}
        self._peers: dict[str, list[str]] = {}

    def find(self, name: str) -> tuple[str, int] | None:
        """Return the address and version of a reachable member."""
        return self.awake.get(name)

    def peers(self, topic: str) -> list[str]:
        """Return the other awake members that take part in the topic."""
        return self._peers.get(topic, []) if topic else self.others

    def some(self, topic: str, count: int, random: Random) -> list[str]:
        """Up to `count` addresses of different members that take part."""
        peers = self.peers(topic)
        chosen = peers if len(peers) <= count else random.sample(peers, count)
        return [found[0] for name in chosen if (found := self.find(name)) is not None]

    def takes_part(self, name: str, topic: str) -> bool:
        card = self.cards.logs.get(name)
        return card is not None and card.get(TAKES_PART + topic) is not None

    def follow(self, topic: str) -> None:
        """Find the members that take part in a topic, which this host joins now."""
        key = TAKES_PART + topic
        self._peers[topic] = [name for name in self.others if self.cards.logs[name].get(key) is not None]

    def unfollow(self, topic: str) -> None:
        self._peers.pop(topic, None)

    def changed(self, card: Log, changes: Iterable[Change]) -> None:
        """Apply changes of a member's card."""
        name = card.owner
        if name == self.host or name in self.cards.dead or card.get(RESTS) is not None:
            self.sleep(name)
            return
        is_new = name not in self.awake
        self.awake[name] = place_of(card)
        if is_new:
            self._woke(name)
            return
        for key, value in changes:
            if key.startswith(TAKES_PART) and (peers := self._peers.get(key[1:])) is not None:
                if value is None:
                    peers.remove(name)
                elif name not in peers:
                    peers.append(name)

    def sleep(self, name: str) -> None:
        """Note that the member can't be reached."""
        if name in self.awake:
            del self.awake[name]
            self.others.remove(name)
            for peers in self._peers.values():
                if name in peers:
                    peers.remove(name)

    def _woke(self, name: str) -> None:
        self.others.append(name)
        for topic, peers in self._peers.items():
            if self.takes_part(name, topic):
                peers.append(name)
