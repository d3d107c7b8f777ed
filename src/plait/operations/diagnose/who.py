"""`plait who`: who may reach a port, and by which rule? Of other projects it shows only addresses."""

from collections.abc import Iterator, Sequence
from typing import TypedDict

import click

from plait.diagnose.border_paths import is_foreign
from plait.diagnose.who import Reachers
from plait.diagnose.who import who as ask
from plait.diagnose.who.inside import ALL_PORTS, Allowed, AllowedSender, TrafficFilter
from plait.intent.errors import counted
from plait.intent.lookup.stored_view import Stored
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait.model.spelling import KnownProtocol
from plait.operations.diagnose.why import PROTOCOLS
from plait.operations.operation import Context, UsageError, names_of, operation
from plait.operations.results import Block, Columns, Result, Row, Table

INSIDE = Columns(
    ("from", "address", "network", "traffic", "rule"), wide=("host", "to_address"), spare=("network",)
)
INSIDE_OF_SEVERAL = Columns(
    ("from", "address", "network", "to_address", "traffic", "rule"), wide=("host",), spare=("address",)
)
FOREIGN = Columns(("address", "vtep", "network", "to_address", "traffic", "rule"), spare=("network",))
OUTSIDE = Columns(("clients", "to_address", "traffic", "rule"), if_any=("without",))


class AllowedRow(TypedDict):
    """Traffic that passes, and the receiver's rule that lets it in; None: a default does.

    `protocol` may be "any", or "other": all `besides` some. `ports` None means all, and of ICMP a ping.
    """

    protocol: str
    ports: str | None
    besides: list[str]
    rule: str | None
    group: str | None


class SourceRow(TypedDict):
    """A sender, by one pair of addresses. A port of another project has only these.

    `vtep`: the sender is a foreign machine behind this VTEP.
    """

    name: str | None
    container: str | None
    id: str | None
    network: str | None
    host: str | None
    vtep: str | None
    address: str
    to_address: str
    allowed: list[AllowedRow]


class ClientsRow(TypedDict):
    """An external prefix, `without` some parts. `all_hosts`: other hosts forward to the port, too."""

    clients: str
    without: list[str]
    to_address: str
    all_hosts: bool
    allowed: list[AllowedRow]


class ReachedRow(TypedDict):
    """One of the ports in question. `reason`: why no sender can reach it, whatever the rules are."""

    name: str
    container: str | None
    id: str
    network: str
    addresses: list[str]
    reason: str | None


class WhoAnswer(TypedDict):
    """All senders that may reach any of `ports`; `port` is the first. `reason`: why none can at all."""

    port: str
    port_id: str
    ports: list[ReachedRow]
    reason: str | None
    notes: list[str]
    sources: list[SourceRow]
    outside: list[ClientsRow]


@operation("who", "plait who db-1", "plait who db-1 --port 5432 -q")
@click.argument("target", metavar="PORT", shell_complete=names_of("port"))
@click.option(
    "--port",
    "number",
    type=click.IntRange(0, 65535),
    metavar="NUMBER",
    help="Only to this port of the endpoint.",
)
@click.option(
    "--protocol", type=PROTOCOLS, help="Only by this protocol [default: tcp with --port, else all]."
)
async def who(
    context: Context, target: str, number: int | None, protocol: KnownProtocol | None
) -> Result[WhoAnswer]:
    """Who may reach a port or a container, and by which rule?

    The command lists the ports and the external clients for which 'plait why' finds that a connection passes:
    the rules of both ends allow it, and there is a route in both directions. Ports of other projects appear
    as addresses. A container's name, or PROJECT/SERVICE of Compose, means all its ports.
    """
    usual = None if number is None else Protocol.TCP
    only = TrafficFilter(usual if protocol is None else protocol.protocol, number)
    if only.protocol is not None and not only.protocol.has_ports and number is not None:
        raise UsageError(f"{only.protocol} has no ports", "leave --port out, or choose another --protocol")
    answer = _answer(await ask(context.store, context.project, target, only))
    senders = dict.fromkeys([*_senders(answer), *(each["clients"] for each in answer["outside"])])
    return Result(answer, _text(answer, target), named=[{"name": each} for each in senders])


# -- for programs


def _answer(of_ports: Sequence[Reachers]) -> WhoAnswer:
    first, rows = of_ports[0], [_source_row(found, each) for found in of_ports for each in found.sources]
    # Names of other projects must not even decide the order.
    rows.sort(
        key=lambda row: (row["name"] is None, row["container"] or row["name"] or "", span(row["address"]))
    )
    reason = first.reason if all(each.reason for each in of_ports) else None
    notes = (note for each in of_ports for note in (each.reason, *each.notes) if note and note != reason)
    return {
        "port": first.port.name,
        "port_id": first.port.id,
        "ports": [_reached_row(each) for each in of_ports],
        "reason": reason,
        "notes": list(dict.fromkeys(notes)),
        "sources": rows,
        "outside": [
            {
                "clients": each.prefix,
                "without": list(each.without),
                "to_address": each.to_address,
                "all_hosts": each.is_at_all_hosts,
                "allowed": [_allowed_row(found.stored, one) for one in each.allowed],
            }
            for found in of_ports
            for each in found.outside
        ],
    }


def _reached_row(found: Reachers) -> ReachedRow:
    port = found.port
    return {
        "name": port.name,
        "container": port.container_name,
        "id": port.id,
        "network": found.stored.name_of("network", port.network),
        "addresses": list(port.ips),
        "reason": found.reason or None,
    }


def _source_row(found: Reachers, source: AllowedSender) -> SourceRow:
    port, is_own = source.port, source.port.project == found.port.project
    return {
        "name": port.name if is_own else None,
        "container": port.container_name if is_own else None,
        "id": port.id if is_own else None,
        "network": found.stored.name_of("network", port.network) if is_own else None,
        "host": port.host if is_own else None,
        "vtep": found.stored.hosts[port.host or ""].vtep if is_own and is_foreign(port) else None,
        "address": source.address,
        "to_address": source.to_address,
        "allowed": [_allowed_row(found.stored, each) for each in source.allowed],
    }


def _allowed_row(stored: Stored, allowed: Allowed) -> AllowedRow:
    traffic, rule = allowed
    ports = None if traffic.ports == ALL_PORTS else "-".join(map(str, sorted(set(traffic.ports))))
    return {
        "protocol": "other" if traffic.besides else str(traffic.protocol),
        "ports": ports if traffic.icmp is None else "type {} code {}".format(*traffic.icmp),
        "besides": [str(each) for each in traffic.besides],
        "rule": None if rule is None else rule.name,
        "group": None if rule is None else stored.name_of("group", rule.group),
    }


# -- for people


def _text(answer: WhoAnswer, target: str) -> Iterator[Block]:
    count = len(set(_senders(answer)))
    some = [counted(count, "sender")] if count else []
    some += ["clients outside"] if answer["outside"] else []
    yield f"{' and '.join(some) or 'nobody'} may reach {_called(answer['ports'], target)}"
    if answer["reason"]:
        yield f"  because {answer['reason']}"
    yield from (f"  note: {note}" for note in answer["notes"])
    senders = [
        {**each, "from": each["container"] or each["name"] or "(other project)", **line}
        for each in answer["sources"]
        for line in _by_rule(each["allowed"])
    ]
    outside = [
        {**each, "to_address": each["to_address"] + (" (all hosts)" if each["all_hosts"] else ""), **line}
        for each in answer["outside"]
        for line in _by_rule(each["allowed"])
    ]
    inside = [row for row in senders if not row["vtep"]]
    yield Table(inside, INSIDE if len(answer["ports"]) == 1 else INSIDE_OF_SEVERAL, "inside")
    yield Table([row for row in senders if row["vtep"]], FOREIGN, "beyond the border")
    yield Table(outside, OUTSIDE, "outside")


def _called(ports: Sequence[ReachedRow], target: str) -> str:
    """One port of a container is named with its network, because the container may be open in another."""
    first = ports[0]
    if len(ports) > 1 or target == first["container"]:
        return target
    return f"{first['container']} in network {first['network']}" if first["container"] else first["name"]


def _senders(answer: WhoAnswer) -> list[str]:
    return [each["container"] or each["name"] or each["address"] for each in answer["sources"]]


def _by_rule(allowed: list[AllowedRow]) -> Iterator[Row]:
    traffic: dict[str, list[str]] = {}
    for each in allowed:
        rule = "(by default)" if each["rule"] is None else f"{each['group']}/{each['rule']}"
        unusual = [name for name in each["besides"] if name not in tuple(Protocol)]
        detail = f"than {'/'.join(unusual)}" if unusual else each["ports"] or ""
        traffic.setdefault(rule, []).append(f"{each['protocol']} {detail}".rstrip())
    return ({"rule": rule, "traffic": ", ".join(texts)} for rule, texts in traffic.items())
