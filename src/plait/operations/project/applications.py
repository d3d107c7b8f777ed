"""`plait application`: the services of Compose projects, and their hosts."""

import asyncio
from collections.abc import Sequence

import click

from plait.fields.applications import (
    ApplicationRow,
    EndedApplicationRow,
    EndedPart,
    application_rows,
    rows_of,
)
from plait.intent import Intent
from plait.intent.cluster.application_parts import ApplicationParts, read_parts
from plait.intent.cluster.applications import with_end, without_placement
from plait.intent.cluster.containers import Containers, Scope, read_containers
from plait.intent.cluster.deployed import is_stored, read_deployed
from plait.intent.errors import Ambiguous, NotFound
from plait.model.compose.applications import Application, Mode
from plait.model.compose.compose_projects import is_ending_on
from plait.model.messages import Message
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Collection
from plait.operations.operation import Context, Operations, UsageError, names_of
from plait.operations.parameters import OneOf
from plait.operations.results import Columns, Result, Row, Table
from plait.store.shared_reads import SharedReads

_SERVICES = Columns(
    ("service", "mode", "belongs_to", "runs_on", "containers"),
    if_any=("stopped", "differs"),
    spare=("containers",),
    wide=("data_on",),
)
_END_CHECKS, _END_PAUSE_S = 45, 1.0
_REMOVE_BY_HAND = "run 'docker compose down' there, and 'plait docker adopt --delete' for adopted networks"


def _in_short(row: ApplicationRow) -> Row:
    return {**row, "services": [service["service"] for service in row["services"]]}


LIST = ListOf(
    ApplicationRow,
    Columns(("name", "hosts", "services"), wide=("is_placed", "default_hosts", "id")),
    key=("name",),
    in_short=_in_short,
)

application = Operations(
    "application",
    "Manage applications: the services of a Compose project, and the hosts of each.",
    "APPLICATION is the name of a Compose project in Plait's networks. 'plait docker move' also gives it a "
    "placement: a host then refuses to start a service that belongs to other hosts.",
)
APPLICATIONS = Collection(
    application, Application, lambda intent: intent.applications, application_rows, ApplicationRow
)


@application.operation("list", "plait application list", only_reads_store=True)
@list_options(LIST)
async def list_(listing: Listing) -> Result[list[ApplicationRow]]:
    """List the project's applications: those that were moved or adopted, and those with 'driver: plait'."""

    async def rows(intent: Intent) -> list[ApplicationRow]:
        deployed = await read_deployed(intent.store, None if listing.all_projects else intent.project)
        return await rows_of(intent.store, deployed.applications.values(), deployed)

    return await listing.whole(rows)


@application.operation("show", "plait application show shop")
@APPLICATIONS.argument
async def show(context: Context, application: str) -> Result[ApplicationRow]:
    """Show where each service belongs, and where it runs. 'plait ps' has the details of its containers."""
    intent = context.intent.on(SharedReads(context.store))
    deployed = await read_deployed(intent.store, intent.project)
    records = deployed.containers.records
    namesakes = [record for record in records if record.project and record.application == application]
    hint = Scope(context.project, context.is_admin).hint(namesakes, f"{application!r} has containers")
    try:
        found = await intent.applications.get_any(application)
    except NotFound as error:
        raise NotFound(error.problem, str(hint)) if hint else error from None
    if hint:
        context.remark(hint)
    (row,) = await rows_of(intent.store, [found], deployed)
    return Result(row, [Table(row["services"], _SERVICES)])


@application.operation("create", "plait application create blog")
@click.argument("name")
async def create(context: Context, name: str) -> Result[ApplicationRow]:
    """Create an application, to place its services before their first deployment."""
    return await APPLICATIONS.named(context, await context.intent.applications.create(name))


@application.operation("place", "plait application place shop api h1 h2")
@APPLICATIONS.argument
@click.argument("service")
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True, shell_complete=names_of("host"))
@click.option("--mode", type=OneOf(Mode), help="Only a server has to run [default: as before, or server].")
async def place(
    context: Context, application: str, service: str, hosts: tuple[str, ...], mode: str | None
) -> Result[ApplicationRow]:
    """Set the hosts of a service, which may be new.

    No container starts. Each host follows at its next 'plait docker move'. Volumes do not move:
    a service with data starts on a new host only after you have copied that. If it has data on several
    hosts and keeps only one, the other copies are cut off at once.
    """
    applications = context.intent.applications
    before = await applications.get_any(application)
    review = await applications.review(before.name, service, hosts)
    if review.unknown_hosts:
        raise review.unknown_hosts[0]
    placed = await applications.place(before.name, service, hosts, mode=Mode(mode) if mode else None)
    for warning in review.warnings:
        context.warn(warning)
    return await APPLICATIONS.named(context, placed)


@application.operation("forget", "plait application forget shop mailer")
@APPLICATIONS.argument
@click.argument("service")
async def forget(context: Context, application: str, service: str) -> Result[ApplicationRow]:
    """Remove a service from an application, with the record of where its data is. Its containers run on."""
    return await APPLICATIONS.named(context, await context.intent.applications.forget(application, service))


@application.operation("end", "plait application end shop --dry-run", "plait application end shop")
@APPLICATIONS.argument
@click.option(
    "--host",
    "hosts",
    metavar="HOST",
    multiple=True,
    shell_complete=names_of("host"),
    help="End it only on this host; repeatable.",
)
@click.option("--all-hosts", is_flag=True, help="End it also on hosts whose projects share no network.")
@click.option("--dry-run", is_flag=True, help="Only print the hosts and containers.")
async def end(
    context: Context, application: str, hosts: tuple[str, ...], all_hosts: bool, dry_run: bool
) -> Result[EndedApplicationRow]:
    """End an application on all hosts: remove its containers, its networks and its placement.

    No volume, image or file is deleted, and the cluster remembers which hosts have the current data. A
    network stays while another project's container runs in it. A host whose agent is down removes its part
    when it returns, unless you have deployed there again.

    Compose projects of one name may be unrelated. Unless they are known to share a network, they need --host
    or --all-hosts.
    """
    if hosts and all_hosts:
        raise UsageError("--host and --all-hosts exclude each other", "give only one")
    before = await context.intent.applications.get_any(application)
    parts = await read_parts(context.store, before)
    _check_hosts(before, parts, hosts)
    if len(parts.groups) > 1 and not (hosts or all_hosts):
        groups = " and on ".join(", ".join(group) for group in parts.groups)
        problem = f"the projects {before.name!r} on {groups} share no network now, and may be unrelated"
        remedy = "choose with --host HOST, or add --all-hosts"
        if not dry_run:
            raise Ambiguous(problem, remedy)
        context.warn(Message(problem, remedy))
    scope = Scope(context.project, context.is_admin, all_projects=context.is_admin)
    removes = [
        EndedPart(host=host, containers=[record.name for record in records if scope.has(record)])
        for host, records in parts.by_host.items()
        if host in hosts or not hosts
    ]
    if (ended := with_end(before, hosts, (), now=1)).is_ended and ended.volumes:
        context.remark(
            f"the records of its volumes on {', '.join(sorted(ended.hosts_with_data))} stay: "
            f"'plait application delete {before.name}{before.project_option}' forgets them"
        )
    if ended.is_ended and (staying := await _groups_of(context.intent, before)):
        context.remark(
            f"its security groups {', '.join(staying)} stay, until 'plait group delete' deletes them"
        )
    after = before
    if not dry_run:
        after = await context.intent.applications.end(application, hosts)
        await _await_end(context, after, [part["host"] for part in removes], parts.containers)
    verb = "would remove" if dry_run else "removes"
    lines = [f"{one['host']} {verb} {', '.join(one['containers']) or 'its part'}" for one in removes]
    row = EndedApplicationRow(**await APPLICATIONS.row(context.intent, after), removes=removes)
    return Result(row, lines or [f"no host has containers of {before.name!r}"])


async def _groups_of(intent: Intent, application: Application) -> list[str]:
    """Return the names of the groups that name only services of an application."""
    groups = await intent.within(application.project).groups.list()
    own = f"{application.name}/"
    return [g.name for g in groups if g.containers and all(name.startswith(own) for name in g.containers)]


def _check_hosts(application: Application, parts: ApplicationParts, hosts: Sequence[str]) -> None:
    for host in (host for host in hosts if host not in parts.by_host):
        remedy = f"choose from {', '.join(parts.by_host)}" if parts.by_host else "leave out --host"
        raise NotFound(f"host {host[:64]!r} has no part of application {application.name!r}", remedy)


async def _await_end(context: Context, ended: Application, hosts: Sequence[str], seen: Containers) -> None:
    """Wait for those of the `hosts` whose agents can remove their parts now, and warn of the others."""

    def warn_of_rest(host: str) -> None:
        problem = f"host {host} still has containers or networks of {ended.name!r}"
        context.warn(Message(problem, _REMOVE_BY_HAND))

    awaited = set()
    for host in hosts:
        state = seen.hosts.get(host)
        if state and state.agentless:
            warn_of_rest(host)
        elif state and state.alive and state.health:
            awaited.add(host)
        elif state:
            context.warn(Message(f"the agent of host {host} is down", "it removes its part when it returns"))
    for _ in range(_END_CHECKS):
        await asyncio.sleep(_END_PAUSE_S)
        awaited.intersection_update(await context.intent.applications.finish_end(ended.id))
        if not awaited:
            break
    for host in sorted(awaited):
        warn_of_rest(host)
    records = (await read_containers(context.store)).records
    for host in (host for host in hosts if not is_ending_on(ended, host, records)):
        problem = f"host {host} keeps its part, because it has reported a new container of {ended.name!r}"
        context.warn(Message(problem, "run this again to end that one, too"))


@application.operation("delete", "plait application delete shop")
@APPLICATIONS.arguments
async def delete(context: Context, refs: Sequence[str]) -> Result[list[ApplicationRow]]:
    """Delete placements, and the records of their volumes, also those that an end has kept.

    The containers run on, and may start on any host, also without their data.
    """
    applications = context.intent.applications
    named = {one.id: one for one in [await applications.get_any(ref) for ref in refs]}
    rows = await APPLICATIONS.rows(context.intent, list(named.values()))
    for one in named.values():
        if is_stored(one):
            await applications.delete(one.id)
        else:  # Scripts delete all that the list has.
            context.warn(Message.quoting(without_placement(one)))
    return APPLICATIONS.deleted([row for row in rows if is_stored(named[row["id"]])])._replace(value=rows)
