"""The answer of `plait trace` as text and as JSON.

People get the verdict, its reason and remedy, and the packet's path; with -v, all packets and tables follow.
Programs get every packet with the tables that it passed, and their flows.
"""

from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict

from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.features.observe.rows import LiveRow, live_lines, live_reason, live_row
from plait.intent.errors import some
from plait.model.entities import TransportChoice
from plait.operations.results import Headline

if TYPE_CHECKING:
    from plait.diagnose.path import Leg, Path
    from plait.diagnose.tracing import Remark, TracedPacket, TraceVerdict
    from plait.features.observe.live import LiveTrace

ACTIONS_WIDTH = 120
SHOWN_WHOLE = 3
"""Hosts and endpoints that have a line of their own; a packet to a multicast group may reach hundreds."""

TraceAnswer = TypedDict(
    "TraceAnswer",
    {
        "delivered": bool,
        "answered": bool | None,
        "reason": str | None,
        "way_out": str | None,
        "from": str | None,
        "to": str | None,
        "from_container": str | None,
        "to_container": str | None,
        "service": str | None,
        "address": str | None,
        "notes": list[str],
        "switch_agrees": bool | None,
        "live": NotRequired[LiveRow],
        "packets": list[dict[str, Any]],
    },
)


def verdict_lines(verdict: "TraceVerdict", agrees: bool | None) -> Iterator[str | Headline]:
    """Yield the verdict in the first line, and its explanation in the others."""
    word, colour = _word(verdict)
    yield Headline(word, colour, _ends(verdict))
    if verdict.reason:
        yield f"  because {_without_tables(verdict)}"
    if verdict.remedy:
        yield f"  remedy: {verdict.remedy}"
    ways = [list(_way(verdict, passage)) for passage in _shown(verdict)]
    shown = {text for way in ways for _, text in way}
    for note in verdict.notes:
        if note not in shown:
            yield f"  note: {note}"
    if agrees is not None:
        yield f"  the switch {'agrees' if agrees else 'DISAGREES: its flows are not what the store wants'}"
    for way in ways:
        yield ""
        width = max(len(label) for label, _ in way)
        yield from (f"  {label:<{width}}  {text}" for label, text in way)


def live_verdict_lines(computed: "TraceVerdict", live: "LiveTrace") -> Iterator[str | Headline]:
    """Yield the verdict for a real packet. The computed trace adds the remedy, or its different verdict."""
    yield Headline(live.outcome.value, "green" if live.is_well else "red", _ends(computed))
    if live.outcome == "not sent":
        yield f"  because {'its host does not answer' if live.silent else _without_tables(computed)}"
    elif (reason := live_reason(live_row(live))) is not None:
        yield f"  because {reason}"
    if computed.remedy and not live.is_well:
        yield f"  remedy: {computed.remedy}"
    if live.is_well != computed.is_well and live.outcome not in ("refused", "unanswered"):
        yield f"  note: by the store alone it would be {_word(computed)[0]}"
    yield from live_lines(live_row(live))


def _word(verdict: "TraceVerdict") -> tuple[str, str]:
    if not verdict.is_delivered:
        return "not delivered", "red"
    return ("delivered", "green") if verdict.is_well else ("delivered, but not answered", "red")


def _ends(verdict: "TraceVerdict") -> str:
    target = verdict.address if verdict.service is None else verdict.service.name
    if verdict.target is not None:
        target = f"{verdict.target.shown_name}{verdict.target.title_aside}"
    if verdict.source is None:
        whose = "" if target == verdict.address else f" ({target})"
        return f"{verdict.client} to {verdict.address}{whose}"
    return f"{verdict.source.shown_name}{verdict.source.title_aside} to {target}"


def _without_tables(verdict: "TraceVerdict") -> str:
    """Return the reason with the host where a packet is lost, but without the table."""
    reason = verdict.reason
    for loss in (loss for passage in verdict.passages for loss in passage.path.losses):
        reason = reason.replace(str(loss), f"host {loss.host!r} drops it: {loss.reason}")
    return reason


# -- the path


def _shown(verdict: "TraceVerdict") -> "Iterator[TracedPacket]":
    """Yield the packet, which follows the ARP or ND request; and its reply, if that is lost."""
    yield from verdict.passages[:2][-1:]
    if verdict.is_delivered and not verdict.is_well:
        yield from verdict.passages[2:][-1:]


def _way(verdict: "TraceVerdict", passage: "TracedPacket") -> Iterator[tuple[str, str]]:
    """Yield each hop of the packet, from end to end."""
    from plait.diagnose.path import address_of

    path, asker = passage.path, passage.packet.fields.get("arp_spa")
    source = address_of(passage.packet, "src") if asker is None else str(IPv4Address(asker))
    yield "from", _endpoint(verdict, passage.sender, path.legs[0].host, source) if passage.sender else source
    yield from _between(verdict, path, passage.remarks)
    yield from _end(verdict, path)
    if path.answer is None and verdict.is_answered:
        yield "answer", "comes back"


def _between(
    verdict: "TraceVerdict", path: "Path", remarks: "tuple[Remark, ...]"
) -> Iterator[tuple[str, str]]:
    crossings = [leg.crossing for leg in path.legs if leg.crossing is not None]
    decisions = [each for each in remarks if each.router is not None or each.port is not None]
    are_many = len(crossings) > SHOWN_WHOLE and not any(leg.member_port for leg in path.legs)
    for index, leg in enumerate(path.legs):
        crossing = leg.crossing
        if crossing is not None and crossing.transport is TransportChoice.DIRECT:
            yield "direct", f"without a tunnel to host {crossing.host} ({crossing.vtep})"
        elif crossing is not None and not are_many:
            yield (
                "tunnel",
                f"{crossing.transport} with VNI {crossing.vni} to host {crossing.host} ({crossing.vtep})",
            )
        if leg.segment:
            yield "wire", f"{leg.segment} to host {leg.host}"
        if leg.member_port:
            yield "function", _function(verdict, leg.member_port)
        for each in (each for each in decisions if each.leg == index):
            yield ("policy", each.text) if each.router is None else ("router", _routed(each))
    if are_many:
        yield "tunnels", f"to {some('host', [each.host or each.vtep for each in crossings])}"


def _function(verdict: "TraceVerdict", port: str) -> str:
    stored = verdict.stored
    function = next(filter(None, (each.name_behind(stored, port) for each in FEATURE_DIAGNOSIS)))
    return f"{function}, out of port {stored.name_of('station', port)!r}"


def _routed(remark: "Remark") -> str:
    from plait.diagnose.tracing import EVERYTHING

    route = "to its external gateway" if remark.route == EVERYTHING else f"route {remark.route}"
    return f"{remark.router}, {route}"


def _end(verdict: "TraceVerdict", path: "Path") -> Iterator[tuple[str, str]]:
    from plait.diagnose.path import address_of

    for departure in path.departures:
        yield "out", str(departure)
    for crossing in path.handed_over:
        yield "out", f"to the router at VTEP {crossing.vtep}, by {crossing.transport} with VNI {crossing.vni}"
    if len(path.arrivals) > SHOWN_WHOLE:
        names = [verdict.stored.name_of("station", each.port) for each in path.arrivals]
        yield "to", some("endpoint", names)
    else:
        for arrival, packet in zip(path.arrivals, path.received, strict=True):
            yield "to", _endpoint(verdict, arrival.port, arrival.host, address_of(packet, "dst"))
    if path.answer is not None:
        yield "answer", answered(path)
    elif not (path.departures or path.handed_over or path.arrivals):
        yield "lost", f"on host {path.losses[-1].host}"


def _endpoint(verdict: "TraceVerdict", port: str, host: str, address: str) -> str:
    stored, found = verdict.stored, verdict.stored.ports.get(port)
    network = ""
    if found is not None:
        title = stored.title_of("network", found.network)
        network = f" in network {stored.name_of('network', found.network)!r}{title},"
    called = f"{stored.name_of('station', port)}{stored.title_of('station', port)}"
    return f"{called} ({address}){network} on host {host}"


# -- all packets and tables


def table_lines(verdict: "TraceVerdict") -> Iterator[str]:
    """Yield every packet, with each table and flow on its way."""
    for passage in verdict.passages:
        yield ""
        yield from _passage(verdict, passage)


def _passage(verdict: "TraceVerdict", passage: "TracedPacket") -> Iterator[str]:
    yield f"{passage.what} ({passage.packet.size_bytes} bytes with the Ethernet header)"
    for leg in passage.path.legs:
        way = leg.segment if leg.crossing is None else str(leg.crossing.transport)
        arrived = f", by {way}" if way else ""
        if leg.member_port:
            arrived = f", from function {_function(verdict, leg.member_port)}"
        yield f"  on {leg.host}{arrived}"
        rows = [step_row(verdict, leg, index) for index in range(len(leg.steps))]
        width = max(len(row["table_name"]) for row in rows)
        owners = max(len(_owner(row)) for row in rows)
        for row in rows:
            flow = "-" if row["match"] is None else f"{row['match'] or 'any'} -> {_shortened(row['actions'])}"
            yield f"    {row['table_name']:<{width}}  {_owner(row):<{owners}}  {flow}".rstrip()
    for departure in passage.path.departures:
        yield f"  out to {departure.physical} by {departure.host}"
    for crossing in passage.path.handed_over:
        yield f"  to the router at VTEP {crossing.vtep}, by {crossing.transport} with VNI {crossing.vni}"
    for arrival in passage.path.arrivals:
        yield f"  delivered to {verdict.stored.name_of('station', arrival.port)} on {arrival.host}"
    if passage.path.answer is not None:
        yield f"  answered: {answered(passage.path)}"
    for remark in passage.remarks:
        yield f"  {remark.text} (on {remark.host})"
    for loss in passage.path.losses:
        yield f"  {loss}"


def _shortened(actions: str) -> str:
    """The first few of many actions; all of them are in the JSON."""
    return (
        actions
        if len(actions) <= ACTIONS_WIDTH
        else actions[: actions.rindex(",", 0, ACTIONS_WIDTH)] + ",..."
    )


def _owner(row: dict[str, Any]) -> str:
    if row["app"] is None:
        return ""
    return f"{row['app']} of {row['owner_name']}" if row["owner_name"] else row["app"]


def step_row(verdict: "TraceVerdict", leg: "Leg", index: int) -> dict[str, Any]:
    """A step with the app and the owner of its flow."""
    from plait.compile import flow_row
    from plait.flows.pipeline import table_name

    step = leg.steps[index]
    if step.flow is None:
        empty = ("priority", "match", "actions", "app", "owner_kind", "owner", "owner_name")
        return {"table": step.table, "table_name": table_name(step.table), **dict.fromkeys(empty)}
    site = verdict.hosts[leg.host]
    entry = site.compiler.flows[step.flow.key]
    row = flow_row(step.flow, entry, *site.texts(step.flow, partial(verdict.stored.name_of, "station")))
    return row | {"owner_name": verdict.stored.name_of(entry.owner.kind, entry.owner.id)}


def verdict_json(verdict: "TraceVerdict", agrees: bool | None) -> TraceAnswer:
    """The whole answer."""
    return {
        "delivered": verdict.is_delivered,
        "answered": verdict.is_answered,
        "reason": verdict.reason or None,
        "way_out": verdict.remedy or None,
        "from": verdict.client if verdict.source is None else verdict.source.name,
        "to": None if verdict.target is None else verdict.target.name,
        "from_container": None if verdict.source is None else verdict.source.container_name,
        "to_container": None if verdict.target is None else verdict.target.container_name,
        "service": None if verdict.service is None else verdict.service.name,
        "address": verdict.address or None,
        "notes": list(verdict.notes),
        "switch_agrees": agrees,
        "packets": [_passage_json(verdict, passage) for passage in verdict.passages],
    }


def _passage_json(verdict: "TraceVerdict", passage: "TracedPacket") -> dict[str, Any]:
    path = passage.path
    return {
        "packet": passage.what,
        "sender": verdict.stored.name_of("station", passage.sender) or None,
        "size_bytes": passage.packet.size_bytes,
        "hosts": [_leg_json(verdict, leg) for leg in path.legs],
        "delivered_to": [
            {"host": arrival.host, "port": verdict.stored.name_of("station", arrival.port)}
            for arrival in path.arrivals
        ],
        "out_to": [{"host": departure.host, "physical": departure.physical} for departure in path.departures],
        "handed_over_to": [{"underlay": crossing.vtep, "vni": crossing.vni} for crossing in path.handed_over],
        "answer": None if path.answer is None else answered(path),
        "decisions": [_remark_json(remark) for remark in passage.remarks],
        "lost": [{"host": loss.host, "table": loss.table, "reason": loss.reason} for loss in path.losses],
    }


def _remark_json(remark: "Remark") -> dict[str, Any]:
    return {
        "text": remark.text,
        "host": remark.host,
        "port": remark.port,
        "router": remark.router,
        "route": remark.route,
        "rule": remark.rule,
        "group": remark.group,
        "denied": remark.is_denied,
    }


def _leg_json(verdict: "TraceVerdict", leg: "Leg") -> dict[str, Any]:
    crossing, by = leg.crossing, dict[str, Any]()
    if crossing is not None:
        by = {"transport": str(crossing.transport), "vni": crossing.vni, "underlay": crossing.vtep}
    elif leg.segment:
        by = {"physical": leg.segment}
    elif leg.member_port:
        by = {"function_port": verdict.stored.name_of("station", leg.member_port)}
    return {
        "host": leg.host,
        "by": by or None,
        "steps": [step_row(verdict, leg, index) for index in range(len(leg.steps))],
    }


def answered(path: "Path") -> str:
    """Return the answer that a switch gave itself, in words."""
    assert path.answer is not None
    fields = path.answer.fields
    mac = fields.get("arp_sha") or fields.get("nd_tll")
    if mac is None:
        return "the router itself answers"
    return "it is at " + ":".join(f"{byte:02x}" for byte in mac.to_bytes(6, "big"))
