"""The answer of `plait trace` for programs: every packet with the tables that it passed, and their flows."""

from functools import partial
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict

from plait.features.observe.rows import LiveRow

if TYPE_CHECKING:
    from plait.diagnose.explanation import Remark
    from plait.diagnose.passages import Passage
    from plait.diagnose.path import Leg, Path
    from plait.diagnose.trace import Verdict


TraceAnswer = TypedDict(
    "TraceAnswer",
    {
        "delivered": bool,
        "answered": bool | None,
        "reason": str | None,
        "way_out": str | None,
        "from": str | None,
        "to": str | None,
        "service": str | None,
        "address": str | None,
        "notes": list[str],
        "switch_agrees": bool | None,
        "live": NotRequired[LiveRow],
        "packets": list[dict[str, Any]],
    },
)


def step_row(verdict: "Verdict", leg: "Leg", index: int) -> dict[str, Any]:
    """A step with the app and the owner of its flow."""
    from plait.apps.catalogue import APP_NAMES
    from plait.compile import app_of
    from plait.flows.pipeline import table_name

    step = leg.steps[index]
    row: dict[str, Any] = {"table": step.table, "table_name": table_name(step.table)}
    if step.flow is None:
        empty = ("priority", "match", "actions", "app", "owner_kind", "owner", "owner_name")
        return row | dict.fromkeys(empty)
    site = verdict.sites[leg.host]
    entry = site.compiler.flows[step.flow.key]
    match, actions = site.texts(step.flow, partial(verdict.stored.name_of, "station"))
    return row | {
        "priority": step.flow.priority,
        "match": match,
        "actions": actions,
        "app": APP_NAMES.get(app_of(entry.cookie) or 0),
        "owner_kind": entry.owner.kind,
        "owner": entry.owner.id,
        "owner_name": verdict.stored.name_of(entry.owner.kind, entry.owner.id),
    }


def verdict_json(verdict: "Verdict", agrees: bool | None) -> TraceAnswer:
    """The whole answer."""
    return {
        "delivered": verdict.is_delivered,
        "answered": verdict.is_answered,
        "reason": verdict.reason or None,
        "way_out": verdict.way_out or None,
        "from": verdict.client if verdict.source is None else verdict.source.name,
        "to": None if verdict.target is None else verdict.target.name,
        "service": None if verdict.service is None else verdict.service.name,
        "address": verdict.address or None,
        "notes": list(verdict.notes),
        "switch_agrees": agrees,
        "packets": [_passage_json(verdict, passage) for passage in verdict.passages],
    }


def _passage_json(verdict: "Verdict", passage: "Passage") -> dict[str, Any]:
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


def _leg_json(verdict: "Verdict", leg: "Leg") -> dict[str, Any]:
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
