"""The answers of `plait observe` and `plait trace --live` for programs."""

from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Literal, TypedDict

from plait.model.observation import REASON_TEXTS, Cause, End, Hop, Reason, Sample
from plait.model.policy import PERSONAL, Direction

if TYPE_CHECKING:
    from plait.features.observe.live import LiveTrace
    from plait.features.observe.names import Names


class EndRow(TypedDict):
    """`name` is null for an external address, or one of another project."""

    name: str | None
    address: str
    port: int | None


class CountRow(TypedDict):
    """Packets that a host decided on for one reason."""

    host: str
    packets: int
    reason: str
    direction: str | None
    rule: str | None
    group: str | None
    text: str


class FlowRow(CountRow):
    """A sample: an allowed connection, or equal packets that were dropped."""

    type: Literal["flow"]
    time: str
    verdict: str
    protocol: str
    source: EndRow
    destination: EndRow
    icmp_type: int | None


class SilentHostRow(TypedDict):
    """A host whose packets are missing."""

    host: str
    reason: str


class HostsRow(TypedDict):
    """The hosts that observe, and the others."""

    type: Literal["hosts"]
    time: str
    answering: list[str]
    silent: list[SilentHostRow]


class DropsRow(TypedDict):
    """All drops since the start, of which `shown` were in samples.

    `incomplete`: the hosts that did not count for all of that time.
    """

    type: Literal["drops"]
    time: str
    total: int
    shown: int
    counts: list[CountRow]
    incomplete: list[str]


class ObserveAnswer(TypedDict):
    """The whole of an observation without --follow."""

    hosts: HostsRow
    flows: list[FlowRow]
    drops: DropsRow


class LiveStepRow(FlowRow):
    """A real packet at one flow: the hosts at the other ends of its tunnels, and its router."""

    from_host: str | None
    to_host: str | None
    router: str | None


class LiveRow(TypedDict):
    """The path of a real packet, and of its answer."""

    outcome: str
    there: list[LiveStepRow]
    back: list[LiveStepRow]
    silent: list[SilentHostRow]


def flow_row(host: str, sample: Sample, names: "Names") -> FlowRow:
    return {
        "type": "flow",
        "time": _time(sample.time),
        "verdict": sample.verdict.value,
        "protocol": sample.protocol,
        "source": _end_row(sample.source, names),
        "destination": _end_row(sample.destination, names),
        "icmp_type": sample.icmp_type,
        **_count_row(host, sample.cause, sample.packets, names),
    }


def hosts_row(answering: list[str], silent: Mapping[str, str], *, now: float) -> HostsRow:
    return {"type": "hosts", "time": _time(now), "answering": answering, "silent": _silent_rows(silent)}


def drops_row(
    drops: Counter[tuple[str, Cause]], names: "Names", *, shown: int, incomplete: set[str], now: float
) -> DropsRow:
    counts = [_count_row(host, cause, packets, names) for (host, cause), packets in drops.most_common()]
    total = drops.total()
    return {
        "type": "drops",
        "time": _time(now),
        "total": total,
        "shown": min(shown, total),
        "counts": counts,
        "incomplete": sorted(incomplete),
    }


def live_row(trace: "LiveTrace") -> LiveRow:
    def step_row(host: str, sample: Sample) -> LiveStepRow:
        hop = sample.hop or Hop(table=0)
        flow = flow_row(host, sample, trace.names)
        return {**flow, "from_host": hop.from_host, "to_host": hop.to_host, "router": hop.router}

    return {
        "outcome": trace.outcome.value,
        "there": [step_row(*each) for each in trace.there],
        "back": [step_row(*each) for each in trace.back],
        "silent": _silent_rows(trace.silent),
    }


def _silent_rows(silent: Mapping[str, str]) -> list[SilentHostRow]:
    return [{"host": host, "reason": reason} for host, reason in silent.items()]


def _end_row(end: End, names: "Names") -> EndRow:
    return {"name": names.ports.get(end.port or ""), "address": end.address, "port": end.number}


def _count_row(host: str, cause: Cause, packets: int, names: "Names") -> CountRow:
    group = None if cause.group is None else names.groups.get(cause.group, cause.group)
    return {
        "host": host,
        "packets": packets,
        "reason": cause.reason.value,
        "direction": None if cause.direction is None else cause.direction.value,
        "rule": cause.rule,
        "group": group,
        "text": _text(cause, group),
    }


def _text(cause: Cause, group: str | None) -> str:
    owner = f"{'port' if (cause.group or '').startswith(PERSONAL) else 'group'} {group!r}"
    end = "sender" if cause.direction is Direction.EGRESS else "receiver"
    match cause.reason:
        case Reason.RULE:
            return f"{cause.direction} rule {cause.rule!r} of {owner}"
        case Reason.DEFAULT:
            return f"{cause.direction} default of {owner}"
        case Reason.NO_GROUP:
            return f"the {end} is in no security group"
        case Reason.RATE_LIMIT:
            return f"the rate limit of the {end}"
    return REASON_TEXTS[cause.reason]


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
