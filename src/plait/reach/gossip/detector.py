"""Failure detection: SWIM with Lifeguard's additions. Decides for this host alone, and sends no verdicts.

    SWIM        Das, Gupta, Motivala, DSN 2002: one member at a time is pinged, also through others
    Lifeguard   arXiv:1707.00788: local health (IV-A), suspicion that shrinks (IV-B), the buddy system (IV-C)

Rule 1: only a host whose own pings got no answer may accuse a member, and only an accuser may declare it
dead. So a member whose defence does not reach every host in time stays alive. A host that receives the news
of a death pings the member before it accepts the news: the other side of a partition declares all members
here dead.
Rule 2: an accuser goes on pinging, and informs the accused (buddy): any answer ends the suspicion.
Rule 3: a host whose kernel answers (it refuses or accepts a TCP connection) is not dead: its agent restarts,
or is busy. The agent has `agent_s` to return. The shell makes these connections (`knocks`).
Rule 4: a slow host waits longer for answers. It counts itself as slow when its helpers don't answer, when
other hosts accuse it, and when its own clock shows that it slept.

Rule 1 is needed at scale: with plain SWIM and Lifeguard, 1,000 hosts at 5 % loss would wrongly confirm nearly
every suspicion somewhere.
"""

from collections.abc import Callable
from math import log
from random import Random

import msgspec

from plait.reach.gossip.options import Timing
from plait.reach.gossip.outbox import Outbox
from plait.wire.gossip.messages import Accusation, Ack, Nack, Ping, PingFor, encode

HELPERS = 3
CONFIRMATIONS = 3
"""How many other accusers make a suspicion as short as it gets."""
_ASKED_TO_CONFIRM = 6
"""How many of all members, on average, ping an accused one at once."""
_PINGS = 3
"""This many unanswered pings are enough to accuse a member, or to accept its death from another host."""
_IN_TURN = 10
_WORST = 8
_MOST_RELAYS = 1000


def suspicion_timeout_s(confirmations: int, expected: int, *, low_s: float, high_s: float) -> float:
    """Seconds before a suspect is declared dead.

    Falls from `high_s` (no confirmations) to `low_s` (all expected) as log(n+1)/log(k+1); `low_s` where none
    can be expected. Source: Lifeguard, section IV-B.
    """
    if expected < 1:
        return low_s
    share = log(min(confirmations, expected) + 1) / log(expected + 1)
    return high_s - (high_s - low_s) * share


class _Probe(msgspec.Struct, gc=False):
    """A member that is being pinged."""

    target: str
    number: int
    next_at: float
    pings: int = 1
    helpers: int = 0
    nacks: int = 0


class _Suspicion(msgspec.Struct, gc=False):
    """A member is accused; `number` is that of our own pings, if we are an accuser."""

    version: int
    began: float
    accusers: set[str]
    number: int | None = None
    asked_at: float = 0.0
    next_ping: float = 0.0
    next_knock: float = 0.0
    lived_at: float | None = None
    """When its host's kernel answered last."""
    death_report: Accusation | None = None
    """The accusation by which another host declares it dead."""

    def ask(self, number: int, now: float) -> None:
        """Begin to ping the member from this host."""
        self.number = number
        self.asked_at = self.next_ping = self.next_knock = now


class _Relay(msgspec.Struct, gc=False):
    """A ping on behalf of another host; `number` is that host's own."""

    address: str
    number: int
    until: float


class Detector:
    """`others`: the live members except this one; `find`: a member's address and version, None if unknown.

    Probes are sent at multiples of `probe_s` after `probes_from`, or else after a random time.
    """

    def __init__(
        self,
        host: str,
        others: list[str],
        find: Callable[[str], tuple[str, int] | None],
        out: Outbox,
        random: Random,
        timing: Timing,
        *,
        probes_from: float | None = None,
    ) -> None:
        self._host = host
        self._others = others
        self._find = find
        self._out = out
        self._random = random
        self._timing = timing
        self._numbers = random.getrandbits(32)
        self._order: list[str] = []
        self._next_probe = probes_from
        self._probe: _Probe | None = None
        self._suspicions: dict[str, _Suspicion] = {}
        self._relays: dict[int, _Relay] = {}
        self.due = 0.0
        """When `tick` has something to do."""
        self.knocks: list[tuple[str, str]] = []
        """The members, with their addresses, whose hosts have to be checked for life."""
        self.health = 0
        """0: healthy; up to 8: this host itself is slow or cut off, and waits that many times longer."""

    # -- messages from other hosts

    def pinged_for(self, ask: PingFor, address: str, now: float) -> None:
        """Ping `ask.target` for another host, which can't reach it."""
        if len(self._relays) < _MOST_RELAYS:
            number = self._number()
            self._relays[number] = _Relay(address, ask.number, now + self._timing.answer_s)
            self._out.send(ask.address, encode(Ping(number, ask.target)))
            self.due = min(self.due, now + self._timing.answer_s)

    def answered(self, number: int) -> None:
        """Process an Ack."""
        if self._probe is not None and self._probe.number == number:
            self._probe = None
            self.health = max(0, self.health - 1)
            self.due = self._next_due()
        elif (relay := self._relays.pop(number, None)) is not None:
            self._out.send(relay.address, encode(Ack(relay.number)))
        elif self._suspicions:
            for target, suspicion in self._suspicions.items():
                if suspicion.number == number:
                    del self._suspicions[target]
                    return

    def denied(self, number: int) -> None:
        """Process a Nack: the helper works, and so does this host."""
        if self._probe is not None and self._probe.number == number:
            self._probe.nacks += 1

    def suspect(self, accusation: Accusation, now: float) -> bool:
        """Process an accusation by another host. Return False if it is already known."""
        target, accuser = accusation.target, accusation.accuser
        suspicion = self._suspicions.get(target)
        if suspicion is None or suspicion.version < accusation.version:
            self._suspicions[target] = _Suspicion(accusation.version, now, {accuser})
            if self._random.random() * len(self._others) < _ASKED_TO_CONFIRM:
                self._order.append(target)
            return True
        if accuser in suspicion.accusers or len(suspicion.accusers) > CONFIRMATIONS:
            return False
        suspicion.accusers.add(accuser)
        self.due = min(self.due, max(now, self._ends_at(suspicion)))
        return True

    def reported_dead(self, accusation: Accusation, now: float) -> bool:
        """Another host declares a member dead: ping the member before accepting it.

        Return False if the declaration is already known.
        """
        suspicion = self._suspicions.get(accusation.target)
        if suspicion is None or suspicion.version < accusation.version:
            suspicion = _Suspicion(accusation.version, now, {accusation.accuser})
            self._suspicions[accusation.target] = suspicion
        if suspicion.death_report is not None:
            return False
        suspicion.death_report = accusation
        if suspicion.number is None:
            suspicion.ask(self._number(), now)
        self.due = min(self.due, now)
        return True

    def host_lives(self, target: str, now: float) -> None:
        """Note that the kernel of an accused member has answered."""
        if (suspicion := self._suspicions.get(target)) is not None:
            suspicion.lived_at = now

    def accused(self) -> None:
        """Count this host as slower: another host did not get its answers in time."""
        self.health = min(_WORST, self.health + 1)

    def forget(self, target: str) -> None:
        """End the suspicion of a member that has refuted it, or is dead."""
        self._suspicions.pop(target, None)
        if self._probe is not None and self._probe.target == target:
            self._probe = None

    # -- time

    def tick(self, now: float) -> list[Accusation]:
        """Return new accusations, and new declarations of death."""
        if now < self.due:
            return []
        if self._next_probe is None:
            self._next_probe = now + self._random.random() * self._timing.probe_s
        late_s = now - self.due if self.due else 0.0
        if late_s > self._timing.answer_s:
            self._forgive(late_s)
        accusations = self._check_suspicions(now) if self._suspicions else []
        if self._relays:
            self._check_relays(now)
        if self._probe is not None and now >= self._probe.next_at:
            accusations += self._continue_probe(self._probe, now)
        if now >= self._next_probe:
            # A probe that is not over (this host is patient) is not cut short.
            if self._probe is None:
                self._begin_probe(now)
            self._next_probe += ((now - self._next_probe) // self._timing.probe_s + 1) * self._timing.probe_s
        self.due = self._next_due()
        return accusations

    def _next_due(self) -> float:
        assert self._next_probe is not None
        due = self._next_probe
        if self._probe is not None:
            due = min(due, self._probe.next_at)
        for suspicion in self._suspicions.values():
            due = min(due, self._ends_at(suspicion), suspicion.next_ping or due)
        for relay in self._relays.values():
            due = min(due, relay.until)
        return due

    def _forgive(self, late_s: float) -> None:
        """Extend all deadlines: this host slept, and answers may lie unread."""
        self.accused()
        if self._probe is not None:
            self._probe.next_at += late_s
        for suspicion in self._suspicions.values():
            suspicion.began += late_s
            suspicion.asked_at += late_s
            if suspicion.lived_at is not None:
                suspicion.lived_at += late_s

    def _begin_probe(self, now: float) -> None:
        while True:
            if not self._order:
                # In a small cluster, ping every member once before any member twice.
                self._order = self._random.sample(self._others, min(len(self._others), _IN_TURN))
            if not self._order:
                return
            target = self._order.pop()
            # The order was drawn earlier: the member may be gone by now.
            if (found := self._find(target)) is not None:
                break
        self._probe = _Probe(target, self._number(), now + self._patience_s())
        self._out.send(found[0], encode(Ping(self._probe.number, target)))

    def _continue_probe(self, probe: _Probe, now: float) -> list[Accusation]:
        """Ping again, also through other members; accuse the member after the third unanswered ping."""
        found = self._find(probe.target)
        if found is None:
            self._probe = None
            return []
        address, version = found
        if probe.pings < _PINGS:
            if probe.pings == 1:
                for helper in self._random.sample(self._others, min(HELPERS, len(self._others))):
                    by = self._find(helper)
                    if by is not None and helper != probe.target:
                        probe.helpers += 1
                        self._out.send(by[0], encode(PingFor(probe.number, probe.target, address)))
            probe.pings += 1
            probe.next_at = now + self._patience_s()
            self._out.send(address, encode(Ping(probe.number, probe.target)))
            return []
        self._probe = None
        if probe.helpers and not probe.nacks:
            self.accused()
        return self._accuse(probe.target, version, now)

    def _accuse(self, target: str, version: int, now: float) -> list[Accusation]:
        suspicion = self._suspicions.get(target)
        if suspicion is None or suspicion.version < version:
            suspicion = self._suspicions[target] = _Suspicion(version, now, set())
        if suspicion.number is not None:
            return []
        suspicion.accusers.add(self._host)
        suspicion.ask(self._number(), now)
        return [Accusation(target, suspicion.version, False, self._host)]

    def _check_suspicions(self, now: float) -> list[Accusation]:
        dead = []
        for target, suspicion in list(self._suspicions.items()):
            found = self._find(target)
            if found is None:
                del self._suspicions[target]
            elif now >= self._ends_at(suspicion):
                del self._suspicions[target]
                if suspicion.number is not None:
                    own = Accusation(target, suspicion.version, True, self._host)
                    dead.append(suspicion.death_report or own)
            elif suspicion.number is not None and now >= suspicion.next_ping:
                suspicion.next_ping = now + self._patience_s()
                accusation = Accusation(target, suspicion.version, False, self._host)
                self._out.send(found[0], encode(Ping(suspicion.number, target)), encode(accusation))
                if now >= suspicion.next_knock:
                    suspicion.next_knock = now + self._timing.suspicion_low_s / 2
                    self.knocks.append((target, found[0]))
        return dead

    def _check_relays(self, now: float) -> None:
        for number, relay in list(self._relays.items()):
            if now >= relay.until:
                del self._relays[number]
                self._out.send(relay.address, encode(Nack(relay.number)))

    def _ends_at(self, suspicion: _Suspicion) -> float:
        """Return when an accuser declares the member dead. Other hosts drop the suspicion later."""
        if suspicion.death_report is not None:
            return suspicion.asked_at + _PINGS * self._patience_s()
        if suspicion.number is None:
            return suspicion.began + 2 * self._timing.suspicion_high_s
        expected = min(CONFIRMATIONS, len(self._others) - 1)
        timeout_s = suspicion_timeout_s(
            len(suspicion.accusers) - 1,
            expected,
            low_s=self._timing.suspicion_low_s,
            high_s=self._timing.suspicion_high_s,
        )
        # A host that accuses later than others still has to wait for the answer to its own knock.
        ends_at = max(suspicion.began + timeout_s, suspicion.asked_at + self._timing.suspicion_low_s)
        if suspicion.lived_at is None:
            return ends_at
        # As long as the kernel goes on answering.
        ends_at = max(ends_at, suspicion.lived_at + self._timing.suspicion_low_s)
        return min(ends_at, suspicion.began + self._timing.agent_s)

    def _patience_s(self) -> float:
        return self._timing.answer_s * (1 + self.health)

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers
