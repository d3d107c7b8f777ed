"""Answers of `plait why` as text and as JSON.

They show each direction of a connection with its path and the deciding rules, the backends of a service, and
connections from outside.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from plait.model.engines.containers import CONTAINER, PORT
from plait.model.messages import socket_text

if TYPE_CHECKING:
    from plait.diagnose.connection import Arrival, Passage
    from plait.diagnose.from_outside import Entering
    from plait.diagnose.service import BackendChoice, Served
    from plait.diagnose.to_outside import Leaving
    from plait.intent.lookup.stored_view import Stored
    from plait.model.security.verdict import Judgement

SHOWN_WHOLE = 3
"""The number of backends whose paths are shown; all of them are in the JSON."""


def passage_lines(stored: "Stored", passage: "Passage") -> Iterator[str]:
    """Yield a passage as lines of text."""
    sender = passage.sender
    yield f"  out of {sender.shown_name}{sender.title_aside}: {_judgement(stored, passage.outward)}"
    yield from _passed_over(stored, passage.outward)
    yield f"  way: {_way(passage)}"
    for arrival in passage.arrivals:
        yield from arrival_lines(stored, arrival)


def arrival_lines(stored: "Stored", arrival: "Arrival") -> Iterator[str]:
    """Describe the rule that decides at the receiving port."""
    port = arrival.port
    yield f"  into {port.shown_name}{port.title_aside}: {_judgement(stored, arrival.judgement)}"
    yield from _passed_over(stored, arrival.judgement)


def _judgement(stored: "Stored", judgement: "Judgement") -> str:
    from plait.diagnose.border_paths import is_foreign

    if is_foreign(judgement.port):
        return "not judged: it is beyond the border, and Plait does not know its rules"
    word, rule = "allowed" if judgement.is_allowed else "denied", judgement.rule
    if rule is not None:
        group = f"{stored.name_of('group', rule.group)!r}{stored.title_of('group', rule.group)}"
        return f"{word} by rule {rule.name!r} (priority {rule.priority}) of group {group}"
    if judgement.group is not None:
        group = f"{judgement.group.name!r}{judgement.group.title_aside}"
        return f"{word} by default of group {group}"
    if not judgement.port.security:
        return f"{word}: port security is off, so it is not filtered"
    return (
        f"{word} by default of its groups" if judgement.port.groups else f"{word}: it is in no security group"
    )


def _passed_over(stored: "Stored", judgement: "Judgement") -> Iterator[str]:
    for other in judgement.others:
        rule, group = other.rule, stored.name_of("group", other.rule.group)
        which = f"rule {rule.name!r} ({rule.action}, priority {rule.priority}) of group {group!r}"
        yield f"    not by {which}: {other.reason}"


def _way(passage: "Passage") -> str:
    way = passage.path
    if way.reason:
        return f"none: {way.reason}"
    if way.router is None and passage.leaving is not None:
        return _leaving(passage.leaving)
    if way.router is None:
        return "directly, in the same network"
    router = f"router {way.router.name!r}{way.router.title_aside}"
    if way.is_answered:
        return f"{router} itself"
    if passage.leaving is not None:
        return f"{router}, {_leaving(passage.leaving)}"
    if way.elsewhere is not None:
        learned = way.elsewhere
        vteps = " or ".join(each.vtep for each in learned.via)
        return f"{router}, to the router of {learned.prefix} at VTEP {vteps}"
    hops = " or ".join(dict.fromkeys(address for _, address in way.hops))
    route = "" if way.route is None else f", route {way.route.prefix}"
    return f"{router}{route}, to {hops}"


def _leaving(leaving: "Leaving") -> str:
    out = f"out to network {leaving.network!r}"
    if not leaving.source:
        return out
    by = f" by host {leaving.host!r}" if leaving.host else ""
    to = f", to {leaving.next_hop}" if leaving.next_hop else ""
    return f"{out}{by}, as {leaving.source} ({leaving.whose}){to}"


def passage_json(stored: "Stored", passage: "Passage") -> dict[str, Any]:
    """Return a passage as JSON values."""
    way = passage.path
    return {
        "passes": passage.passes,
        "reason": passage.failure or None,
        "sender_up": passage.is_sender_up,
        "out": judgement_json(stored, passage.outward),
        "has_way": not way.reason,
        "router": None if way.router is None else way.router.name,
        "route": None if way.route is None else way.route.prefix,
        "elsewhere": None
        if way.elsewhere is None
        else {"prefix": way.elsewhere.prefix, "vteps": [each.vtep for each in way.elsewhere.via]},
        "outside": None if passage.leaving is None else _leaving_json(passage.leaving),
        "next_hops": list(dict.fromkeys(address for _, address in way.hops)),
        "in": [judgement_json(stored, arrival.judgement) for arrival in passage.arrivals],
    }


def judgement_json(stored: "Stored", judgement: "Judgement") -> dict[str, Any]:
    """The judgement of one end, for programs."""
    rule, default = judgement.rule, judgement.group
    group = rule.group if rule is not None else default.id if default is not None else None
    return {
        "port": judgement.port.name,
        "container": judgement.port.container_name,
        "direction": str(judgement.direction),
        "allowed": judgement.is_allowed,
        "filtered": judgement.port.security and bool(judgement.port.groups),
        "rule": None if rule is None else rule.name,
        "priority": None if rule is None else rule.priority,
        "group": None if group is None else stored.name_of("group", group),
        "others": [
            {
                "rule": other.rule.name,
                "group": stored.name_of("group", other.rule.group),
                "action": str(other.rule.action),
                "priority": other.rule.priority,
                "reason": other.reason,
            }
            for other in judgement.others
        ],
    }


def _leaving_json(leaving: "Leaving") -> dict[str, Any]:
    return {
        "network": leaving.network,
        "host": leaving.host or None,
        "as": leaving.source or None,
        "floating_address": None if leaving.floating is None else leaving.floating.name,
        "next_hop": leaving.next_hop or None,
        "reason": leaving.reason or None,
    }


def served_lines(stored: "Stored", served: "Served") -> Iterator[str]:
    """Yield the backends that a connection may reach, and the paths to the first few, failing ones first."""
    service, port = served.state.service, served.port
    if port is None:
        yield f"service {service.name}"
        return
    chosen = [each for each in served.choices if each.attempt is not None]
    at = f"{port.number}/{port.protocol}"
    yield f"service {service.name}, {at}: balanced to one of {len(chosen)} of {len(served.choices)} backends"
    width = max((len(each.state.name) for each in served.choices), default=0)
    for choice in served.choices:
        yield f"  {choice.state.name:<{width}}  {_place(choice)}  {_fate(choice)}"
    shown = sorted((each for each in chosen if not each.is_sender), key=lambda each: not each.reason)
    for choice in shown[:SHOWN_WHOLE]:
        yield from _ways(stored, choice)
    if len(shown) > SHOWN_WHOLE:
        yield ""
        yield f"and so on: -o json shows the paths to all {len(shown)} of them"


def _ways(stored: "Stored", choice: "BackendChoice") -> Iterator[str]:
    for name, passage in (("to", choice.there), ("and back from", choice.back)):
        if passage is not None:
            yield ""
            yield f"{name} backend {choice.state.name}"
            yield from passage_lines(stored, passage)
    if choice.arrival is not None:
        yield ""
        yield f"to backend {choice.state.name}"
        yield from arrival_lines(stored, choice.arrival)


def _place(choice: "BackendChoice") -> str:
    attempt = choice.attempt
    if attempt is None:
        return ", ".join(choice.state.backend.ips)
    return socket_text(attempt.target, attempt.number)


def _fate(choice: "BackendChoice") -> str:
    state = choice.state
    if choice.is_sender:
        return "passes: it is the sender itself"
    if choice.attempt is not None:
        return f"does not pass: {choice.reason}" if choice.reason else "passes"
    if choice.excluded:
        return f"gets nothing: it {choice.excluded}"
    if not state.is_alive:
        by = "" if state.checked_by is None else f", checked by host {state.checked_by!r}"
        return f"gets nothing: dead ({state.reason}{by})"
    return (
        "gets nothing new: draining"
        if state.backend.is_draining
        else "gets nothing: it has another IP version"
    )


def entering_lines(stored: "Stored", entering: "Entering") -> Iterator[str]:
    """Yield the ingress path, the owner of the address, and the rule that admits the connection."""
    by = f" by host {entering.host!r}" if entering.host else ""
    if entering.network:
        yield f"in from network {entering.network!r}{by}, from {entering.client}"
    if entering.owner_text:
        number = entering.number if entering.protocol.has_ports else None
        asked = entering.address if number is None else socket_text(entering.address, number)
        yield f"  {asked}: {entering.owner_text}{_onward(entering)}"
    if entering.served is not None:
        yield ""
        yield from served_lines(stored, entering.served)
    if entering.arrival is not None:
        yield from arrival_lines(stored, entering.arrival)


def _onward(entering: "Entering") -> str:
    attempt = entering.attempt
    if attempt is None:
        return ""
    to = attempt.target if not attempt.protocol.has_ports else socket_text(attempt.target, attempt.number)
    whose = "" if entering.port is None else f" of port {entering.port.shown_name}"
    return f" -> {to}{whose}"


# -- for programs


def served_json(stored: "Stored", served: "Served") -> dict[str, Any]:
    """Return a service with the connection's verdict at each of its backends."""
    port = served.port
    return {
        "name": served.state.service.name,
        "id": served.state.service.id,
        "port": None if port is None else {"number": port.number, "target": port.target, "name": port.name},
        "backends": [_choice_json(stored, each) for each in served.choices],
    }


def _choice_json(stored: "Stored", choice: "BackendChoice") -> dict[str, Any]:
    state, attempt = choice.state, choice.attempt
    passages = (choice.there, choice.back)
    there, back = (None if each is None else passage_json(stored, each) for each in passages)
    arrival = choice.arrival
    return {
        "port": state.name,
        "address": None if attempt is None else attempt.target,
        "target": None if attempt is None else attempt.number,
        "weight": state.backend.weight,
        "draining": state.backend.is_draining,
        "alive": state.is_alive,
        "said_by": state.checked_by,
        "chosen": attempt is not None,
        "passes": attempt is not None and not choice.reason,
        "reason": choice.reason or state.reason or (choice.excluded and f"it {choice.excluded}") or None,
        "there": there,
        "back": back,
        "in": None if arrival is None else judgement_json(stored, arrival.judgement),
    }


def entering_json(stored: "Stored", entering: "Entering") -> dict[str, Any]:
    """A connection from outside."""
    attempt, arrival = entering.attempt, entering.arrival
    inside = arrival or entering.served
    return {
        "client": entering.client,
        "address": entering.address,
        "network": entering.network or None,
        "host": entering.host or None,
        "has_way": not entering.reason or (inside is not None and entering.reason == inside.reason),
        "leads_to": entering.owner_text or None,
        "port": None if entering.port is None else entering.port.name,
        "inside": None if attempt is None else attempt.target,
        "inside_port": None if attempt is None or not attempt.protocol.has_ports else attempt.number,
        "in": None if arrival is None else judgement_json(stored, arrival.judgement),
        "service": None if entering.served is None else served_json(stored, entering.served),
        "reason": entering.reason or None,
    }


def ends(text: str) -> Sequence[str]:
    """`ADDRESS`, `ADDRESS:PORT` or `[ADDRESS]:PORT` in two: the port may be ""."""
    if text.startswith("["):
        address, _, rest = text[1:].partition("]")
        return address, rest.removeprefix(":")
    address, colon, number = text.rpartition(":")
    has_port = colon and ":" not in address.removeprefix(PORT).removeprefix(CONTAINER)
    return (address, number) if has_port and address + colon not in (PORT, CONTAINER) else (text, "")
