"""`plait traffic`: the flows of a project between its groups, services and outside names."""

import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click

from plait.api.resource import ApiExtension, P, Resource
from plait.features.observe.inquiry import Inquiry, NameCache, inquire
from plait.features.observe.operations import Observer, duration_option, lasting_s
from plait.features.observe.rows import DropsRow, FlowRow, HostsRow, drops_line, silent_lines
from plait.features.suggest.edges import fold, is_conclusive
from plait.features.traffic.annotator import Annotator
from plait.features.traffic.rows import FlowsRow, MembersRow, NodeFlowRow, NodesRow, TrafficAnswer
from plait.intent.errors import counted, some
from plait.model.health.observation import Filter
from plait.operations.operation import Context, UsageError, operation
from plait.operations.results import Block, Columns, Result, Table
from plait.store.open import refuse_missing

HEARTBEAT_S = 15.0
"""A stream repeats its hosts, because a browser can't tell a quiet project from an unreachable server."""
_REMEMBERED = 10_000


@operation("traffic", "plait traffic --for 30s", "plait traffic --follow -o json")
@click.option(
    "-f",
    "--follow",
    "follows",
    is_flag=True,
    help="Print each edge when it appears, until Ctrl-C. JSON output has all flows.",
)
@duration_option
async def traffic(context: Context, *, follows: bool, duration_s: float | None) -> Result[TrafficAnswer]:
    """Show who talks to whom: connections and drops between groups, services and outside names.

    The web UI draws the same as a graph. In JSON, each drop has the commands that would allow it.
    'plait observe' filters and shows single connections.
    """
    lasts_s = lasting_s(duration_s, follows=follows)
    if context.form == "name":
        raise UsageError("edges have no names", "choose -o table, json or yaml")
    refuse_missing(context.store_url)
    await context.refuse_unknown_project()
    async with inquire(context.store, context.project, Filter()) as inquiry:
        form = (_Stream if follows else _Document)(context, inquiry)
        observer = Observer(inquiry, NameCache(context.store, context.project), form)
        deadline = time.monotonic() + lasts_s
        while time.monotonic() < deadline:
            await observer.pass_on()
            await form.flush()
            await inquiry.receive(deadline)
        await observer.finish()
        await form.flush()
        return observer.result()


class _Document:
    """One document or table at the end."""

    def __init__(self, context: Context, inquiry: Inquiry) -> None:
        self._inquiry = inquiry
        self._annotator = Annotator(context.intent)
        self._arrived: list[FlowRow] = []
        self._flows: list[NodeFlowRow] = []

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None:
        if row["type"] == "flow":
            self._arrived.append(row)

    async def flush(self) -> None:
        arrived, self._arrived = self._arrived, []
        await self._annotator.refresh(arrived)
        self._flows += await self._annotator.rows(arrived)

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[TrafficAnswer]:
        edges = [
            {
                "from": edge.source.name,
                "to": edge.destination.name,
                "traffic": f"{edge.protocol} {edge.ports_text}".strip(),
                "allowed": counts.allowed,
                "dropped": counts.dropped,
                "last_reason": counts.last["text"],
            }
            for edge, counts in sorted(fold(self._flows, self._annotator.directory.nodes).items())
        ]
        text: list[Block] = [Table(edges, Columns(tuple(edges[0]))) if edges else "no traffic was seen"]
        nodes, saturated = self._annotator.nodes, sorted(self._inquiry.saturated)
        answer = TrafficAnswer(hosts=hosts, nodes=nodes, flows=self._flows, saturated=saturated, drops=drops)
        return Result(answer, [*text, *silent_lines(hosts["silent"]), *_totals(drops, saturated)])


class _Stream:
    """A document for each row; for people, a line for each edge."""

    def __init__(self, context: Context, inquiry: Inquiry) -> None:
        self._inquiry = inquiry
        self._context = context
        self._annotator = Annotator(context.intent)
        self._arrived: list[FlowRow] = []
        self._nodes: list[MembersRow] | None = None
        self._hosts: HostsRow | None = None
        self._drops: DropsRow | None = None
        self._heartbeat_at = 0.0
        self._saturated: set[str] = set()
        self._printed: set[str] = set()

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None:
        if row["type"] == "flow":
            self._arrived.append(row)
        elif row["type"] == "drops":
            self._drops = row
        else:
            self._hosts = row
            self._send(
                row, [f"observing on {counted(len(row['answering']), 'host')}", *silent_lines(row["silent"])]
            )

    async def flush(self) -> None:
        arrived, self._arrived = self._arrived, []
        if await self._annotator.refresh(arrived) and (nodes := self._annotator.nodes) != self._nodes:
            self._nodes = nodes
            self._send(NodesRow(type="nodes", nodes=nodes))
        if flows := await self._annotator.rows(arrived):
            saturated = sorted(self._inquiry.saturated)
            self._saturated.update(saturated)
            self._inquiry.saturated.clear()
            self._send(FlowsRow(type="flows", flows=flows, saturated=saturated), self._new_lines(flows))
        if self._drops is not None:
            self._send(self._drops)
            self._drops = None
        if self._hosts is not None and time.monotonic() >= self._heartbeat_at:
            self._send(self._hosts)

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[Any]:
        return Result(drops, _totals(drops, sorted(self._saturated)), is_streamed=True)

    def _send(self, row: object, text: Iterable[str] = ()) -> None:
        self._heartbeat_at = time.monotonic() + HEARTBEAT_S
        self._context.send(Result(row, text, is_streamed=True))

    def _new_lines(self, flows: Sequence[NodeFlowRow]) -> Iterator[str]:
        if len(self._printed) > _REMEMBERED:
            self._printed.clear()
        for flow in filter(is_conclusive, flows):
            service = f"{flow['protocol']} {flow['destination']['port'] or ''}".strip()
            ends = f"{flow['from_node']['name']} -> {flow['to_node']['name']}"
            if (line := f"{flow['verdict']:<5}  {ends}  {service}  {flow['text']}") not in self._printed:
                self._printed.add(line)
                yield line


def _totals(drops: DropsRow, saturated: Sequence[str]) -> Iterator[str]:
    yield drops_line(drops)
    if saturated:
        yield f"{some('host', saturated, shown=10)} reported only samples: edges may be missing"


API = ApiExtension([Resource("GET", P + "/traffic", traffic)], "events")
