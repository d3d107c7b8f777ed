"""One observation on this host: its causes, its samples and its next report. Time is an argument."""

import secrets
from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from plait.agent.observe.connections import Connections
from plait.agent.observe.counters import Counters
from plait.agent.observe.packets import Endpoints, Tapped
from plait.agent.observe.probes import hop_of
from plait.apps.observing import MAX_COUNTED, Lane
from plait.apps.taps import DROPS, cause_of, number_of
from plait.model.entities import Network, Port
from plait.model.observation import Cause, Observation, Reason, Report, Sample, Stage, Verdict
from plait.model.policy import Action, Direction, Group, Rule
from plait.model.verdict import default_of
from plait.model.view.records import Observed
from plait.model.view.view import View

_GENERAL = (*map(Cause, Reason), *(Cause(Reason.NO_GROUP, each) for each in Direction))


class Watch:
    """`is_ready`: the switch has the observation's flows, and counting has begun."""

    def __init__(self, observation: Observation, view: View, endpoints: Endpoints) -> None:
        self.observation = observation
        self.counters = Counters()
        self.is_ready = False
        self.has_sent = False
        self.reported: Report | None = None
        self._view = view
        self._endpoints = endpoints
        self._run = secrets.token_hex(4)
        self._sequence = 0
        self._causes: dict[int, Cause] = {}
        self._counted = dict.fromkeys(DROPS)
        self._connections = Connections()
        self._samples: dict[Sample, tuple[float, int]] = {}
        self._sampled_at: dict[Cause, float] = {}

    def record(self) -> Observed | None:
        """Return the observation for the view; None while this host has nothing of its project.

        A cause keeps its counter to the end, so that the last drops of a removed rule are not lost.
        """
        of = self.observation
        things: tuple[Network | Port, ...] = (*self._view.all(Network), *self._view.all(Port))
        if not self._causes and all(each.project != of.project for each in things):
            return None
        decisions = dict(self._decisions())
        for cause, action in decisions.items():
            if action is Action.DENY and len(self._counted) < MAX_COUNTED:
                self._counted[cause] = None
        self._causes = {number_of(cause): cause for cause in (*_GENERAL, *self._counted, *decisions)}
        counts = of.probe is None and of.filter.verdict is not Verdict.ALLOW
        return Observed(replace(of, stage=Stage.WATCH), tuple(self._counted) if counts else ())

    def _decisions(self) -> Iterator[tuple[Cause, Action]]:
        groups = {each.id: each for each in self._view.all(Group) if each.project == self.observation.project}
        for group in groups.values():
            for direction in Direction:
                yield Cause(Reason.DEFAULT, direction, group.id), default_of(group, direction)
        yield from ((cause_of(rule), rule.action) for rule in self._view.all(Rule) if rule.group in groups)

    def receive(self, packet: Tapped, lane: int, now: float) -> None:
        """Keep the sample of a packet for the next report, if it is new. `now`: seconds since 1970."""
        of = self.observation
        unknown = Cause(Reason.OTHER if of.probe is None else Reason.OTHER_PROJECT)
        sample = self._endpoints.sample(packet, self._causes.get(packet.cause, unknown))
        if sample is None:
            return
        if of.probe is not None:
            if (hop := hop_of(self._view, of.project, of.probe, packet)) is not None:
                self._keep(replace(sample, hop=hop), now)
        elif sample.verdict is Verdict.DROP:
            # A counter repeats a packet that came by the lane of drops just before, unless that lane is full.
            if lane != Lane.COUNTER or abs(now - self._sampled_at.get(sample.cause, 0)) > 0.5:
                self._sampled_at[sample.cause] = now
                self._keep(replace(sample, tcp_flags=0), now)
        elif self._is_new_connection(sample, packet, now):
            self._keep(replace(sample, tcp_flags=0), now)

    def _is_new_connection(self, sample: Sample, packet: Tapped, now: float) -> bool:
        cause = sample.cause
        is_tracked = cause.reason is not Reason.NO_GROUP and "ct_state" in packet.fields
        if not self._connections.is_new(sample, now, is_tracked=is_tracked):
            return False
        if cause.direction is Direction.INGRESS or cause.reason is Reason.RULE:
            return True
        # No egress rule matched, and the receiver's verdict follows, so one line is enough.
        return not self._endpoints.reports_to(self.observation.project, sample.destination.port)

    def _keep(self, sample: Sample, now: float) -> None:
        """Join equal samples. In a full report, a rare cause takes the place of the most frequent one."""
        if sample not in self._samples and len(self._samples) >= self.observation.samples:
            causes = Counter(each.cause for each in self._samples)
            if not causes or sample.cause in causes:
                return
            del self._samples[max(reversed(self._samples), key=lambda each: causes[each.cause])]
        time, packets = self._samples.get(sample, (now, 0))
        self._samples[sample] = time, packets + 1

    def take_report(self, stage: Stage, problem: str) -> Report | None:
        """Return the next report; None if the store has all of it. Set `reported` once it is written."""
        samples, self._samples = self._samples, {}
        self._sequence += bool(samples)
        report = Report(
            run=self._run,
            sequence=self._sequence,
            stage=stage,
            problem=problem,
            has_gap=self.counters.has_gap,
            samples=tuple(replace(each, time=round(at, 3), packets=n) for each, (at, n) in samples.items()),
            drops=tuple(self.counters.drops.items()),
        )
        return None if self.reported is not None and report == replace(self.reported, samples=()) else report
