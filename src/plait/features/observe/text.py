"""The answers of `plait observe` and `plait trace --live` for people."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from plait.features.observe.rows import (
    DropsRow,
    EndRow,
    FlowRow,
    LiveRow,
    LiveStepRow,
    SilentHostRow,
)
from plait.intent.errors import counted, some
from plait.model.observation import Reason, Verdict


def flow_line(row: FlowRow) -> str:
    """Like `13:07:09.120  h2  drop   tcp web-1:40312 -> db-1:22  ingress default of group 'db'`."""
    time = datetime.fromisoformat(row["time"]).astimezone().time().isoformat("milliseconds")
    # If port security drops a packet, its source address is the cause.
    forged = f", sent as {row['source']['address']}" if row["reason"] == Reason.PORT_SECURITY else ""
    many = f" ({row['packets']} packets)" if row["packets"] > 1 else ""
    ends = " -> ".join(_end(each, each["name"]) for each in (row["source"], row["destination"]))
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
            return f"received from {step['from_host'] or step['source']['name'] or step['source']['address']}"
        case Reason.TUNNELLED | Reason.SENT_DIRECTLY:
            return f"{step['text']} to {step['to_host']}"
        case Reason.DELIVERED:
            return f"delivered to {step['destination']['name'] or step['destination']['address']}"
        case Reason.LEFT | Reason.ANSWERED:
            return step["text"]
    return f"{'dropped' if step['verdict'] == Verdict.DROP else 'allowed'}: {step['text']}"


def _packet(row: FlowRow) -> str:
    return f"{row['protocol']} {_end(row['source'])} -> {_end(row['destination'])}"


def _end(end: EndRow, name: str | None = None) -> str:
    text = name or end["address"]
    if end["port"] is None:
        return text
    return f"[{text}]:{end['port']}" if ":" in text else f"{text}:{end['port']}"
