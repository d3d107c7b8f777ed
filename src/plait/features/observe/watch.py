"""One observation on this host: its causes, its samples and its next report. Time is an argument."""

import secrets
from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from plait.apps.observing import MAX_COUNTED_CAUSES, SampleKind, drop_counter_meter, sample_rate_meter
from plait.apps.taps import DROP_CAUSES, cause_digest, rule_cause
from plait.features.dns.resolver.outside_answers import RefusedName
from plait.features.observe.names import ResolvedNames, refusal_sample
from plait.features.observe.packets import EndpointIndex, TappedPacket, hop_of
from plait.model.entities import Network, Port
from plait.model.health.observation import (
    Cause,
    End,
    Filter,
    Observation,
    Reason,
    Report,
    Sample,
    Selector,
    Stage,
    Verdict,
)
from plait.model.routing.external import FloatingAddress
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule
from plait.model.security.verdict import default_of
from plait.model.view.records import Observed
from plait.model.view.view import METER, View
from plait.wire.internet import ECHO_REQUEST, ECHO_REQUEST_V6, TCP_ACK, TCP_RST, TCP_SYN
from plait.wire.openflow.multipart import MeterStats

_GENERAL = (*map(Cause, Reason), *(Cause(Reason.NO_GROUP, each) for each in Direction))

MAX_LOOKUPS = 500
"""In one report."""
REMEMBERED = 4096
IDLE_S = 30.0
"""A connection without a sample for so long is shown again. The fast path asks the switch every 10 s."""
_FIRST_CLIENT_PORT = 32768
_REQUESTS = {"icmp": ECHO_REQUEST, "icmpv6": ECHO_REQUEST_V6}


class HostObservation:
    """`is_ready`: the switch has the observation's flows, and counting has begun."""

    def __init__(
        self,
        observation: Observation,
        view: View,
        endpoints: EndpointIndex,
        names: ResolvedNames | None = None,
    ) -> None:
        self.observation = observation
        self.counters = DropCounters()
        self.unread = 0
        self.is_ready = False
        self.has_sent = False
        self.reported: Report | None = None
        self._view = view
        self._endpoints = endpoints
        self._names = names or ResolvedNames()
        self._run = secrets.token_hex(4)
        self._sequence = 0
        self._causes: dict[int, Cause] = {}
        self._counted = dict.fromkeys(DROP_CAUSES)
        self._connections = SeenConnections()
        self._samples: dict[Sample, tuple[float, int]] = {}
        self._open: dict[Sample, tuple[float, int]] = {}
        self._sent_lookups: set[tuple[str, str]] = set()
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
            if action is Action.DENY and len(self._counted) < MAX_COUNTED_CAUSES:
                self._counted[cause] = None
        self._causes = {cause_digest(cause): cause for cause in (*_GENERAL, *self._counted, *decisions)}
        counts = of.probe is None and of.filter.verdict is not Verdict.ALLOW
        return Observed(replace(of, stage=Stage.WATCH), tuple(self._counted) if counts else ())

    def _decisions(self) -> Iterator[tuple[Cause, Action]]:
        groups = {each.id: each for each in self._view.all(Group) if each.project == self.observation.project}
        for group in groups.values():
            for direction in Direction:
                yield Cause(Reason.DEFAULT, direction, group.id), default_of(group, direction)
        yield from ((rule_cause(rule), rule.action) for rule in self._view.all(Rule) if rule.group in groups)

    def receive(self, packet: TappedPacket, lane: int, now: float) -> None:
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
            if lane != SampleKind.COUNTER or abs(now - self._sampled_at.get(sample.cause, 0)) > 0.5:
                self._sampled_at[sample.cause] = now
                self._keep(replace(sample, tcp_flags=0), now)
        elif self._is_new_connection(sample, packet, now):
            self._keep(replace(sample, tcp_flags=sample.tcp_flags & TCP_SYN), now)

    def receive_open(self, samples: list[Sample], now: float) -> None:
        """Keep connections that were open before. They come first in reports, because none is repeated."""
        new = (sample for sample in samples if self._connections.is_new(sample, now, is_tracked=True))
        self._open |= dict.fromkeys(new, (now, 1))

    def receive_refusal(self, refused: RefusedName, now: float) -> None:
        """Count and keep a refused DNS query, if the observation selects it."""
        of, port = self.observation, self._view.get(Port, refused.port)
        if of.probe is not None or port is None or port.project != of.project:
            return
        if (sample := refusal_sample(self._view, port, refused, of.filter)) is not None:
            self.counters.drops[sample.cause] += 1
            self._keep(sample, now)

    def _is_new_connection(self, sample: Sample, packet: TappedPacket, now: float) -> bool:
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
        sample = self._names.named(sample)
        if sample not in self._samples and len(self._samples) >= self.observation.samples:
            causes = Counter(each.cause for each in self._samples)
            if not causes or sample.cause in causes:
                self.counters.missed += sample.verdict is Verdict.ALLOW
                return
            evicted = max(reversed(self._samples), key=lambda each: causes[each.cause])
            self.counters.missed += evicted.verdict is Verdict.ALLOW
            del self._samples[evicted]
        time, packets = self._samples.get(sample, (now, 0))
        self._samples[sample] = time, packets + 1

    def take_report(self, stage: Stage, problem: str) -> Report | None:
        """Return the next report; None if the store has all of it. Set `reported` once it is written."""
        if self._open:
            samples = dict(
                self._open.popitem() for _ in range(min(len(self._open), self.observation.samples))
            )
        else:
            samples, self._samples = self._samples, {}
        lookups = self._take_lookups() if self.observation.has_lookups else ()
        self._sequence += bool(samples or lookups)
        report = Report(
            run=self._run,
            sequence=self._sequence,
            stage=stage,
            problem=problem,
            has_gap=self.counters.has_gap,
            # A name may arrive just after the first packet to its address.
            samples=tuple(
                replace(self._names.named(each), time=round(at, 3), packets=n)
                for each, (at, n) in samples.items()
            ),
            missed=self.counters.missed,
            unsampled=self.counters.unsampled,
            unread=self.unread,
            drops=tuple(self.counters.drops.items()),
            lookups=lookups,
        )
        return (
            None
            if self.reported is not None and report == replace(self.reported, samples=(), lookups=())
            else report
        )

    def _take_lookups(self) -> tuple[tuple[str, str], ...]:
        ports = filter(None, (self._view.get(Port, id) for id in self._names.lookups))
        known = {
            (port.id, name)
            for port in ports
            if port.project == self.observation.project
            for name in self._names.lookups[port.id]
        }
        self._sent_lookups &= known if self.reported is not None else set()
        self._sent_lookups.update(new := sorted(known - self._sent_lookups)[:MAX_LOOKUPS])
        return tuple(new)


class SeenConnections:
    """The last `REMEMBERED` connections and their causes, so that each is shown once, and no answer is.

    Ports without stateful security groups pass no connection tracker, and an observation adds none, because a
    tracker would change what passes. So answers are recognised here: by their flags, by an earlier packet in
    the other direction, or else by their ports.
    """

    def __init__(self) -> None:
        self._seen: OrderedDict[tuple[str, End, End], tuple[float, set[Cause]]] = OrderedDict()

    def is_new(self, sample: Sample, now: float, *, is_tracked: bool) -> bool:
        """Note an allowed packet. Return whether it is the first that its cause allows of its connection.

        `is_tracked`: a connection tracker has found that it is no answer.
        """
        key = sample.protocol, sample.source, sample.destination
        if key not in self._seen and not is_tracked and self._is_answer(sample):
            return False
        last, causes = self._seen.pop(key, (now, set()))
        if now - last > IDLE_S:
            causes = set()
        self._seen[key] = now, causes | {sample.cause}
        if len(self._seen) > REMEMBERED:
            self._seen.popitem(last=False)
        return sample.cause not in causes

    def _is_answer(self, sample: Sample) -> bool:
        if sample.protocol in _REQUESTS:
            return sample.icmp_type != _REQUESTS[sample.protocol]
        if sample.tcp_flags & (TCP_SYN | TCP_RST):
            return bool(sample.tcp_flags & (TCP_ACK | TCP_RST))
        if (sample.protocol, sample.destination, sample.source) in self._seen:
            return True
        return (sample.source.number or 0) < _FIRST_CLIENT_PORT <= (sample.destination.number or 0)


class DropCounters:
    """`drops`: exact numbers of packets by cause, since the first reading of the switch's meters."""

    def __init__(self) -> None:
        self.drops = Counter[Cause]()
        self.has_gap = False
        self.missed = self.unsampled = 0
        self._last: Mapping[int, MeterStats] | None = None

    def interrupt(self) -> None:
        """Count from the next reading on: the switch may have been restarted."""
        self.has_gap |= self._last is not None
        self._last = None

    def read(self, view: View, observed: Observed | None, meters: Mapping[int, MeterStats]) -> None:
        """Add the drops since the last reading. `meters`: all of the switch, by id."""
        last, self._last = self._last, meters
        if last is None or observed is None or not observed.counted:
            return
        of = observed.observation

        def over_rate(lane: SampleKind) -> int:
            id = sample_rate_meter(of, lane).id
            before, now = (each[id].n_dropped_packets if id in each else 0 for each in (last, meters))
            return max(0, now - before)

        self.missed += over_rate(SampleKind.OPENING)
        self.unsampled += over_rate(SampleKind.STREAM) + over_rate(SampleKind.DATAGRAM)
        own = ((drop_counter_meter(of, index).id, cause) for index, cause in enumerate(observed.counted))
        for id, cause in (*own, *_limits(view, of)):
            before, now = (_packets(each.get(id), cause) for each in (last, meters))
            # A meter begins at 0 again when its rate changes.
            if more := now - before if now >= before else now:
                self.drops[cause] += more


def _packets(meter: MeterStats | None, cause: Cause) -> int:
    if meter is None:
        return 0
    return meter.n_dropped_packets if cause.reason is Reason.RATE_LIMIT else meter.n_packets


def _limits(view: View, of: Observation) -> Iterator[tuple[int, Cause]]:
    """Yield the meters of rate limits all of whose packets the observation selects.

    No flow sees a packet that a meter drops, so these can't be filtered by their other endpoint.
    """
    for number in view.numbers(METER):
        kind, id, way = number.owner.split("/")
        floating = view.get(FloatingAddress, id) if kind == "floating" else None
        port = view.get(Port, id if floating is None else floating.port or "")
        if port is not None and port.project == of.project and _covers(of.filter, port, Direction(way)):
            yield number.number, Cause(Reason.RATE_LIMIT, Direction(way))


def _covers(filter: Filter, port: Port, direction: Direction) -> bool:
    near, far = filter.source, filter.destination
    if direction is Direction.INGRESS:
        near, far = far, near
    if far or filter.ports or filter.protocol != Protocol.ANY:
        return False
    return _selects(near, port) and _selects(filter.endpoint, port)


def _selects(selector: Selector, port: Port) -> bool:
    if not selector or selector.has_port(port.id, port.groups) or port.network in selector.networks:
        return True
    prefixes = [ip_network(each) for each in selector.prefixes]
    return bool(port.ips) and all(any(ip_address(ip) in each for each in prefixes) for ip in port.ips)
