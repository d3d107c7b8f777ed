"""`plait problem`: the present problems, the accepted ones, and the past ones."""

import time
from difflib import get_close_matches
from typing import Literal, TypedDict

import click
from msgspec.structs import replace

from plait.api.resource import ApiExtension, Resource
from plait.diagnose.problems import line_of
from plait.diagnose.status import overview, settled_overview
from plait.features.alerts import commands
from plait.features.alerts.acceptances import LONGEST_MAINTENANCE_S, InForce, change, check_texts
from plait.features.alerts.journal import MAX_AGE_S, joined_outages
from plait.features.alerts.maintenance import maintenance
from plait.features.alerts.messages import IncidentRow, incident_row
from plait.features.alerts.model import JournalRecord
from plait.features.alerts.records import JOURNAL, outages_key
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import NotFound
from plait.model.entities import Problem
from plait.model.health.accepted_problems import MAINTENANCE, Acceptance, acceptance_of, object_of
from plait.model.spelling import seconds_text
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.parameters import SECONDS
from plait.operations.results import Columns, Result, tabulated
from plait.store import keys
from plait.store.reads import below, read_all, readable

_LONGEST_S = 3650 * 86400
_SEE_LIST = "'plait problem list' shows the codes and objects"


class ListedProblem(TypedDict):
    """A present problem, or an acceptance whose problem is `absent`. A null `until` is for good."""

    code: str
    object: str
    state: Literal["error", "warning", "notice", "accepted", "absent"]
    until: str | None
    reason: str | None
    text: str | None


problem = Operations("problem", "List the problems of 'plait status', accept one, or list past ones.")
notify = commands.notify


@problem.operation("list", "plait problem list")
async def list_(context: Context) -> Result[list[ListedProblem]]:
    """List the present problems with their codes and objects, and all acceptances."""
    seen = (await settled_overview(context.store)).visible(is_admin=context.is_admin)
    present = (*seen.present, *seen.coded_notices)
    rows = [_problem_row(found, acceptance_of(found, seen.acceptances)) for found in present]
    accepted = (entry for entry in seen.acceptances if not entry.is_maintenance)
    rows += [_acceptance_row(entry) for entry in accepted if not any(map(entry.covers, present))]
    columns = Columns(("code", "object", "state"), if_any=("until", "reason"), wide=("text",))
    return tabulated(rows, columns, of="code object")


@problem.operation(
    "accept",
    "plait problem accept firewall-drops-port 'h1:published port 8080/tcp' --reason 'only by VPN'",
    "plait problem accept host-dead h2 --for 2h --force",
)
@click.argument("code")
@click.argument("object")
@click.option("--for", "for_s", type=SECONDS, help="How long, like 2h or 30d [default: for good].")
@click.option("--reason", default="", metavar="TEXT", help="A note for the list.")
@click.option("--force", is_flag=True, help="Accept it although it is not present.")
async def accept(
    context: Context, code: str, object: str, *, for_s: float | None, reason: str, force: bool
) -> Result[ListedProblem]:
    """Accept a problem: it stays listed, but the status is well, and no notification is sent.

    An OBJECT without its part after the colon, like h1, stands for all its parts, including future ones.
    """
    if for_s is not None and not 0 < for_s <= _LONGEST_S:
        raise UsageError(
            f"an acceptance can't last {seconds_text(for_s)}", "choose 1s to 3650d, or leave --for out"
        )
    if code == MAINTENANCE and for_s is not None and for_s > LONGEST_MAINTENANCE_S:
        for_s = LONGEST_MAINTENANCE_S
        context.warn(f"this is maintenance, so it ends after {seconds_text(for_s)}: see 'plait maintenance'")
    check_texts(code, object, reason or "none")
    new = Acceptance(code=code, object=object, until=for_s and time.time() + for_s, reason=reason)
    seen = await overview(context.store)
    covered = list(filter(new.covers, (*seen.present, *seen.coded_notices)))
    if not covered and not force:
        raise NotFound(
            f"{object!r} has no problem {code!r}", f"{_SEE_LIST}, and --force accepts a future one"
        )
    if not covered:
        _warn_if_unknown(context, code)

    def add(acceptances: InForce) -> Acceptance:
        acceptances[code, object] = new
        return new

    await change(context.store, add)
    row = _problem_row(covered[0], new) if covered else _acceptance_row(new)
    until = f"until {row['until']}" if for_s else "for good"
    return Result(row, [f"{code} of {object} is accepted {until}"], "code object")


@problem.operation("unaccept", "plait problem unaccept host-dead h2")
@click.argument("code")
@click.argument("object")
async def unaccept(context: Context, code: str, object: str) -> Result[ListedProblem]:
    """Remove an acceptance, so that its problem counts again."""

    def remove(acceptances: InForce) -> Acceptance:
        if (code, object) not in acceptances:
            raise NotFound(f"problem {code!r} of {object!r} is not accepted", _SEE_LIST)
        return acceptances.pop((code, object))

    removed = await change(context.store, remove)
    return Result(_acceptance_row(removed), [f"{code} of {object} counts again"], "code object")


@problem.operation("history", "plait problem history --since 12h")
@click.option("--since", "since_s", type=SECONDS, help="Only those that were present in this time, like 12h.")
async def history(context: Context, since_s: float | None) -> Result[list[IncidentRow]]:
    """List the problems that have lasted 10 seconds or more, with their start and end.

    The cluster keeps the last 200 for 90 days, and as many outages of the store.
    """
    hosts = [key.removeprefix(keys.INVENTORY) for key in (await context.store.snapshot(keys.INVENTORY)).items]
    items = await read_all(context.store, [JOURNAL, *map(outages_key, hosts)])
    if JOURNAL not in items:
        context.warn(
            "no agent has kept a history yet: a real cluster starts one by itself; "
            "in a lab or on another store, run 'plait notify set'"
        )
    earliest = time.time() - (MAX_AGE_S if since_s is None else since_s)
    verdict = next(readable(JournalRecord, below(items, JOURNAL)), JournalRecord())
    of_hosts = readable(JournalRecord, {key: item for key, item in items.items() if key != JOURNAL})
    outages = joined_outages(incident for record in of_hosts for incident in record.incidents)
    incidents = [*verdict.incidents, *verdict.news, *outages]
    incidents.sort(key=lambda incident: incident.started)
    rows = [incident_row(past) for past in incidents if past.ended is None or past.ended >= earliest]
    columns = Columns(("started", "ended", "code", "object"), if_any=("maintenance",), wide=("text",))
    return tabulated(rows, columns, of="code object")


def _warn_if_unknown(context: Context, code: str) -> None:
    """This is no refusal, because a newer agent may report the code."""
    from plait.doctor.fault_catalogue import declared  # It imports every module that has a fault.

    if code not in (codes := [kind.code for kind in declared()]):
        nearest = get_close_matches(code.lower(), codes, n=1)
        remedy = f"did you mean {nearest[0]!r}?" if nearest else _SEE_LIST
        context.warn(f"no fault has the code {code!r}, so this accepts nothing: {remedy}")


def _problem_row(present: Problem, acceptance: Acceptance | None) -> ListedProblem:
    """An accepted problem has the code and the object of its acceptance, which `unaccept` takes."""
    if acceptance is not None:
        if acceptance.is_maintenance:
            reason = f"maintenance of {acceptance.title}"
            acceptance = replace(acceptance, code=present.code, object=object_of(present), reason=reason)
        return {**_acceptance_row(acceptance), "state": "accepted", "text": line_of(present)}
    return {
        "code": present.code,
        "object": object_of(present),
        "state": "notice" if present.is_notice else "warning" if present.is_warning else "error",
        "until": None,
        "reason": None,
        "text": line_of(present),
    }


def _acceptance_row(acceptance: Acceptance) -> ListedProblem:
    return {
        "code": acceptance.code,
        "object": acceptance.object,
        "state": "absent",
        "until": utc_text(acceptance.until),
        "reason": acceptance.reason or None,
        "text": None,
    }


API = ApiExtension(
    [
        Resource("GET", "/status/problems", problem["list"]),
        Resource("GET", "/status/history", problem["history"]),
        Resource("POST", "/status/accepted", problem["accept"]),
        Resource("DELETE", "/status/accepted", problem["unaccept"]),
        Resource("GET", "/status/maintenance", maintenance["list"]),
        Resource("POST", "/status/maintenance", maintenance["start"]),
        Resource("DELETE", "/status/maintenance", maintenance["end"]),
    ],
    "flows",
)
