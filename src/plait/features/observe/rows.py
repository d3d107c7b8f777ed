"""The answers of `plait observe` and `plait trace --live`: rows for programs, and text for people."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Literal, TypedDict

from plait.intent.errors import counted, some
from plait.model.health.observation import REASON_TEXTS, Cause, End, Hop, Reason, Sample, Verdict
from plait.model.messages import socket_text
from plait.model.security.policy import Direction, kind_of_group

if TYPE_CHECKING:
    from plait.features.observe.inquiry import NameCache
    from plait.features.observe.live import LiveTrace


class EndRow(TypedDict):
    """`name` is null for an external address, or one of another project.

    `domain`: the DNS name by which the sender learned an external address, or the name of a refused query.
    Characters other than letters, digits, `-` and `_` are escaped as in zone files, like `\\042`.
    """

    name: str | None
    container: str | None
    address: str
    port: int | None
    domain: str | None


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


def flow_row(host: str, sample: Sample, names: "NameCache") -> FlowRow:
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
    drops: Counter[tuple[str, Cause]], names: "NameCache", *, shown: int, incomplete: set[str], now: float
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


def _end_row(end: End, names: "NameCache") -> EndRow:
    name = names.ports.get(end.port or "")
    return {
        "name": name,
        "container": names.containers.get(end.port or ""),
        "address": end.address,
        "port": end.number,
        "domain": end.domain,
    }


def _count_row(host: str, cause: Cause, packets: int, names: "NameCache") -> CountRow:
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
    owner = f"{kind_of_group(cause.group or '')} {group!r}"
    end = "sender" if cause.direction is Direction.EGRESS else "receiver"
    match cause.reason:
        case Reason.RULE:
            return f"{cause.direction} rule {cause.rule!r} of {owner}"
        case Reason.DEFAULT:
            return f"{cause.direction} default of {owner}"
        case Reason.NO_GROUP:
            return f"the {end} is in no security group"
        case Reason.NAME_REFUSED:
            return f"{owner} restricts DNS, and no rule allows this name"
        case Reason.RATE_LIMIT:
            return f"the rate limit of the {end}"
    return REASON_TEXTS[cause.reason]


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def flow_line(row: FlowRow) -> str:
    """Like `13:07:09.120  h2  drop   tcp web-1:40312 -> db-1:22  ingress default of group 'db'`."""
    time = datetime.fromisoformat(row["time"]).astimezone().time().isoformat("milliseconds")
    # If port security drops a packet, its source address is the cause.
    forged = f", sent as {row['source']['address']}" if row["reason"] == Reason.PORT_SECURITY else ""
    many = f" ({row['packets']} packets)" if row["packets"] > 1 else ""
    source, destination = row["source"], row["destination"]
    target = _end(destination, _name(destination) or destination["domain"])
    if row["reason"] == Reason.NAME_REFUSED:
        target = f"DNS query for {destination['domain']}"
    elif destination["domain"] is not None:
        target += f" ({destination['address']})"
    ends = f"{_end(source, _name(source))} -> {target}"
    return (
        f"{time}  {row['host']}  {row['verdict']:<5}  {row['protocol']} {ends}  {row['text']}{forged}{many}"
    )


def silent_lines(silent: Sequence[SilentHostRow]) -> Iterator[str]:
    """Yield a line for each reason why hosts do not answer."""
    for reason in dict.fromkeys(each["reason"] for each in silent):
        hosts = [each["host"] for each in silent if each["reason"] == reason]
        yield f"no answer from {some('host', hosts, shown=10)}: {reason}"


def drops_line(row: DropsRow) -> str:
    sampled = f", {row['shown']} of them shown" if row["shown"] < row["total"] else ""
    return f"{counted(row['total'], 'packet')} dropped{sampled}"


def live_lines(row: LiveRow) -> Iterator[str]:
    """Yield the silent hosts, then both directions."""
    yield from (f"  note: {line}" for line in silent_lines(row["silent"]))
    for label, steps in (("packet", row["there"]), ("answer", row["back"])):
        if steps:
            way = [(label, _packet(steps[0])), *_way(steps)]
            width = max(len(host) for host, _ in way)
            yield ""
            yield from (f"  {host:<{width}}  {text}" for host, text in way)


def live_reason(row: LiveRow) -> str | None:
    """Return why a packet that was sent got no proper answer."""
    steps = [*row["there"], *row["back"]]
    if not steps:
        return "the sender's switch did not report it: is the port up, and below its rate limit?"
    last = next((each for each in steps if each["verdict"] == Verdict.DROP), steps[-1])
    match row["outcome"]:
        case "dropped" | "answer dropped":
            return f"{last['host']} dropped it: {last['text']}"
        case "lost" | "answer lost" if last["to_host"] is not None:
            return f"{last['host']} sent it to {last['to_host']}, which did not report it"
        case "lost" | "answer lost":
            return f"no switch reported it after {last['host']}"
        case "refused" if last["icmp_type"] is None:
            return "the answer is a reset: nothing listens at this port"
        case "refused":
            return f"the answer is an ICMP error of type {last['icmp_type']} from {last['source']['address']}"
        case "unanswered":
            return f"it was {_step(last)}, and no answer reached a switch"
    return None


def _way(steps: Sequence[LiveStepRow]) -> Iterator[tuple[str, str]]:
    for before, step in zip([steps[0], *steps], steps, strict=False):
        if step["router"] not in (None, before["router"]):
            yield step["host"], f"routed by router {step['router']!r}"
        if _packet(step) != _packet(before):
            yield step["host"], f"translated: {_packet(step)}"
        yield step["host"], _step(step)


def _step(step: LiveStepRow) -> str:
    match step["reason"]:
        case Reason.RECEIVED:
            return f"received from {step['from_host'] or _name(step['source']) or step['source']['address']}"
        case Reason.TUNNELLED | Reason.SENT_DIRECTLY:
            return f"{step['text']} to {step['to_host']}"
        case Reason.DELIVERED:
            return f"delivered to {_name(step['destination']) or step['destination']['address']}"
        case Reason.LEFT | Reason.ANSWERED:
            return step["text"]
    return f"{'dropped' if step['verdict'] == Verdict.DROP else 'allowed'}: {step['text']}"


def _packet(row: FlowRow) -> str:
    return f"{row['protocol']} {_end(row['source'])} -> {_end(row['destination'])}"


def _name(end: EndRow) -> str | None:
    return end.get("container") or end["name"]


def _end(end: EndRow, name: str | None = None) -> str:
    text = name or end["address"]
    if end["port"] is None:
        return text
    return socket_text(text, end["port"])
