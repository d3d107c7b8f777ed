"""`plait flows`: the flows of a host's switch, table by table, and their owners."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NotRequired, TypedDict, cast

import click

from plait.model.entities import KERNEL_FORWARDS
from plait.model.messages import Message
from plait.operations.lists import filter_option, sort_option
from plait.operations.operation import (
    CommandError,
    Context,
    UsageError,
    agent_socket,
    object_option,
    operation,
)
from plait.operations.results import Columns, Result, Table
from plait.operations.selection import Selection

if TYPE_CHECKING:
    from plait.intent import Intent
    from plait.intent.lookup.stored_view import Stored

COLUMNS = ("state", "table_name", "priority", "packets", "app", "owner", "flow")


class SwitchFlowRow(TypedDict):
    """A flow with its owner. `in_step`: the switch has it. Flows computed from the store have no counters."""

    table: int
    table_name: str
    priority: int
    match: str
    actions: str
    app: str
    owner_kind: str
    owner: str
    owner_name: NotRequired[str]
    packets: int | None
    bytes: int | None
    in_step: bool | None


class FastRow(TypedDict):
    """A connection on the fast path. `to` is the other host's address; None: it ends here."""

    protocol: str
    source: str
    destination: str
    to: str | None
    devices: list[int]
    sender: int | None
    packets: int
    bytes: int
    ports: list[str]
    packet_bytes: int | None


@operation(
    "flows", "plait flows --port web-1 --sort -packets", "plait flows --from-store --host h2 --table l2"
)
@agent_socket
@object_option("--host", help="Host whose flows are shown [default: this one].")
@object_option("--port", help="Only the flows of this port.")
@object_option("--network", help="Only the flows of this network and its ports.")
@click.option("--table", metavar="TABLE", help="Only the flows of this table: a name or number.")
@click.option(
    "--from-store",
    is_flag=True,
    help="Compute the flows from the store, without an agent and without counters.",
)
@click.option(
    "--fast",
    is_flag=True,
    help="Instead, list the connections that bypass the switch (the agent's option fast_path).",
)
@filter_option
@sort_option
async def flows(
    context: Context,
    host: str | None,
    port: str | None,
    network: str | None,
    table: str | None,
    from_store: bool,
    fast: bool,
    **asked: tuple[str, ...],
) -> Result[list[SwitchFlowRow] | list[FastRow]]:
    """List the OpenFlow flows of a host, with the table, app and owner of each.

    On a terminal, long flows are cut at its width; in a pipe or file they are whole. The command queries this
    host's agent. For another host, use --from-store.
    """
    selection = Selection(tuple((FastRow if fast else SwitchFlowRow).__annotations__), {}, asked)
    wanted_table = None if table is None else _table(table)
    if from_store and host is None:
        raise UsageError("--from-store needs --host", "it does not ask the agent for this host's name")

    if fast:
        if from_store or table is not None:
            raise UsageError("--fast shows connections of this host", "leave out --from-store and --table")
        return _of_fast_path(selection.of(await _ways(context, host, port, network)))
    from plait.intent.lookup.reading import read_of_host

    intent = context.intent
    if from_store:
        assert host is not None
        await intent.hosts.get(host)
        stored = await read_of_host(intent.store, host)
        rows = _compiled(stored, host)
    else:
        answer = await _call(context, "flows", host)
        stored, rows = await read_of_host(intent.store, answer["host"]), answer["flows"]
    keep = await _filter(intent, stored, port, network)
    rows = [row for row in rows if keep(row) and wanted_table in (None, row["table"])]
    rows = selection.of(
        [row | {"owner_name": stored.name_of(row["owner_kind"], row["owner"])} for row in rows]
    )
    return Result(rows, _text(rows), "owner_name")


def _table(text: str) -> int:
    """Return the number of a table. Raises UsageError, which lists the tables."""
    from plait.flows.pipeline import Table

    for table in Table:
        if text.lower() in (table.name.lower(), str(table.value)):
            return table.value
    raise UsageError(
        f"there is no table {text!r}", f"choose {', '.join(table.name.lower() for table in Table)}"
    )


async def _call(context: Context, what: str, host: str | None) -> dict[str, Any]:
    """Return the answer of this host's agent, which must be that of `host`. Raises ClickException."""
    from plait.agent.api.calls import CallFailed, NoAgent

    is_in_store = what == "flows"
    try:
        answer: dict[str, Any] = await context.call(what)
    except NoAgent as error:
        message = Message.quoting(error)
        if is_in_store:
            message = message.or_else("'plait flows --from-store --host HOST'")
        raise CommandError(message.problem, message.remedy) from None
    except CallFailed as error:
        raise click.ClickException(str(error)) from None
    if host not in (None, answer["host"]):
        raise CommandError(
            f"the agent here is that of host {answer['host']!r}",
            f"--from-store shows what {host!r} should have" if is_in_store else f"run this on {host!r}",
        )
    return answer


async def _ways(context: Context, host: str | None, port: str | None, network: str | None) -> list[FastRow]:
    """Return the connections on the fast path, of a port or a network. Raises NotFound."""
    answer = await _call(context, "fast_path", host)
    if answer["state"].startswith("off"):
        raise CommandError(
            f"the fast path of host {answer['host']!r} is {answer['state']}",
            "set the agent's option fast_path = 'on', and restart the agent"
            if answer["state"] in ("off", KERNEL_FORWARDS)
            else "see the agent's option fast_path",
        )
    intent = context.intent
    ports = {each.id: each for each in await intent.ports.list(network=network)}
    wanted = ports.keys() if port is None else {each.id for each in await intent.lookup.ports(port)}
    ways: list[FastRow] = sorted(answer["ways"], key=_by_client_port)
    names = {id: each.name for id, each in ports.items()}
    return [
        {**way, "ports": [names.get(id, id) for id in way["ports"]]}
        for way in ways
        if (port, network) == (None, None) or wanted & set(way["ports"])
    ]


def _by_client_port(way: FastRow) -> tuple[int, int]:
    """Keep the two directions of a connection together, the client's first."""
    source, destination = (int(end.rpartition(" ")[2]) for end in (way["source"], way["destination"]))
    return max(source, destination), destination


def _of_fast_path(ways: list[FastRow]) -> Result[list[FastRow]]:
    rows = [{**way, "ports": ", ".join(way["ports"]), "to": way["to"] or "this host"} for way in ways]
    columns = ("ports", "protocol", "source", "destination", "to", "packets", "bytes", "packet_bytes")
    return Result(
        ways, [Table(rows, Columns(columns, spare=("packet_bytes", "bytes")))], "source destination"
    )


def _compiled(stored: "Stored", host: str) -> list[SwitchFlowRow]:
    """Return the flows of a fresh compile of the store's view."""
    from plait.compile import flow_row
    from plait.diagnose.path import SimulatedHost
    from plait.flows.flow import Flow
    from plait.flows.matches import version_of
    from plait.model.view.records import Change, TunnelSenders

    view, live = stored.view(host), stored.hosts.get(host)
    if live and live.is_upgraded and not live.encryption:  # Only the agent has this record.
        view.apply([Change(TunnelSenders, "", TunnelSenders(version_of(live.vtep)))])
    site = SimulatedHost(view)
    rows: list[SwitchFlowRow] = []
    for key, entry in sorted(site.compiler.flows.items()):
        flow = Flow(key, entry.instructions)
        row = flow_row(flow, entry, *site.texts(flow, partial(stored.name_of, "station")))
        rows.append(cast("SwitchFlowRow", row | dict.fromkeys(("packets", "bytes", "in_step"))))
    return rows


async def _filter(
    intent: "Intent", stored: "Stored", port: str | None, network: str | None
) -> Callable[[SwitchFlowRow], bool]:
    """Select the flows of the owners that were asked for. Raises NotFound."""
    if port is None and network is None:
        return lambda row: True
    owners: set[tuple[str, str]] = set()
    if port is not None:
        owners |= {("station", each.id) for each in await intent.lookup.ports(port)}
    if network is not None:
        id = (await intent.networks.get(network)).id
        owners.add(("network", id))
        owners |= {("station", each.id) for each in stored.ports.values() if each.network == id}
    return lambda row: (row["owner_kind"], row["owner"]) in owners


def _text(rows: list[SwitchFlowRow]) -> Iterator[Table]:
    left_out = set()
    if all(row["in_step"] is not False for row in rows):
        left_out.add("state")
    if all(row["packets"] is None for row in rows):
        left_out.add("packets")
    shown = [
        {
            **row,
            "state": "ok" if row["in_step"] else "pending",
            "owner": row["owner_name"],
            "flow": f"{row['match'] or 'any'} -> {row['actions']}",
        }
        for row in rows
    ]
    columns = [column for column in COLUMNS if column not in left_out]
    # A terminal needs its width for the flow, whose app seldom differs from its table's.
    yield Table(shown, Columns(columns, roomy=("app",)))
