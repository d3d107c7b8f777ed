"""`plait maintenance`: an acceptance of all problems that a host or an application causes, for a time."""

import time
from collections.abc import Collection
from typing import Literal, TypedDict

import click
from msgspec.structs import replace

from plait.features.alerts.acceptances import LONGEST_MAINTENANCE_S, InForce, change, check_texts
from plait.intent.cluster.host_states import host_states
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import NotFound
from plait.model.compose.applications import Application
from plait.model.health.accepted_problems import MAINTENANCE, Acceptance, AcceptedProblems
from plait.model.health.causes import APPLICATION, application_scope, host_scope
from plait.model.messages import first_of
from plait.model.spelling import seconds_text
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.parameters import SECONDS
from plait.operations.results import Columns, Result, tabulated
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_object, readable

_USUAL_S = 3600
_NAMES_SHOWN = 10


class MaintenanceRow(TypedDict):
    """The maintenance of an `object` like "host:h1", "application:shop" or "application:PROJECT/shop"."""

    object: str
    state: Literal["active", "ended"]
    started: str | None
    until: str | None
    reason: str | None


maintenance = Operations("maintenance", "Announce planned work on a host or an application.")


@maintenance.operation(
    "start", "plait maintenance start h2 --for 30m", "plait maintenance start shop --reason 'new database'"
)
@click.argument("name")
@click.option("--for", "for_s", type=SECONDS, help="How long, like 30m or 2d [default: 1h].")
@click.option("--reason", default="", metavar="TEXT", help="A note for the list and the web UI.")
async def start(context: Context, name: str, *, for_s: float | None, reason: str) -> Result[MaintenanceRow]:
    """Accept the problems of a host or a Compose project for a time, with their consequences.

    Problems that are left at the end are sent. Repeat the command to change the end. If a host and an
    application have the same NAME, write host:NAME or application:NAME.
    """
    lasts_s = _USUAL_S if for_s is None else for_s
    if not 1 <= lasts_s <= LONGEST_MAINTENANCE_S:
        raise UsageError(f"maintenance can't last {seconds_text(lasts_s)}", "choose 1s to 30d")
    check_texts(name, reason or "none")
    known = await _scopes(context.store)
    if (scope := _find(name, context.project, known)) is None:
        kind, _, application = name.partition(":")
        if kind != APPLICATION or not application.rpartition("/")[2]:
            names = ", ".join(first_of(sorted(known, reverse=True), _NAMES_SHOWN)) or "none"
            raise NotFound(
                f"{name!r} is neither a host nor an application (known: {names})",
                "correct it, or write application:NAME for a project that has no containers now",
            )
        scope = _application(application, context.project)
        context.warn(f"no running host has containers of {application!r}: check the name")

    def add(acceptances: InForce) -> Acceptance:
        now = time.time()
        begun = acceptances.get((MAINTENANCE, scope)) or Acceptance(code=MAINTENANCE, object=scope, since=now)
        acceptances[MAINTENANCE, scope] = replace(begun, until=now + lasts_s, reason=reason or begun.reason)
        return acceptances[MAINTENANCE, scope]

    started = await change(context.store, add)
    return Result(
        _row(started), [f"{started.title} is in maintenance until {utc_text(started.until)}"], "object"
    )


@maintenance.operation("end", "plait maintenance end h2")
@click.argument("name")
async def end(context: Context, name: str) -> Result[MaintenanceRow]:
    """End maintenance before its time, so that problems count again. It may have ended already."""
    last = {entry.object: entry for entry in await _read(context.store)}
    active = [scope for scope, entry in last.items() if entry.is_in_force(time.time())]
    scope = _find(name, context.project, active) or _find(name, context.project, last)
    if scope is None:
        raise NotFound(f"{name[:100]!r} is not in maintenance", "see 'plait maintenance list'")

    def remove(acceptances: InForce) -> Acceptance:
        removed = acceptances.pop((MAINTENANCE, scope), None)
        return replace(removed, until=time.time()) if removed else last[scope]

    ended = await change(context.store, remove)
    return Result(_row(ended), [f"the maintenance of {ended.title} has ended"], "object")


@maintenance.operation("list", "plait maintenance list")
async def list_(context: Context) -> Result[list[MaintenanceRow]]:
    """List present and past maintenance. The cluster keeps the last 100 for 90 days."""
    rows = [_row(entry) for entry in await _read(context.store)]
    return tabulated(rows, Columns(("object", "state", "started", "until"), if_any=("reason",)), of="object")


async def _read(store: Store) -> list[Acceptance]:
    stored, _ = await read_object(store, AcceptedProblems, keys.ACCEPTED_PROBLEMS)
    return sorted((stored or AcceptedProblems()).maintenance, key=lambda entry: entry.since or 0)


async def _scopes(store: Store) -> set[str]:
    """Return all hosts, applications and watched Compose projects."""
    applications = readable(Application, (await store.snapshot(keys.APPLICATIONS)).items)
    scopes = {application_scope(application.project, application.name) for application in applications}
    for state in await host_states(store):
        scopes.add(host_scope(state.host.name))
        reports = state.health.containers.services if state.health else None
        scopes.update(application_scope(report.project, report.application) for report in reports or ())
    return scopes


def _application(name: str, project: str) -> str:
    named, _, name = name.rpartition("/")
    return application_scope(named or project, name)


def _find(name: str, project: str, scopes: Collection[str]) -> str | None:
    """Return the scope that a user's name means. Raises UsageError if it has two meanings."""
    meanings = [
        _application(name.removeprefix(f"{APPLICATION}:"), project),
        host_scope(name.removeprefix("host:")),
    ]
    matching = [scope for scope in meanings if scope in scopes]
    if len(matching) > 1:
        raise UsageError(f"{name!r} is a host and an application", f"write {' or '.join(matching)}")
    return next(iter(matching), None)


def _row(entry: Acceptance) -> MaintenanceRow:
    return {
        "object": entry.object,
        "state": "active" if entry.is_in_force(time.time()) else "ended",
        "started": utc_text(entry.since),
        "until": utc_text(entry.until),
        "reason": entry.reason or None,
    }
