"""Two hosts compare their logs, and send each other exactly the missing changes.

    Compare(sum) --same--> Told
                 --other--> Heads(all) or, of many owners, Parts(sums) --> Heads(of what differs)
    Heads --> newer here: Delta; missing here: Want --> Delta
    Ask --> all, and then Told

Rule 1: a topic is compared often while it changes, and ever more seldom while all hosts agree.
Rule 2: changes requested from one host are not requested from another one at once.
Rule 3: a topic is complete without an answer only after many questions, because a restarted agent then
withdraws the endpoints that it has not heard of. Time in which this host stalls and asks nothing is no wait.
"""

from collections.abc import Iterator
from random import Random

import msgspec

from plait.reach.gossip.knowledge import CLUSTER, Knowledge
from plait.reach.gossip.log import Log
from plait.reach.gossip.options import Timing
from plait.reach.gossip.outbox import Outbox
from plait.reach.gossip.topic import ALL_PARTS, PARTS, Topic, part_of
from plait.wire.gossip.messages import Ask, Compare, Delta, Heads, Parts, UpToDate, Want, encode

_FEW_OWNERS = 40
"""Up to this many owners, send all their versions at once."""
_ASKED_AT_ONCE = 2
_HEAD_BYTES = 13
"""The size of a log's head without the name of its owner."""


class _Pace(msgspec.Struct, gc=False):
    """When a topic is compared next, and how long after that again."""

    next_at: float
    pause_s: float


class _Joining(msgspec.Struct, gc=False):
    """A topic whose logs this host does not have yet."""

    next_ask: float
    patience_s: float
    waited_s: float = 0.0


class Exchange:
    """The conversations of one host; `seeds` are addresses of hosts that may be there."""

    def __init__(self, know: Knowledge, out: Outbox, random: Random, timing: Timing, now: float) -> None:
        self._know = know
        self._out = out
        self._random = random
        self._timing = timing
        self._paces: dict[str, _Pace] = {CLUSTER: _Pace(now, timing.compare_low_s)}
        self._joining: dict[str, _Joining] = {CLUSTER: _Joining(now, timing.alone_after_s)}
        self._asked: dict[tuple[str, str], float] = {}
        self._without_peers: set[str] = set()
        self.due = now
        """When `tick` has something to do."""
        self.seeds: tuple[str, ...] = ()

    def is_complete(self, topic: str) -> bool:
        """Whether this host has joined the topic, and has all its logs."""
        return topic in self._paces and topic not in self._joining

    # -- taking part

    def join(self, topic: str, now: float) -> None:
        """Take part in a topic, and request its logs."""
        if topic not in self._paces:
            self._paces[topic] = _Pace(now + self._timing.compare_low_s, self._timing.compare_low_s)
            self._joining[topic] = _Joining(now, self._timing.alone_after_s)
            self.due = now

    def leave(self, topic: str) -> None:
        """Stop exchanging a topic."""
        self._paces.pop(topic, None)
        self._without_peers.discard(topic)
        self._joining.pop(topic, None)

    def compare_soon(self, topic: str, now: float) -> None:
        """Compare soon, because the topic has changed: another host or this one may lack changes."""
        pace = self._paces.get(topic)
        if pace is not None and pace.pause_s > self._timing.compare_low_s:
            pace.pause_s = self._timing.compare_low_s
            pace.next_at = min(pace.next_at, now + self._random.random() * pace.pause_s)
            self.due = min(self.due, pace.next_at)

    def members_changed(self, now: float) -> None:
        """Compare the topics soon that had no other member."""
        topics, self._without_peers = self._without_peers, set()
        for topic in sorted(topics):
            self.compare_soon(topic, now)

    # -- time

    def tick(self, now: float) -> None:
        if now < self.due:
            return
        for topic, joining in list(self._joining.items()):
            if now >= joining.next_ask:
                self._ask(topic, joining, now)
        if CLUSTER not in self._joining:
            for topic, pace in self._paces.items():
                if now >= pace.next_at:
                    self._compare_with_one(topic, now)
        if len(self._asked) > 1000:
            self._asked = {key: until for key, until in self._asked.items() if until > now}
        dues = [pace.next_at for pace in self._paces.values()] if CLUSTER not in self._joining else []
        self.due = min(dues + [joining.next_ask for joining in self._joining.values()])

    def _ask(self, topic: str, joining: _Joining, now: float) -> None:
        """Ask members for the topic. If all members are new, none knows more, and our logs are complete."""
        if topic != CLUSTER and CLUSTER in self._joining:
            joining.next_ask = now + self._timing.ask_again_s
            return
        if topic == CLUSTER:
            asked = self._random.sample(self.seeds, min(len(self.seeds), _ASKED_AT_ONCE))
        else:
            asked = self._know.members.some(topic, _ASKED_AT_ONCE, self._random)
        if not asked or joining.waited_s >= joining.patience_s:
            self._complete(topic)
            return
        for address in asked:
            self._out.send(address, encode(Ask(topic)))
        joining.next_ask = now + self._timing.ask_again_s
        joining.waited_s += self._timing.ask_again_s

    def _complete(self, topic: str) -> None:
        if self._joining.pop(topic, None) is not None:
            self._know.complete(topic)

    def _compare_with_one(self, topic: str, now: float) -> None:
        """Compare with one member. One packet has the sums of all topics shared with it."""
        members = self._know.members
        peers = members.peers(topic)
        pace = self._paces[topic]
        if not peers:
            self._without_peers.add(topic)
            pace.pause_s = self._timing.compare_high_s
            pace.next_at = now + pace.pause_s
            return
        peer = peers[int(self._random.random() * len(peers))]
        found = members.find(peer)
        for other, pace in self._paces.items():
            is_due = other == topic or now >= pace.next_at - pace.pause_s / 2
            if is_due and (other in (CLUSTER, topic) or members.takes_part(peer, other)):
                pace.next_at = now + pace.pause_s * (0.75 + 0.5 * self._random.random())
                if found is not None:
                    self.compare_with(found[0], other)

    def compare_with(self, address: str, topic: str) -> None:
        self._out.send(address, encode(Compare(topic, self._know.topics[topic].sum)))

    # -- messages from other hosts

    def on_compare(self, message: Compare, address: str, now: float) -> None:
        topic = self._know.topics.get(message.topic)
        if topic is None or message.topic in self._joining:
            return
        if message.sum == topic.sum:
            self._out.send(address, encode(UpToDate(message.topic)))
            return
        self.compare_soon(message.topic, now)
        if len(topic.logs) <= _FEW_OWNERS:
            self._out.send(address, *self._heads(topic, ALL_PARTS))
        else:
            self._out.send(address, encode(Parts(message.topic, tuple(topic.sums))))

    def on_parts(self, message: Parts, address: str) -> None:
        topic = self._know.topics.get(message.topic)
        if topic is not None and len(message.sums) == PARTS:
            self._out.send(address, *self._heads(topic, topic.differing(message.sums)))

    def on_heads(self, message: Heads, address: str, now: float) -> None:
        topic = self._know.topics.get(message.topic)
        if topic is None:
            return
        lacking = []
        for owner, version, is_dead in message.versions:
            mine = topic.get(owner)
            if version > mine.version or (is_dead and owner not in topic.dead):
                lacking.append(mine)
            elif version < mine.version or (owner in topic.dead and not is_dead):
                self._out.send(address, *self.of(topic, mine, version, now))
        if message.parts:
            named = {owner for owner, *_ in message.versions}
            for log in list(topic.owners(message.parts)):
                if log.owner not in named:
                    self._out.send(address, *self.of(topic, log, 0, now))
        self.want(message.topic, lacking, address, now)

    def want(self, topic: str, lacking: list[Log], address: str, now: float) -> None:
        """Request the changes after these logs' versions."""
        versions = tuple((log.owner, log.version) for log in lacking if self.may_ask(topic, log.owner, now))
        if versions:
            self._out.send(address, encode(Want(topic, versions)))

    def may_ask(self, topic: str, owner: str, now: float) -> bool:
        """Whether a log was not requested a moment ago; if so, note the new request."""
        if self._asked.get((topic, owner), 0.0) > now:
            return False
        self._asked[topic, owner] = now + self._timing.ask_again_s
        return True

    def on_want(self, message: Want, address: str, now: float) -> None:
        topic = self._know.topics.get(message.topic)
        if topic is None:
            return
        for owner, version in message.versions:
            self._out.send(address, *self.of(topic, topic.get(owner), version, now))

    def on_ask(self, message: Ask, address: str, now: float) -> None:
        """Send a newcomer the whole topic. Mark it complete only if this host has finished joining."""
        topic = self._know.topics.get(message.topic)
        if topic is None:
            return
        joining = self._joining.get(message.topic)
        messages = [encoded for log in topic.owners(ALL_PARTS) for encoded in self.of(topic, log, 0, now)]
        if joining is None:
            messages.append(encode(UpToDate(message.topic)))
        self._out.send_whole(address, messages)
        if joining is not None:
            # The other host is new as well, so there may be no host with more logs.
            joining.patience_s = self._timing.join_patience_s

    def on_up_to_date(self, message: UpToDate, now: float) -> None:
        """Note that the other host has no changes that this one lacks."""
        pace = self._paces.get(message.topic)
        if pace is None:
            return
        if message.topic in self._joining:
            self._complete(message.topic)
        else:
            pace.pause_s = min(2 * pace.pause_s, self._timing.compare_high_s)

    def of(self, topic: Topic, log: Log, version: int, now: float) -> Iterator[bytes]:
        """Yield the changes since `version`; for a dead owner, first the accusation that declares it dead."""
        if log.owner in topic.dead:
            yield encode(self._know.accusation(log.owner, now))
        if log.version > version:
            yield encode(log.since(topic.name, version))

    def _heads(self, topic: Topic, parts: int) -> Iterator[bytes]:
        """Yield the heads in messages that fit into datagrams, each complete for its parts."""
        by_part: dict[int, list[tuple[str, int, bool]]] = {
            part: [] for part in range(PARTS) if parts >> part & 1
        }
        for log in topic.owners(parts):
            by_part[part_of(log.owner)].append(_head(log, log.owner in topic.dead))
        covered, size = 0, 0
        versions: list[tuple[str, int, bool]] = []
        for part, found in by_part.items():
            adds = sum(len(owner) + _HEAD_BYTES for owner, *_ in found)
            if versions and size + adds > self._out.room_bytes - 40 - len(topic.name):
                yield encode(Heads(topic.name, covered, tuple(versions)))
                covered, versions, size = 0, [], 0
            covered |= 1 << part
            versions += found
            size += adds
        if covered:
            yield encode(Heads(topic.name, covered, tuple(versions)))


def hint(topic: str, log: Log) -> bytes:
    """Return a message that only names a log's version, for changes too large to send to every member."""
    return encode(Heads(topic, 0, (_head(log, False),)))


def _head(log: Log, is_dead: bool) -> tuple[str, int, bool]:
    return log.owner, log.version, is_dead


def is_small(delta: Delta, room_bytes: int) -> bool:
    """Whether it can fit into a datagram, without encoding it."""
    return sum(len(key) + len(value or b"") for key, value in delta.records) <= room_bytes
