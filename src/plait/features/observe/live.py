"""The path of one real packet and of its answer, as the switches on that path report it.

The computed trace supplies only the packet: its addresses and the MAC of its first hop.
"""

import secrets
from collections.abc import Iterator, Sequence
from enum import StrEnum
from time import monotonic

import msgspec

from plait.diagnose.path import address_of
from plait.diagnose.tracing import MAC_OUTSIDE, Probe, TraceVerdict
from plait.features.observe.inquiry import NameCache, inquire
from plait.intent.errors import IntentError
from plait.model.health.observation import Hop, LiveProbe, Reason, Sample, Stage, Verdict
from plait.store.api import Store
from plait.wire.internet import ECHO_REPLY, ECHO_REPLY_V6, ETH_ARP, ND_NEIGHBOUR_SOLICITATION, TCP_RST

ANSWER_S = 3.0
"""The time that the packet and its answer have."""

Step = tuple[str, Sample]
"""A host, and its sample of the packet."""


class LiveOutcome(StrEnum):
    """The packet's fate. `refused`: by a reset or an ICMP error; `lost`: no switch dropped it."""

    ANSWERED = "answered"
    REFUSED = "refused"
    UNANSWERED = "unanswered"
    ANSWER_DROPPED = "answer dropped"
    ANSWER_LOST = "answer lost"
    DROPPED = "dropped"
    LOST = "lost"
    NOT_SENT = "not sent"


class LiveTrace(msgspec.Struct, frozen=True):
    """The steps `there` and `back`, in order, and the hosts that are `silent`, with the reason."""

    outcome: LiveOutcome
    names: NameCache
    there: Sequence[Step] = ()
    back: Sequence[Step] = ()
    silent: dict[str, str] = {}

    @property
    def is_well(self) -> bool:
        """Whether it was answered; a datagram needs no answer."""
        if self.outcome is LiveOutcome.UNANSWERED:
            return self.there[0][1].protocol == "udp"
        return self.outcome is LiveOutcome.ANSWERED


async def trace_live(store: Store, computed: TraceVerdict, probe: Probe) -> LiveTrace:
    """Send the packet of a computed trace from its port. Raises IntentError, Invalid, StoreError."""
    source = computed.source
    assert source is not None
    names, packet = NameCache(store, source.project), _packet(computed, probe)
    if packet is None:
        return LiveTrace(LiveOutcome.NOT_SENT, names)
    async with inquire(store, source.project, packet) as inquiry:
        if source.host not in inquiry.answering:
            return LiveTrace(LiveOutcome.NOT_SENT, names, silent=inquiry.silent)
        await inquiry.reach(Stage.SEND)
        steps, deadline = inquiry.samples, monotonic() + ANSWER_S
        while monotonic() < deadline and not any(_is_last(sample) for _, sample in steps):
            await inquiry.receive(deadline)
        await inquiry.reach(Stage.END)
    await names.read([sample for _, sample in steps])
    there, back = (list(_in_order(steps, is_answer=each)) for each in (False, True))
    outcome = _outcome([sample for _, sample in there], [sample for _, sample in back])
    return LiveTrace(outcome, names, there, () if outcome is LiveOutcome.DROPPED else back, inquiry.silent)


def _packet(computed: TraceVerdict, probe: Probe) -> LiveProbe | None:
    """Return the sender's first packet after ARP or ND; None if it would send none."""
    for passage in computed.passages:
        fields = passage.packet.fields
        if fields["eth_type"] == ETH_ARP or fields.get("icmpv6_type") == ND_NEIGHBOUR_SOLICITATION:
            continue
        next_hop = fields["eth_dst"].to_bytes(6, "big")
        if next_hop[0] & 1:
            raise IntentError(f"{computed.address} is a multicast group", "name one receiver for --live")
        return LiveProbe(
            port=passage.sender,
            next_hop=_on_wire(computed) if next_hop.hex(":") == MAC_OUTSIDE else next_hop.hex(":"),
            source=address_of(passage.packet, "src"),
            destination=address_of(passage.packet, "dst"),
            protocol=probe.protocol,
            number=probe.number,
            token=secrets.randbits(32),
            size_bytes=probe.size_bytes or 0,
        )
    return None


def _on_wire(computed: TraceVerdict) -> str:
    """Return the MAC that would answer on a physical network. Raises IntentError unless it is a port's."""
    source, target = computed.source, computed.target
    if source is not None and target is not None and source.network == target.network:
        return target.mac
    raise IntentError(
        f"only the endpoint knows the MAC of the next hop to {computed.address} on its physical network",
        "send from the endpoint itself while 'plait observe' runs",
    )


def _hop(sample: Sample) -> Hop:
    return sample.hop or Hop(table=0)


def _is_last(sample: Sample) -> bool:
    is_back = _hop(sample).is_answer and sample.cause.reason is Reason.DELIVERED
    return is_back or sample.verdict is Verdict.DROP or sample.cause.reason is Reason.ANSWERED


def _in_order(steps: Sequence[Step], *, is_answer: bool) -> Iterator[Step]:
    """Yield one direction's steps. Clocks of hosts differ, so each visit of a switch follows its tunnel."""
    visits: dict[tuple[str, str | None], list[Sample]] = {}
    for host, sample in sorted(steps, key=lambda step: step[1].time):
        if _hop(sample).is_answer == is_answer:
            visits.setdefault((host, _hop(sample).from_host), []).append(sample)
    before: str | None = None
    while visits:
        # Without a tunnel, a packet from an endpoint comes before one from an uplink.
        visit = min(visits, key=lambda each: (each[1] != before, not _hop(visits[each][0]).is_from_port))
        before = visit[0]
        # A packet only goes down the tables. Answers may be repeated.
        by_table = {_hop(each).table: each for each in reversed(visits.pop(visit))}
        yield from ((before, by_table[table]) for table in sorted(by_table))


def _outcome(there: Sequence[Sample], back: Sequence[Sample]) -> LiveOutcome:
    if any(each.verdict is Verdict.DROP for each in there):
        return LiveOutcome.DROPPED
    if any(each.verdict is Verdict.DROP for each in back):
        return LiveOutcome.ANSWER_DROPPED
    if answer := next((each for each in back if each.cause.reason is Reason.DELIVERED), None):
        is_refusal = answer.tcp_flags & TCP_RST or answer.icmp_type not in (None, ECHO_REPLY, ECHO_REPLY_V6)
        return LiveOutcome.REFUSED if is_refusal else LiveOutcome.ANSWERED
    if back:
        return LiveOutcome.ANSWER_LOST
    last = there[-1].cause.reason if there else None
    if last is Reason.ANSWERED:
        return LiveOutcome.ANSWERED
    return LiveOutcome.UNANSWERED if last in (Reason.DELIVERED, Reason.LEFT) else LiveOutcome.LOST
