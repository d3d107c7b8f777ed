"""All logs that a host has, its own and those of other hosts, and the live members. Changes become events.

Rule 1: only this file writes a host's own logs. After a restart the host recovers them from other hosts while
it joins a topic. If another host has a newer version from before the restart later, this host gives its own
log a higher version, which replaces the other one whole.
Rule 2: the logs of a dead host stay, for its return, until `forget_old`.
Rule 3: a host's log on a topic that it has left is void. So a host may leave without a last message: its
records become void even on hosts that it can't reach at that moment.
Rule 4: logs without their owner's signature are refused (`authors.py`).
"""

from collections.abc import Iterable
from enum import Enum, auto

import msgspec

from plait.reach.gossip.authors import SIGNS, Authors
from plait.reach.gossip.log import LIVES, Change, Log, begun, nothing
from plait.reach.gossip.members import RESTS, TAKES_PART, WHOLE, Members, is_current, is_whole, topics_of
from plait.reach.gossip.topic import MAX_OWNERS, Death, Topic
from plait.wire.gossip.messages import MAX_DEAD_S, Accusation, Delta

CLUSTER = ""
_FADING_S = 600.0
"""How long a dead host's logs stay after this host stops sending them: until all hosts have stopped."""


class Changed(msgspec.Struct, frozen=True, gc=False):
    """`owner` has written this value; None: removed."""

    topic: str
    owner: str
    key: str
    value: bytes | None


class Up(msgspec.Struct, frozen=True, gc=False):
    """The host is alive: its records count (again)."""

    host: str


class Down(msgspec.Struct, frozen=True, gc=False):
    """The host is dead: its records don't count until it returns."""

    host: str


class Complete(msgspec.Struct, frozen=True, gc=False):
    """This host has all logs of the topic."""

    topic: str


class Whole(msgspec.Struct, frozen=True, gc=False):
    """A log of the host has become whole (`members.is_whole`), maybe without a change of its records."""

    host: str


class Closed(msgspec.Struct, frozen=True, gc=False):
    """The topic was left: nothing of it is known any more."""

    topic: str


class Contradicted(msgspec.Struct, frozen=True, gc=False):
    """`source` had a newer log of this host than the host itself, which replaces it."""

    topic: str
    source: str


class Unsigned(msgspec.Struct, frozen=True, gc=False):
    """`source` sent a log without its owner's signature; it was refused."""

    topic: str
    owner: str
    source: str


Event = Changed | Up | Down | Complete | Whole | Closed | Contradicted | Unsigned


class Outcome(Enum):
    """The result of applying a delta."""

    APPLIED = auto()
    OLD = auto()
    GAP = auto()
    """An earlier change is missing."""
    OVERRIDDEN = auto()
    """The delta was about this host, which has written a higher version."""
    UNSIGNED = auto()
    """The delta lacks its owner's signature."""
    UNKNOWN_OWNER = auto()
    """The owner's public key is not known yet: its card has it."""


class Knowledge:
    """`now_ms`: milliseconds since 1970, the first version of this life's logs. The clock may be wrong: once
    other hosts answer, their copies of this host's logs correct it. `life`: any number, another one for each
    life (see `log.py`).
    """

    def __init__(self, host: str, now_ms: int, life: int, authors: Authors) -> None:
        self.host = host
        self.topics: dict[str, Topic] = {CLUSTER: Topic(CLUSTER)}
        self.cards = self.topics[CLUSTER]
        self.members = Members(host, self.cards)
        self.authors = authors
        self.events: list[Event] = [Up(host)]
        self.ahead: dict[str, dict[str, None]] = {}
        """By owner, topics on which other hosts have a newer log than the owner itself, which needs it."""
        self._clock = now_ms * LIVES
        self._life = life % LIVES
        self._recovered: set[str] = set()
        """Topics on which this host has recovered its records of an earlier life. If another host has a newer
        copy of them later, that copy is wrong.
        """
        self.up: set[str] = set()
        """The live hosts except this one, as reported by events."""

    # -- this host's logs

    def write(self, name: str, changes: Iterable[Change]) -> int | None:
        """Write changes to this host's log. Return the version before, or None if nothing changed."""
        topic = self.topics[name]
        before = topic.get(self.host)
        changed = [(key, value) for key, value in changes if before.get(key) != value]
        if not changed:
            return None
        log = self._next(name, before, changed)
        topic.put(log)
        self._record_events(name, log, changed)
        return before.version

    def renew_card(self, above: int = 0) -> int:
        """Write this host's card at a version above `above`, as a sign of life. Return the version before."""
        card = self.cards.get(self.host)
        self._clock = max(self._clock, above)
        self.cards.put(self._next(CLUSTER, card, ()))
        return card.version

    def renew(self, name: str) -> int:
        """Write this host's log at a new version, even an empty one. Return the version before."""
        before = self.topics[name].get(self.host)
        self.topics[name].put(self._next(name, before, ()))
        self.events.append(Whole(self.host))
        return before.version

    @property
    def version(self) -> int:
        """The version of this host's last write."""
        return self._clock

    def is_whole(self, name: str, owner: str) -> bool:
        """Whether this host has all of an owner's records on a topic, by the owner's word."""
        card, log = self.cards.logs.get(owner), self.topics[name].logs.get(owner)
        return card is not None and is_whole(card, name, 0 if log is None else log.version)

    def remember(self, version: int) -> int | None:
        """Record a version that this host wrote in an earlier life.

        Return the card's previous version, if the card had to be written again.
        """
        return None if version <= self.cards.get(self.host).version else self.renew_card(version)

    def complete(self, name: str) -> None:
        """Mark the topic as joined: from now on this host's own log there overrides other hosts' copies."""
        self._recovered.add(name)
        self.events.append(Complete(name))

    # -- logs from other hosts

    def take(self, delta: Delta) -> Outcome:
        """Apply a delta, and return the result."""
        topic = self.topics[delta.topic]
        mine = topic.get(delta.owner)
        if delta.version <= mine.version:
            return Outcome.OLD
        if delta.owner == self.host and delta.topic in self._recovered:
            self._override(topic, delta.version)
            return Outcome.OVERRIDDEN
        if topic is not self.cards and not is_current(
            self.cards.get(delta.owner), delta.topic, delta.version
        ):
            return Outcome.OLD
        if delta.base and (delta.base > mine.version or not mine.is_of_life(delta.version)):
            return Outcome.GAP
        if not mine.version and len(topic.logs) >= MAX_OWNERS:
            return Outcome.OLD
        log, changes = mine.take(delta)
        if (refused := self._signature_problem(topic, log)) is not None:
            return refused
        if delta.owner == self.host:
            self._clock = max(self._clock, log.version)
        elif topic is self.cards and log.owner in topic.dead and log.version > topic.dead[log.owner].version:
            for each in self.topics.values():
                each.revive(log.owner)
        was_whole = self.is_whole(delta.topic, log.owner)
        topic.put(log)
        self._record_events(delta.topic, log, changes)
        if not was_whole and self.is_whole(delta.topic, log.owner):
            self.events.append(Whole(log.owner))
        return Outcome.APPLIED

    def _signature_problem(self, topic: Topic, log: Log) -> Outcome | None:
        """Return why the log's signature is not accepted; None: it is valid."""
        card_key = log.get(SIGNS) if topic is self.cards else None
        key = self.authors.key_of(log.owner, self.cards.get(log.owner)) or card_key
        if key is None:
            return Outcome.UNKNOWN_OWNER
        if (topic is self.cards and card_key != key) or not self.authors.is_signed(topic.name, log, key):
            if log.owner == self.host:
                # The signing key may be lost with this host's disk: still write above the log's version.
                self._clock = max(self._clock, log.version)
            return Outcome.UNSIGNED
        return None

    def bury(self, accusation: Accusation, now: float) -> bool:
        """Mark the accused host as dead. Return False if it is already, or has refuted the accusation."""
        target, version = accusation.target, accusation.version
        card, death = self.cards.get(target), self.cards.dead.get(target)
        if (
            target == self.host
            or card.version > version
            or (death is not None and death.version >= version)
            or len(self.cards.dead) >= MAX_OWNERS
        ):
            return False
        self.cards.bury(target, Death(version, now - accusation.dead_for_s))
        self.members.sleep(target)
        self._down(target)
        return True

    def accusation(self, host: str, now: float) -> Accusation:
        """Return the message that declares a host dead."""
        death = self.cards.dead[host]
        dead_for_s = min(MAX_DEAD_S, max(0, int(now - death.at)))
        return Accusation(host, death.version, True, self.host, dead_for_s)

    def forget_old(self, now: float, after_s: float) -> None:
        """Drop the logs of hosts that have been dead for `after_s`.

        First stop sending their logs, then drop them: so no host learns of them again from one that is a
        little behind.
        """
        for host, death in list(self.cards.dead.items()):
            if now >= death.at + after_s + _FADING_S:
                self._forget(host)
            elif now >= death.at + after_s and host not in self.cards.faded:
                for topic in self.topics.values():
                    topic.fade(host)

    def _forget(self, host: str) -> None:
        for topic in self.topics.values():
            self.events += [Changed(topic.name, host, key, None) for key, _ in topic.get(host).records()]
            topic.drop(host)
        self.ahead.pop(host, None)

    # -- a clock that was far ahead

    def forget_future(self, last: int) -> list[str]:
        """Forget the other hosts with a version after `last`, and return them: they will begin lower."""
        hosts = {host for host, death in self.cards.dead.items() if death.version > last}
        for topic in self.topics.values():
            hosts.update(owner for owner, log in topic.logs.items() if log.version > last)
        for host in (others := sorted(hosts - {self.host})):
            self.members.sleep(host)
            self._forget(host)
            self._down(host)
        return others

    def rewrite_future(self, last: int, now_ms: int) -> list[str]:
        """Write this host's logs with a version after `last` again, in a new life. Return their topics."""
        if self._clock <= last:
            return []
        own = {name: topic.get(self.host) for name, topic in self.topics.items()}
        self._clock = max(now_ms * LIVES, *(log.version for log in own.values() if log.version <= last), 0)
        self._life = (self._life + 1) % LIVES
        future = [name for name, log in own.items() if log.version > last]
        for name in future:
            records = dict(own[name].records())
            for key, value in records.items() if name == CLUSTER else ():
                if (key == WHOLE or key.startswith(TAKES_PART)) and int(value) > last:
                    records[key] = b"%d" % (now_ms * LIVES)
            self.topics[name].put(self._next(name, nothing(self.host), records.items()))
        return future

    # -- topics

    def participation(self) -> list[Change]:
        """Return the changes by which this host's card lists the topics that it takes part in."""
        card = self.cards.get(self.host)
        stale = topics_of(card)
        gone: list[Change] = [(TAKES_PART + topic, None) for topic in stale if topic not in self.topics]
        fresh = [topic for topic in self.topics if topic != CLUSTER and topic not in stale]
        return [*gone, *((TAKES_PART + topic, b"%d" % self._clock) for topic in fresh)]

    def follow(self, name: str) -> None:
        self.topics[name] = Topic(name)
        self.members.follow(name)

    def unfollow(self, name: str) -> None:
        """Forget a topic and its logs."""
        self.events.append(Closed(name))
        del self.topics[name]
        self._recovered.discard(name)
        self.members.unfollow(name)

    def _next(self, topic: str, log: Log, changes: Iterable[Change]) -> Log:
        """This host's log with `changes`, at its next version."""
        self._clock = (self._clock // LIVES + 1) * LIVES + self._life
        written = log.written(changes, self._clock)
        if not log.is_of_life(self._clock):
            # The last writes of an earlier life may be missing here: send this log as a whole.
            written = begun(self.host, self._clock, written.records())
        return self.authors.signed(topic, written)

    def _override(self, topic: Topic, version: int) -> None:
        """Write a version above another host's copy of this host's log, from an earlier life or forged."""
        self._clock = max(self._clock, version)
        topic.put(self._next(topic.name, nothing(self.host), topic.get(self.host).records()))

    def _record_events(self, topic: str, log: Log, changes: list[Change]) -> None:
        owner = log.owner
        if topic == CLUSTER:
            self.members.changed(log, changes)
            if owner in self.ahead or any(key.startswith(TAKES_PART) for key, _ in changes):
                self._drop_void(log)
        elif owner != self.host and self.cards.get(owner).get(TAKES_PART + topic) is None:
            self.ahead.setdefault(owner, {})[topic] = None
        self.events += [Changed(topic, owner, key, value) for key, value in changes]
        if topic == CLUSTER and owner != self.host and owner not in self.cards.dead and owner not in self.up:
            self.up.add(owner)
            self.events.append(Up(owner))

    def _drop_void(self, card: Log) -> None:
        self.ahead.pop(card.owner, None)
        for name, topic in self.topics.items():
            log = topic.logs.get(card.owner)
            if log is None or topic is self.cards:
                continue
            if not is_current(card, name, log.version):
                topic.drop(card.owner)
                self.events += [Changed(name, card.owner, key, None) for key, _ in log.records()]
            elif card.get(TAKES_PART + name) is None:
                self.ahead.setdefault(card.owner, {})[name] = None

    def _down(self, host: str) -> None:
        if host in self.up:
            self.up.discard(host)
            self.events.append(Down(host))


def rests_s(card: Log) -> float | None:
    """For how many seconds its host need not answer; None: it is awake."""
    value = card.get(RESTS)
    try:
        return None if value is None else float(value)
    except ValueError:
        return 0.0
