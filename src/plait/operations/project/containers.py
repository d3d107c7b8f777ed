"""`plait ps`: the containers of all hosts."""

import re
import time
from collections.abc import Iterable
from datetime import datetime
from functools import partial

import click

from plait.fields.containers import ContainerRow, container_row, is_failing, variants, with_published
from plait.intent import Intent
from plait.intent.cluster.containers import Containers, Scope, read_containers
from plait.intent.errors import NotFound, some
from plait.intent.lookup.known_hosts import known_hosts
from plait.model import checks
from plait.model.engines.container_records import STATES, ContainerRecord
from plait.model.messages import Message
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import Context, operation
from plait.operations.project import container_filters
from plait.operations.results import Columns, Result, Row

_UNITS = (("d", 86400), ("h", 3600), ("min", 60))
_NUMBER = re.compile("[0-9]+")

LIST = ListOf(
    ContainerRow,
    Columns(
        ("host", "name", "application", "service", "state", "since", "restarts", "image", "ports"),
        if_any=("last_end", "differs", "as_of"),
        wide=("restart_policy", "image_id", "networks", "id"),
        spare=("application", "service", "ports", "image"),
    ),
    filters={"host": ("host",), "state": ("state",)},
    states=STATES,
    key=("host", "id"),
    own_filters=container_filters.NAMES,
)


@operation(
    "ps",
    "plait ps",
    "plait ps --filter status=exited --host h2",
    "plait ps --filter application=shop --filter health=unhealthy",
    only_reads_store=True,
)
@click.option(
    "-a",
    "--all",
    is_flag=True,
    expose_value=False,
    help="As in Docker. Stopped containers are always listed.",
)
@list_options(LIST)
async def ps(listing: Listing) -> Result[list[ContainerRow]]:
    """List the containers of all hosts: those in Plait's networks, and all of Compose's.

    Failing containers come first. LAST END is the reason and the time, also if the container runs again.
    Containers in no network of Plait's belong to no project. Admins see them in the project 'default', and
    with --all-projects. DIFFERS numbers the variants of replicas that differ in image or configuration.
    AS OF is the age of a row whose host or Docker is silent. 'plait logs NAME@HOST' prints a container's log,
    and -q prints such names.

    --filter also takes Docker's filters: id, name, status, health, exited, ancestor, before, since, volume,
    network, publish, expose, is-task, and the label of a Compose project or service.
    """
    context = listing.context
    scope = Scope(context.project, context.is_admin, listing.all_projects)
    if hosts := list(filter(checks.is_name, listing.asked["host"])):  # The others are patterns.
        await known_hosts(context.store, hosts)

    async def rows(intent: Intent) -> list[ContainerRow]:
        containers = await read_containers(intent.store)
        records = await with_published(intent.store, list(filter(scope.has, containers.records)))
        if not records and context.is_admin:
            await _refuse_application(context, containers.records)
        differs = variants(records)
        records = sorted(container_filters.selected(records, listing.own_filters), key=_position)
        _warn_of_gaps(context, containers, records)
        is_whole = listing.is_plain_table and not listing.own_filters
        if is_whole and (hint := scope.hint(containers.records, "there are more containers")):
            context.remark(hint)
        return [container_row(one, containers, differs.get((one.host, one.id), {})) for one in records]

    # A watch prints the rows that have changed, and an age changes all the time.
    listing.in_short = partial(_in_short, now=None if listing.is_watched else time.time())
    listing.named = lambda row: {**row, "name": f"{row['name']}@{row['host']}"}
    return await listing.whole(rows)


async def _refuse_application(context: Context, records: Iterable[ContainerRecord]) -> None:
    """Raise NotFound if an unknown project is an application: Compose's own -p names that."""
    if any(record.application == context.project for record in records):
        try:
            await context.refuse_unknown_project()
        except NotFound as error:
            remedy = (
                f"for Compose's project, run 'plait ps --all-projects --filter application={context.project}'"
            )
            raise NotFound(error.problem, remedy) from None


def _position(record: ContainerRecord) -> tuple[object, ...]:
    """Failing ones come first, the replicas of a service follow each other, and web-2 precedes web-10."""
    host, name = (_NUMBER.sub(lambda found: found[0].zfill(12), text) for text in (record.host, record.name))
    service = not record.application, record.application, record.service
    return not is_failing(record), *service, host, name, record.id


def _warn_of_gaps(context: Context, containers: Containers, records: Iterable[ContainerRecord]) -> None:
    if context.bundle is not None:
        context.warn(Message("a bundle has no containers", "run 'plait ps' in the cluster"))
    outdated = {record.host for record in records if not containers.is_current(record)}
    silent = {host for host in outdated if containers.hosts[host].health is None}
    for hosts, what in ((silent, "agent"), (outdated - silent, "Docker")):
        if hosts:
            problem = (
                f"the rows of {some('host', sorted(hosts))} may be outdated, because no {what} answers there"
            )
            context.warn(Message(problem, "see 'plait status'"))


def _in_short(row: ContainerRow, now: float | None) -> Row:
    detail, end = row["health"] or row["exit_code"], row["last_end"]
    if row["is_failing"] and detail != "unhealthy":
        detail = "failing"
    return {
        **row,
        "id": row["id"][:12],
        "image": row["image"] and row["image"].partition("@")[0],
        "service": f"{row['service']} (run)" if row["is_one_off"] else row["service"],
        "state": row["state"] if detail is None else f"{row['state']} ({detail})",
        "since": _age(row["since"], now),
        "last_end": end and f"{end['reason']}, {_age(end['at'], now)}",
        "differs": ", ".join(f"{what} {number}" for what, number in row["differs"].items()),
        "as_of": None if row["is_current"] else _age(row["as_of"], now) or "unknown",
    }


def _age(moment: str | None, now: float | None) -> str | None:
    """Return the time since a moment, like "5 min ago"; without `now`, the moment."""
    if moment is None or now is None:
        return moment
    age_s = max(0, int(now - datetime.fromisoformat(moment).timestamp()))
    unit, unit_s = next((unit for unit in _UNITS if age_s >= 2 * unit[1]), ("s", 1))
    return f"{age_s // unit_s} {unit} ago"
