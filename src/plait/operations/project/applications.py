"""`plait application`: the services of Compose projects, and their hosts."""

import asyncio
from collections.abc import Sequence

import click

from plait.fields.applications import ApplicationRow, application_rows, rows_of
from plait.intent import Intent
from plait.intent.cluster.applications import down_hosts, without_placement
from plait.intent.cluster.deployed import is_stored, read_deployed
from plait.model.applications import Application, Mode
from plait.model.messages import Message
from plait.model.volumes import with_holders
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.objects import Collection
from plait.operations.operation import Context, Operations, names_of
from plait.operations.parameters import OneOf
from plait.operations.results import Columns, Result, Row, Table

_SERVICES = Columns(
    ("service", "mode", "belongs_to", "runs_on", "containers"),
    if_any=("stopped", "differs"),
    spare=("containers",),
    wide=("data_on",),
)
_END_CHECKS, _END_PAUSE_S = 90, 0.5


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
    row = await APPLICATIONS.row(context.intent, await context.intent.applications.get_any(application))
    # A job that has ended is as it should be.
    services = [{**one, "stopped": []} if one["mode"] == Mode.JOB else one for one in row["services"]]
    return Result(row, [Table(services, _SERVICES)])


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


@application.operation("end", "plait application end shop")
@APPLICATIONS.argument
async def end(context: Context, application: str) -> Result[ApplicationRow]:
    """End an application on all hosts: remove its containers, its networks and its placement.

    No volume, image or file is deleted. A network stays while another project's container runs in it. A host
    that is down removes its part when it returns.
    """
    intent, hosts = context.intent, list[str]()
    volumes = with_holders(await intent.applications.get_any(application)).volumes
    ended = await intent.applications.end(application)
    for volume in volumes:
        if volume.current and (old := ", ".join(h.host for h in volume.holders if h.is_outdated)):
            current = ", ".join(holder.host for holder in volume.current)
            context.warn(
                f"{volume.name!r} is current on {current}, and nothing guards its old copy on {old} now"
            )
    for _ in range(_END_CHECKS):
        await asyncio.sleep(_END_PAUSE_S)
        hosts = [*await intent.applications.finish_end(ended.id)]
        if {*hosts} <= (down := await down_hosts(intent.store, also=hosts)):
            break
    for host in hosts:
        remedy = (
            "run 'docker compose down' there, 'plait docker adopt --delete' for its networks, and this again"
        )
        if host in down:
            remedy = "it removes them when it returns"
        context.warn(Message(f"host {host} still has containers or networks of {ended.name!r}", remedy))
    return await APPLICATIONS.named(context, ended)


@application.operation("delete", "plait application delete shop")
@APPLICATIONS.arguments
async def delete(context: Context, refs: Sequence[str]) -> Result[list[ApplicationRow]]:
    """Delete placements. The containers run on, and may start on any host, also without their data."""
    applications = context.intent.applications
    named = {one.id: one for one in [await applications.get_any(ref) for ref in refs]}
    rows = await APPLICATIONS.rows(context.intent, list(named.values()))
    for one in named.values():
        if is_stored(one):
            await applications.delete(one.id)
        else:  # Scripts delete all that the list has.
            context.warn(Message.quoting(without_placement(one)))
    return APPLICATIONS.deleted([row for row in rows if row["is_placed"]])._replace(value=rows)
