"""One host that gossips, as a state machine: bytes and time in; packets and events out.

Rule 1: time enters as `now` (monotonic seconds), randomness as `random`; there is no socket here.
Rule 2: after every `receive` and `tick` the shell sends what `take_output` gives, and calls `tick` again when
`next_deadline` is reached.
Rule 3: a change is sent at once to a few members, which send it to a few others; hosts missed are found by
comparing.
Rule 4: the wall clock enters by `set_clock`. When it is set right, versions from the far future end.
"""

from collections.abc import Iterable
from math import ceil
from random import Random

from plait.reach.gossip.authors import SIGNS, Authors
from plait.reach.gossip.detector import Detector
from plait.reach.gossip.exchange import Exchange, hint, is_small
from plait.reach.gossip.knowledge import (
    CLUSTER,
    Contradicted,
    Event,
    Knowledge,
    Outcome,
    Unsigned,
    rests_s,
)
from plait.reach.gossip.log import LIVES, Change, nothing
from plait.reach.gossip.members import AT, RESTS, TAKES_PART, WHOLE, topics_of
from plait.reach.gossip.options import Timing
from plait.reach.gossip.outbox import MOST_DATAGRAMS, Outbox, Outgoing, Rumours
from plait.reach.gossip.unreachable import UnreachableHosts
from plait.wire.errors import MalformedMessage
from plait.wire.gossip.messages import (
    Accusation,
    Ack,
    AnyMessage,
    Ask,
    Compare,
    Delta,
    Heads,
    Nack,
    Parts,
    Ping,
    PingFor,
    UpToDate,
    Want,
    decode,
    encode,
)

_INFORMED_AT_PARTING = 10
_CLOCK_STEP_MS = 1000
"""A smaller change of the wall clock is drift."""
_MOST_AHEAD_MS = 20 * 365 * 86_400_000
"""How far ahead of this host's clock a version may be.

A host overrides a forged log with a higher version, which must stay in the range that other hosts accept.
"""


class Node:
    """`address`: at which other hosts reach this one. `now_ms`: see `Knowledge`. `seeds`: addresses of
    possible members. `authors`: the keys by which hosts sign, this one included. `probes_from`: see
    `Detector`.
    """

    def __init__(
        self,
        host: str,
        address: str,
        *,
        authors: Authors,
        now_ms: int,
        random: Random,
        now: float,
        seeds: Iterable[str] = (),
        timing: Timing | None = None,
        probes_from: float | None = None,
    ) -> None:
        self.host = host
        self.timing = timing or Timing()
        self.know = Knowledge(host, now_ms, random.getrandbits(20), authors)
        self._epoch_ms = now_ms - int(now * 1000)
        self._card: dict[str, bytes | None] = {AT: address.encode(), SIGNS: authors.own_key, RESTS: None}
        self._address = address
        self._random = random
        self._out = Outbox(host)
        self._rumours = Rumours(self.timing, now)
        self._exchange = Exchange(self.know, self._out, random, self.timing, now)
        members = self.know.members
        self._detector = Detector(
            host, members.others, members.find, self._out, random, self.timing, probes_from=probes_from
        )
        self._lost = UnreachableHosts(self.know, self._exchange, self._out, random, self.timing, now)
        self._inherited: set[str] = set()
        self._is_in = False
        self._has_parted = False
        self.set_seeds(seeds)

    @property
    def pending_changes(self) -> int:
        """The number of changes still to be sent to other hosts."""
        return len(self._rumours)

    # -- this host's records and topics

    def set_seeds(self, seeds: Iterable[str]) -> None:
        """Replace the addresses at which other members may answer."""
        self._exchange.seeds = tuple(sorted({*seeds} - {self._address}))
        self._lost.set_seeds(self._exchange.seeds)

    def describe(self, records: Iterable[Change], now: float) -> None:
        """Write records to this host's card, which all members receive."""
        self._card.update(records)
        if self._is_in:
            self._write(CLUSTER, records, now)

    def take_part(self, topics: frozenset[str], now: float) -> None:
        """Take part in exactly these topics: receive their logs, and allow writes to them."""
        following = {topic for topic in self.know.topics if topic != CLUSTER}
        # First receive this host's records of an earlier life.
        kept = {topic for topic in self._inherited if not self._exchange.is_complete(topic)}
        self._inherited = kept - topics
        for topic in sorted(following - topics - kept):
            self._exchange.leave(topic)
            self._rumours.drop(topic)
            self.know.unfollow(topic)
        for topic in sorted(topics - following):
            self.know.follow(topic)
            self._exchange.join(topic, now)
        if self._is_in:
            self._write(CLUSTER, self.know.participation(), now)

    def is_complete(self, topic: str) -> bool:
        """Whether this host has all logs of the topic, and may write its own."""
        return self._exchange.is_complete(topic)

    def write(self, topic: str, changes: Iterable[Change], now: float) -> None:
        """Write keys and values on a topic that is complete; None removes a key."""
        assert self.is_complete(topic), f"{topic!r} is not complete: wait for the event"
        self._write(topic, changes, now)

    def declare_whole(self, now: float) -> None:
        """Declare that this host's logs have all its records; call it again when a topic becomes complete.

        Each topic gets a later log, even an empty one, so that other hosts can tell when they have it.
        """
        if WHOLE not in self._card:
            self.describe([(WHOLE, b"%d" % self.know.version)], now)
        after = int(self._card[WHOLE] or 0)
        for name, topic in self.know.topics.items():
            if name != CLUSTER and self.is_complete(name) and topic.get(self.host).version <= after:
                self._spread(name, self.host, self.know.renew(name), now)

    def part(self, now: float, *, rests_s: float) -> None:
        """Announce that this host's agent ends. Its traffic goes on for `rests_s`; 0: the host ends, too."""
        if not self._is_in:
            return
        self._has_parted = True
        self.know.write(CLUSTER, [(RESTS, b"%d" % ceil(rests_s))])
        card = self.know.cards.get(self.host)
        encoded = encode(card.since(CLUSTER, card.version - 1))
        for address in self.know.members.some(CLUSTER, _INFORMED_AT_PARTING, self._random):
            self._out.send(address, encoded)

    # -- in

    def set_clock(self, now_ms: int, now: float) -> None:
        """Note the wall clock, in milliseconds since 1970."""
        before_ms, self._epoch_ms = self._epoch_ms, now_ms - int(now * 1000)
        if self._epoch_ms > before_ms - _CLOCK_STEP_MS:
            return
        last = (now_ms + _MOST_AHEAD_MS + 1) * LIVES - 1
        for host in self.know.forget_future(last):
            self._detector.forget(host)
            self._lost.is_back(host)
            self._lost.set_seeds(self._exchange.seeds)
        if WHOLE in self._card and int(self._card[WHOLE] or 0) > last:
            self._card[WHOLE] = b"%d" % (now_ms * LIVES)
        for topic in self.know.rewrite_future(last, now_ms):
            self._spread(topic, self.host, 0, now)

    def receive(self, data: bytes, address: str, now: float) -> None:
        """Process a decrypted packet; answers go to `address`.

        Raises MalformedMessage, and keeps the valid parts before the malformed one.
        """
        packet = decode(data)
        for message in packet.messages:
            self._handle(message, address, now)
        if packet.sender in self.know.cards.dead and self._is_in:
            # The sender is alive: send it the accusation, so that it refutes it.
            if self._exchange.may_ask(CLUSTER, packet.sender, now):
                self._out.send(address, encode(self.know.accusation(packet.sender, now)))
        elif packet.sender not in self.know.cards.logs and self._is_in:
            self._exchange.want(CLUSTER, [nothing(packet.sender)], address, now)

    def tick(self, now: float) -> None:
        """Do what is due."""
        if not self._is_in and self._exchange.is_complete(CLUSTER):
            self._enter(now)
        if self._is_in:
            for accusation in self._detector.tick(now):
                if not accusation.is_dead or self._bury(accusation, now):
                    self._spread_accusation(accusation, now)
            if now >= self._lost.due:
                for accusation in self._lost.tick(now):
                    self._accused(accusation, now)
        self._exchange.tick(now)
        if self._rumours and now >= self._rumours.due:
            self._send_changes(now)

    def next_deadline(self) -> float:
        """When `tick` has something to do."""
        due = self._exchange.due
        if self._is_in:
            due = min(due, self._detector.due, self._lost.due if self._lost.has_any else due)
        elif self._exchange.is_complete(CLUSTER):
            return 0.0
        return min(due, self._rumours.due) if self._rumours else due

    # -- out

    def take_output(self) -> list[Outgoing]:
        """Return the packets to send now."""
        return self._out.take()

    def take_knocks(self) -> list[tuple[str, str]]:
        """Return members and their addresses. Connect there by TCP, and call `host_lives` on any answer."""
        knocks, self._detector.knocks = self._detector.knocks, []
        return knocks

    def host_lives(self, host: str, now: float) -> None:
        """Note that the host's kernel answers, even if its agent does not."""
        self._detector.host_lives(host, now)

    def take_events(self) -> list[Event]:
        """Return the events since the last call."""
        events, self.know.events = self.know.events, []
        return events

    # -- sending changes

    def _write(self, topic: str, changes: Iterable[Change], now: float) -> None:
        base = self.know.write(topic, changes)
        if base is not None:
            self._spread(topic, self.host, base, now)

    def _spread(self, topic: str, owner: str, base: int, now: float) -> None:
        self._rumours.log(topic, owner, base, now, is_own=owner == self.host)
        self._exchange.compare_soon(topic, now)

    def _send_changes(self, now: float) -> None:
        """Send one round: each topic's changes to a few of its members."""
        members, fanout = self.know.members, self.timing.fanout
        self._rumours.begin_round(now)
        addresses = members.some(CLUSTER, fanout, self._random)
        for accusation in self._rumours.accusations():
            encoded = encode(accusation)
            for address in addresses:
                self._out.send(address, encoded)
        receivers = {CLUSTER: addresses}
        room_bytes = MOST_DATAGRAMS * self._out.room_bytes
        for (topic, owner), base in self._rumours.logs():
            log = self.know.topics[topic].get(owner) if topic in self.know.topics else None
            if log is not None and log.version:
                if topic not in receivers:
                    receivers[topic] = members.some(topic, fanout, self._random)
                delta = log.since(topic, base)
                encoded = encode(delta) if is_small(delta, self._out.room_bytes) else hint(topic, log)
                if len(encoded) > self._out.room_bytes:
                    encoded = hint(topic, log)
                room_bytes -= len(encoded)
                for address in receivers[topic]:
                    self._out.send(address, encoded)
            self._rumours.sent((topic, owner))
            if room_bytes <= 0:
                # The rest is first in the next round.
                break

    # -- members

    def _enter(self, now: float) -> None:
        """Write this host's card: all cards of the cluster are known, as far as they can be."""
        self._is_in = True
        card = self.know.cards.get(self.host)
        # Other hosts have this host's records of an earlier life: receive them first. Then `take_part`
        # decides which of their topics this host leaves.
        for topic in topics_of(card):
            if topic not in self.know.topics:
                self._inherited.add(topic)
                self.know.follow(topic)
                self._exchange.join(topic, now)
        stale = dict.fromkeys(key for key, _ in card.records() if not key.startswith(TAKES_PART))
        base = self.know.write(CLUSTER, [*{**stale, **self._card}.items(), *self.know.participation()])
        if base is None:
            base = self.know.renew_card()
        self._spread(CLUSTER, self.host, base, now)

    def _accused(self, accusation: Accusation, now: float) -> None:
        found = self.know.members.find(accusation.target)
        can_be_asked = self._is_in and found is not None and found[1] <= accusation.version
        if not accusation.is_dead:
            is_new = can_be_asked and self._detector.suspect(accusation, now)
        elif can_be_asked:
            is_new = self._detector.reported_dead(accusation, now)
        else:
            is_new = self._bury(accusation, now)
        if is_new:
            self._spread_accusation(accusation, now)

    def _bury(self, accusation: Accusation, now: float) -> bool:
        """Mark the accused host as dead. Return False if nothing changed."""
        if not self.know.bury(accusation, now):
            return False
        self._detector.forget(accusation.target)
        return True

    def _spread_accusation(self, accusation: Accusation, now: float) -> None:
        self._rumours.accusation(accusation, now)
        self._exchange.compare_soon(CLUSTER, now)

    # -- messages

    def _handle(self, message: AnyMessage, address: str, now: float) -> None:
        match message:
            case Ping():
                self._on_ping(message, address)
            case Ack():
                self._detector.answered(message.number)
            case Nack():
                self._detector.denied(message.number)
            case PingFor():
                self._detector.pinged_for(message, address, now)
            case Accusation():
                self._on_accusation(message, address, now)
            case Delta():
                self._on_delta(message, address, now)
            case Compare():
                self._exchange.on_compare(message, address, now)
            case Parts():
                self._exchange.on_parts(message, address)
            case Heads():
                self._on_heads(message, address, now)
            case Want():
                self._exchange.on_want(message, address, now)
            case Ask():
                self._exchange.on_ask(message, address, now)
            case UpToDate():
                self._exchange.on_up_to_date(message, now)

    def _check(self, version: int, now: float) -> None:
        ahead_ms = version // LIVES - self._epoch_ms - int(now * 1000)
        if ahead_ms > _MOST_AHEAD_MS:
            raise MalformedMessage("version", 0, f"{version} is of {ahead_ms // 86_400_000} days from now")

    def _on_ping(self, message: Ping, address: str) -> None:
        if message.target == self.host and not self._has_parted:
            self._out.send(address, encode(Ack(message.number)))

    def _on_accusation(self, message: Accusation, address: str, now: float) -> None:
        self._check(message.version, now)
        if message.target != self.host:
            if address.rpartition(":")[0] not in self.know.authors.confined_addresses:
                self._accused(message, now)
        elif self._is_in and not self._has_parted:
            if message.version >= self.know.cards.get(self.host).version:
                self._detector.accused()
                self._spread(CLUSTER, self.host, self.know.renew_card(message.version), now)
            # Send the refutation to the accuser first.
            self._out.send(address, encode(self.know.cards.get(self.host).since(CLUSTER, message.version)))

    def _on_delta(self, message: Delta, address: str, now: float) -> None:
        if message.topic not in self.know.topics:
            return
        self._check(message.version, now)
        mine = self.know.topics[message.topic].get(message.owner)
        was_there = self.know.members.find(message.owner) is not None
        match self.know.take(message):
            case Outcome.APPLIED:
                self._spread(message.topic, message.owner, mine.version, now)
                if message.topic == CLUSTER:
                    self._card_changed(message.owner, now)
                    if not was_there:
                        # Both sides may have changed much in the meantime.
                        for topic in self.know.topics:
                            self._exchange.compare_soon(topic, now)
            case Outcome.GAP:
                self._exchange.want(message.topic, [mine], address, now)
            case Outcome.UNKNOWN_OWNER:
                # The answer to the first question has what the second one's needs.
                self._exchange.want(CLUSTER, [nothing(message.owner)], address, now)
                self._exchange.want(message.topic, [mine], address, now)
            case Outcome.UNSIGNED:
                self.know.events.append(Unsigned(message.topic, message.owner, address))
            case Outcome.OVERRIDDEN:
                self.know.events.append(Contradicted(message.topic, address))
                self._spread(message.topic, self.host, 0, now)

    def _card_changed(self, host: str, now: float) -> None:
        self._lost.send_hints(host)
        if host == self.host:
            return
        self._exchange.members_changed(now)
        self._rumours.clear(host, self.know.cards.get(host).version)
        self._detector.forget(host)
        rest_s = rests_s(self.know.cards.get(host))
        if rest_s is None:
            self._lost.is_back(host)
        elif rest_s > 0:
            self._lost.rests(host, now + rest_s)
        else:
            self._bury(Accusation(host, self.know.cards.get(host).version, True, host), now)

    def _on_heads(self, message: Heads, address: str, now: float) -> None:
        if message.topic not in self.know.topics and self._is_in:
            for owner, version, *_ in message.versions:
                if owner != self.host:
                    continue
                self._check(version, now)
                if (base := self.know.remember(version)) is not None:
                    self._spread(CLUSTER, self.host, base, now)
        self._exchange.on_heads(message, address, now)
