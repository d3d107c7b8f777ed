"""A packet's path as text: which router routed it, and which rule or default allowed it, at which end. Pure.

The text comes from the owners of the flows that matched: it reports what the flows did, not what they should
do.
"""

from collections.abc import Callable, Iterator
from ipaddress import IPv4Address, IPv6Address

import msgspec

from plait.diagnose.path import Leg, Path, SimulatedHost
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.tracker import Ends
from plait.intent.lookup.stored_view import Stored
from plait.model.policy import Action, Direction, Rule
from plait.model.view.records import Key
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.decode import decode_instructions
from plait.wire.openflow.match_text import match_text
from plait.wire.openflow.parsed import GotoTable

EVERYTHING = "everything else"
"""A router's default route."""

_RULES = {Table.EGRESS_RULES: Direction.EGRESS, Table.INGRESS_RULES: Direction.INGRESS}


class Remark(msgspec.Struct, frozen=True, kw_only=True):
    """A decision on the path: `text` describes it, the other fields name the host and the owner.

    `leg`: the index of its leg in the path, which may pass a host twice.
    """

    host: str
    leg: int = 0
    text: str
    port: str | None = None
    router: str | None = None
    route: str | None = None
    rule: str | None = None
    group: str | None = None
    is_denied: bool = False


def explain(
    path: Path, site_of: Callable[[str], SimulatedHost], stored: Stored, sender: str
) -> tuple[Remark, ...]:
    """Return the decisions on a packet that the endpoint at port `sender` sent."""
    found: list[Remark] = []
    for index, leg in enumerate(path.legs):
        receiver = next((each.port for each in path.arrivals if each.host == leg.host), "")
        remarks = *_of_leg(leg, site_of(leg.host), stored, sender, receiver), *_translations(leg)
        found += (msgspec.structs.replace(each, leg=index) for each in remarks)
    return tuple(found)


def _of_leg(leg: Leg, site: SimulatedHost, stored: Stored, sender: str, receiver: str) -> Iterator[Remark]:
    for step in leg.steps:
        if step.flow is None:
            continue
        entry = site.compiler.flows[step.flow.key]
        if step.table == Table.ROUTE and entry.owner.kind == "router":
            yield _routed(leg, step.flow, entry.owner, stored)
        elif step.table in (Table.L2, Table.ENTER_FIT):
            receiver = _receiver(entry.owner, stored) or receiver
        elif (direction := _RULES.get(Table(step.table))) is not None:
            port = sender if direction is Direction.EGRESS else receiver
            passes = any(isinstance(part, GotoTable) for part in decode_instructions(entry.instructions))
            yield _judged(leg, direction, entry.owner, stored, port=port, passes=passes)


def _receiver(owner: Key, stored: Stored) -> str:
    """Return the id of the port to which a flow of this owner delivers; "" if there is none."""
    match owner.kind:
        case "station":
            return owner.id
        case "floating" if owner.id in stored.floating:
            return stored.floating[owner.id].port or ""
        case "publication" if owner.id in stored.publications:
            return stored.publications[owner.id].port or ""
    return ""


def _translations(leg: Leg) -> Iterator[Remark]:
    """Yield the translations of addresses and ports on one host."""
    for before, after in leg.translations:
        yield Remark(host=leg.host, text=f"translated: {_text(before)} becomes {_text(after)}")


def _text(ends: Ends) -> str:
    version = IPv6Address if ends.eth_type == ETH_IPV6 else IPv4Address
    source, target = version(ends.source), version(ends.target)
    if not ends.source_port and not ends.target_port:
        return f"{source} to {target}"
    return f"{_at(str(source), ends.source_port)} to {_at(str(target), ends.target_port)}"


def _at(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _routed(leg: Leg, flow: Flow, owner: Key, stored: Stored) -> Remark:
    router, route = stored.name_of("router", owner.id), _destination(flow)
    return Remark(host=leg.host, text=f"routed by router {router!r}: {route}", router=router, route=route)


def _destination(flow: Flow) -> str:
    """The prefix that a route's flow matches; one of no bits is not in the match."""
    for part in match_text(flow.match).split(","):
        name, _, value = part.partition("=")
        if name in ("nw_dst", "ipv6_dst"):
            return value
    return EVERYTHING


def _judged(leg: Leg, direction: Direction, owner: Key, stored: Stored, *, port: str, passes: bool) -> Remark:
    name = stored.name_of("station", port)
    where = f"out of {name!r}" if direction is Direction.EGRESS else f"into {name!r}"
    rule = stored.rules.get(owner.id) if owner.kind == "rule" else None
    if rule is not None:
        return _by_rule(leg, rule, stored, name=name, where=where, is_onward=rule.direction is direction)
    verdict = "allow" if passes else "deny"
    if owner.kind == "policy":
        groups = " and ".join(repr(stored.name_of("group", each)) for each in owner.id.split(","))
        text = f"no rule decides: the defaults of {groups} {verdict} it {where}"
    elif passes:
        text = f"it is allowed {where} as part of an established connection"
    else:
        text = f"it is denied {where}: it belongs to no connection"
    return Remark(host=leg.host, text=text, port=name, is_denied=not passes)


def _by_rule(leg: Leg, rule: Rule, stored: Stored, *, name: str, where: str, is_onward: bool) -> Remark:
    group = stored.name_of("group", rule.group)
    is_denied = rule.action is Action.DENY
    verb = "denies" if is_denied else "allows"
    whose = "" if is_onward else " as an answer"
    text = f"rule {rule.name!r} (priority {rule.priority}) of group {group!r} {verb} it {where}{whose}"
    return Remark(host=leg.host, text=text, port=name, rule=rule.name, group=group, is_denied=is_denied)
