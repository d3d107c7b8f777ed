"""`plait events`."""

import time
from collections.abc import Iterable
from contextlib import aclosing
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

import click
import msgspec

from plait.diagnose.live.model import KINDS, Event, LiveCluster, event_of, visible_events
from plait.diagnose.live.summaries import HostSummary
from plait.operations.operation import Context, UsageError, operation
from plait.operations.results import Result
from plait.store import keys
from plait.store.api import Snapshot
from plait.store.follow import Available, Changes, Full, SharedSnapshots, Unavailable, follow
from plait.store.open import refuse_missing

_TAIL = 20
_IN_SHORT = (
    *("group", "router", "service", "address_group", "port", "network", "prefix", "addresses", "host"),
    *("direction", "action", "protocol", "ports", "other_side", "state"),
)
"""The fields that a line shows of an object, unless it shows a change."""


@dataclass(frozen=True, slots=True)
class _EventFilter:
    """Each field that is not empty has patterns, of which one must match."""

    project: str | None
    kinds: tuple[str, ...]
    actions: tuple[str, ...]
    names: tuple[str, ...]
    hosts: tuple[str, ...]
    networks: tuple[str, ...]

    def select(self, events: Iterable[Event]) -> list[Event]:
        return [event for event in visible_events(events, self.project) if self._matches(event)]

    def _matches(self, event: Event) -> bool:
        def related(kind: str) -> str | None:
            return event.name if event.kind == kind else getattr(event.row, kind, None)

        return all(
            value is not None and any(fnmatchcase(value, pattern) for pattern in patterns)
            for value, patterns in (
                (event.kind, self.kinds),
                (event.action, self.actions),
                (event.name, self.names),
                (related("host"), self.hosts),
                (related("network"), self.networks),
            )
            if patterns
        )


@operation(
    "events",
    "plait events --follow",
    "plait events -f --kind port --name 'web-*' -o json",
    "plait events --all-projects --tail 50",
    own_options_first=True,
)
@click.option("-f", "--follow", "follows", is_flag=True, help="Print changes as they happen, until Ctrl-C.")
@click.option(
    "--tail",
    type=click.IntRange(min=0),
    metavar="COUNT",
    help=f"Begin with this many of the most recently written objects [default: {_TAIL}; 0 with --follow].",
)
@click.option(
    "--kind",
    "kinds",
    type=click.Choice(KINDS, case_sensitive=False),
    multiple=True,
    metavar="KIND",
    help=f"Only this kind (repeatable): {', '.join(KINDS)}.",
)
@click.option(
    "--action",
    "actions",
    type=click.Choice(("created", "changed", "deleted"), case_sensitive=False),
    multiple=True,
    help="Only changes of this type, with --follow (repeatable).",
)
@click.option(
    "--name",
    "names",
    multiple=True,
    metavar="PATTERN",
    help="Only objects with a matching name (repeatable).",
)
@click.option(
    "--host", "hosts", multiple=True, metavar="PATTERN", help="Only matching hosts and their ports."
)
@click.option(
    "--network",
    "networks",
    multiple=True,
    metavar="PATTERN",
    help="Only matching networks and their objects.",
)
@click.option("-A", "--all-projects", is_flag=True, help="Show all projects, and the details of hosts.")
async def events(
    context: Context, follows: bool, tail: int | None, all_projects: bool, **patterns: tuple[str, ...]
) -> Result[list[Event]]:
    """Show objects as they are created, changed and deleted, and the states of ports and hosts.

    The store keeps no log: without --follow, the command lists the objects that were written last, as
    'present'. A PATTERN is a name, in which * stands for any text.
    """
    wanted = _EventFilter(None if all_projects else context.project, **patterns)
    if wanted.actions and not follows:
        raise UsageError("the store keeps no past actions", "add --follow, or leave out --action")
    count = tail if tail is not None else 0 if follows else _TAIL

    def send(selected: Iterable[Event]) -> None:
        for event in selected:
            context.send(Result(_plain(event), [_line(event, wanted.project)], is_streamed=True))

    def latest(snapshot: Snapshot, model: LiveCluster) -> list[Event]:
        return wanted.select(_present(snapshot, model))[-count:] if count else []

    store = context.store
    if not follows:
        snapshot = await store.snapshot(keys.ROOT)
        found = latest(
            snapshot, LiveCluster(snapshot.revision, {k: v.value for k, v in snapshot.items.items()})
        )
        if not found:
            await context.refuse_unknown_project()
        return Result(_plain(found), (_line(event, wanted.project) for event in found))
    # A store that is unavailable at the start is an error; a later outage is waited out.
    first = SharedSnapshots(store.snapshots, [keys.ROOT])
    snapshot = await first.snapshot(keys.ROOT)
    refuse_missing(context.store_url)
    async with aclosing(follow(store, keys.ROOT, first=first)) as updates:
        while True:
            match await anext(updates):
                case Full(revision, items):
                    model = LiveCluster(revision, items)
                    send(latest(snapshot, model))
                case Changes(revision, changes):
                    send(wanted.select(model.apply(revision, changes)))
                case Unavailable():
                    context.remark("plait: the store does not answer: waiting for it")
                case Available():
                    context.remark("plait: the store answers again")


def _plain(events: Event | list[Event]) -> Any:
    """Return events as dictionaries and lists; `to_builtins` would keep tuples."""
    return msgspec.json.decode(msgspec.json.encode(events))


def _present(snapshot: Snapshot, model: LiveCluster) -> list[Event]:
    """Return an event for each object, in the order in which their records were last written."""
    found = (
        event_of(row, "present", revision=item.revision if (item := snapshot.items.get(key)) else 0)
        for key, row in model.rows.items()
    )
    return sorted(found, key=lambda event: (event.revision, KINDS.index(event.kind), event.name))


def _line(event: Event, project: str | None) -> str:
    """Like `13:07:09      57  changed  port web-1  state=up`; the time is that of the event's arrival."""
    row = msgspec.to_builtins(event.row)
    if isinstance(event.row, HostSummary) and event.row.details:
        row |= {"labels": event.row.details.labels, "details": event.row.details.problems}
    fields = event.changed or [field for field in _IN_SHORT if row.get(field)]
    details = " ".join(f"{field}={_value(row[field])}" if field in row else field for field in fields)
    name = event.name if event.project in (None, project) else f"{event.project}/{event.name}"
    now = "" if event.action == "present" else time.strftime("%H:%M:%S  ")
    return f"{now}{event.revision:>6}  {event.action}  {event.kind} {name}  {details}".rstrip()


def _value(value: object) -> str:
    """Return a value as one word: other text is quoted, and its control characters are escaped."""
    if isinstance(value, dict):
        value = [f"{key}={each}" for key, each in value.items()]
    text = ",".join(value) if isinstance(value, list | tuple) else "" if value is None else str(value)
    return (text or "-") if text.isprintable() and " " not in text else repr(text)
