"""`plait observe`: connections that are allowed and packets that are dropped, on all hosts."""

import asyncio
import math
import time
import typing
from contextlib import suppress
from typing import Any

import click

from plait.api.resource import ApiExtension, P, Resource
from plait.features.observe.inquiry import Inquiry, NameCache, inquire, selector
from plait.features.observe.rows import (
    DropsRow,
    FlowRow,
    HostsRow,
    ObserveAnswer,
    drops_line,
    drops_row,
    flow_line,
    flow_row,
    hosts_row,
    silent_lines,
)
from plait.intent.errors import counted, some
from plait.model import spelling
from plait.model.health.observation import Filter, Stage, Verdict
from plait.model.security.policy import Protocol
from plait.model.spelling import KnownProtocol
from plait.operations.operation import Context, UsageError, names_of, operation
from plait.operations.parameters import PORTS, SECONDS, ProtocolName, Written
from plait.operations.results import Block, Columns, Result, Table
from plait.store.api import StoreError
from plait.store.open import refuse_missing

USUAL_S, LONGEST_S = 5.0, 60.0
"""The time of an observation without --follow, whose answer is one document."""
_TOTALS_EVERY_S = 5.0
_VERDICTS = {
    **dict.fromkeys(("allowed", "accept", "accepted", "forwarded"), Verdict.ALLOW),
    **dict.fromkeys(("dropped", "deny", "denied"), Verdict.DROP),
}


def _verdict(text: str) -> Verdict:
    return _VERDICTS.get(text.strip().lower()) or spelling.choice(Verdict, text, "verdict")


_PORT_NAMES = names_of("port")
duration_option = click.option(
    "--for",
    "duration_s",
    type=SECONDS,
    metavar="TIME",
    help=f"End after this time [default: {USUAL_S:g}s; never with --follow].",
)


@operation(
    "observe",
    "plait observe --follow --from web --verdict drop",
    "plait observe --endpoint db-1 --port 5432 --for 30s",
    "plait observe --from group:web --to 192.0.2.0/24 -o json",
)
@click.option(
    "--from",
    "sources",
    multiple=True,
    metavar="END",
    shell_complete=_PORT_NAMES,
    help="Only traffic from END (repeatable).",
)
@click.option(
    "--to",
    "destinations",
    multiple=True,
    metavar="END",
    shell_complete=_PORT_NAMES,
    help="Only traffic to END (repeatable).",
)
@click.option(
    "--endpoint",
    "endpoints",
    multiple=True,
    metavar="END",
    shell_complete=_PORT_NAMES,
    help="Only traffic from or to END (repeatable).",
)
@click.option("--verdict", type=Written("verdict", _verdict), metavar="allow|drop", help="Only this verdict.")
@click.option("--protocol", type=ProtocolName(Protocol), default="any", help="Only this IP protocol.")
@click.option(
    "--port", "ports", type=PORTS, metavar="PORTS", help="Only traffic to these ports, like 443, 8000-8099."
)
@click.option(
    "-f",
    "--follow",
    "follows",
    is_flag=True,
    help="Keep running until Ctrl-C. JSON output has one object on each line.",
)
@duration_option
async def observe(
    context: Context,
    *,
    verdict: Verdict | None,
    protocol: KnownProtocol,
    ports: tuple[int, int] | None,
    follows: bool,
    duration_s: float | None,
    **ends: tuple[str, ...],
) -> Result[ObserveAnswer]:
    """Show connections that are allowed and packets that are dropped, on all hosts, with the reason.

    An END is a container, port, security group, network, address or prefix; port:NAME, group:NAME and
    network:NAME tell equal names apart. Under heavy traffic the lines are samples, but the counts of drops
    are exact. Nothing is recorded before the command starts.
    """
    lasts_s = lasting_s(duration_s, follows=follows)
    if context.form == "name":
        raise UsageError("packets have no names", "choose -o table, json or yaml")
    store, project = context.store, context.project
    refuse_missing(context.store_url)
    await context.refuse_unknown_project()
    filter = Filter(
        source=await selector(store, project, ends["sources"]),
        destination=await selector(store, project, ends["destinations"]),
        endpoint=await selector(store, project, ends["endpoints"]),
        verdict=verdict,
        protocol=str(protocol.protocol),
        family=protocol.family,
        ports=ports,
    )
    form = _Text(context, verdict) if context.is_for_people else _Stream(context) if follows else _Document()
    async with inquire(store, project, filter) as inquiry:
        observer = Observer(inquiry, NameCache(store, project), form)
        try:
            await observer.run(lasts_s)
        except BaseException:
            # The caller gets the counts at any end: also after Ctrl-C, or the loss of the store.
            context.send(observer.result())
            raise
        return observer.result()


class Form(typing.Protocol):
    """An output format: it takes each row, and makes the result at the end."""

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None: ...

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[Any]: ...


class Observer:
    """Passes the reports of an observation to an output format."""

    def __init__(self, inquiry: Inquiry, names: NameCache, form: Form) -> None:
        self._inquiry = inquiry
        self._names = names
        self._form = form
        self._hosts: tuple[list[str], dict[str, str]] | None = None
        self._missed: set[str] = set()
        self._shown = self._total = 0

    async def run(self, lasts_s: float) -> None:
        """Observe for a time."""
        deadline = time.monotonic() + lasts_s
        try:
            while time.monotonic() < deadline:
                await self.pass_on()
                await self._inquiry.receive(deadline)
            await self.finish()
        except asyncio.CancelledError:
            with suppress(StoreError):
                await self.finish()
            raise

    def result(self) -> Result[Any]:
        return self._form.end(self._hosts_row(), self._drops_row())

    async def finish(self) -> None:
        """Ask the hosts for their last reports, and pass them on."""
        await self._inquiry.reach(Stage.END)
        await self.pass_on(is_last=True)

    async def pass_on(self, *, is_last: bool = False) -> None:
        """Give the output format the rows of all reports, except those that wait for a container's name."""
        if (hosts := (self._inquiry.answering, self._inquiry.silent)) != self._hosts:
            self._hosts = hosts
            self._missed.update(self._inquiry.silent)
            self._form.add(self._hosts_row())
        samples, drops = self._inquiry.samples, self._inquiry.drops
        await self._names.read([sample for _, sample in samples], (cause for _, cause in drops))
        waiting = []
        for host, sample in sorted(samples, key=lambda each: each[1].time):
            if not is_last and self._names.awaits_name(sample):
                waiting.append((host, sample))
                continue
            self._shown += sample.packets if sample.verdict is Verdict.DROP else 0
            self._form.add(flow_row(host, sample, self._names))
        samples[:] = waiting  # Only now: Ctrl-C may come while the names are read.
        if drops.total() != self._total and not waiting:
            self._total = drops.total()
            self._form.add(self._drops_row())

    def _hosts_row(self) -> HostsRow:
        return hosts_row(self._inquiry.answering, self._inquiry.silent, now=time.time())

    def _drops_row(self) -> DropsRow:
        incomplete = self._missed | self._inquiry.interrupted
        return drops_row(
            self._inquiry.drops, self._names, shown=self._shown, incomplete=incomplete, now=time.time()
        )


class _Text:
    """Sends each report, a running total while drops are sampled, and a table at the end."""

    def __init__(self, context: Context, verdict: Verdict | None) -> None:
        self._context = context
        self._verdict = verdict
        self._left_out, self._total_at = 0, -math.inf

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None:
        if row["type"] == "flow":
            self._context.send(Result(row, [flow_line(row)]))
        elif row["type"] == "hosts":
            observing = f"observing on {counted(len(row['answering']), 'host')}"
            self._context.send(Result(row, [observing, *silent_lines(row["silent"])]))
        elif (
            row["total"] - row["shown"] > self._left_out
            and time.monotonic() > self._total_at + _TOTALS_EVERY_S
        ):
            self._left_out, self._total_at = row["total"] - row["shown"], time.monotonic()
            self._context.send(Result(row, [f"so far {drops_line(row)}"]))

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[Any]:
        counts = [{**each, "reason": each["text"]} for each in drops["counts"]]
        text: list[Block] = [Table(counts, Columns(("packets", "host", "reason")), drops_line(drops))]
        if not counts and self._verdict is not Verdict.ALLOW:
            text += ["", drops_line(drops)]
        if drops["incomplete"]:
            text.append(f"{some('host', drops['incomplete'], shown=10)} did not observe all the time")
        return Result(drops, text)


class _Stream:
    """A document for each row."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None:
        self._context.send(Result(row, is_streamed=True))

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[Any]:
        return Result(drops, is_streamed=True)


class _Document:
    """One document at the end."""

    def __init__(self) -> None:
        self._flows: list[FlowRow] = []

    def add(self, row: HostsRow | FlowRow | DropsRow) -> None:
        if row["type"] == "flow":
            self._flows.append(row)

    def end(self, hosts: HostsRow, drops: DropsRow) -> Result[Any]:
        return Result(ObserveAnswer(hosts=hosts, flows=self._flows, drops=drops))


API = ApiExtension([Resource("GET", P + "/observations", observe)], "events")


def lasting_s(duration_s: float | None, *, follows: bool) -> float:
    """Return how long a command observes. Raises UsageError."""
    lasts_s = duration_s if duration_s is not None else math.inf if follows else USUAL_S
    if not follows and lasts_s > LONGEST_S:
        raise UsageError(f"--for {lasts_s:g}s is more than {LONGEST_S:g}s", "add --follow")
    return lasts_s
