"""`plait application`: the services of Compose projects, and their hosts."""

import asyncio

import click

from plait.fields.applications import ApplicationRow, application_rows
from plait.intent.cluster.applications import down_hosts
from plait.model.applications import Application, Mode
from plait.model.messages import Message
from plait.model.volumes import with_holders
from plait.operations.lists import ListOf
from plait.operations.objects import Collection
from plait.operations.operation import Context, Operations, names_of
from plait.operations.parameters import OneOf
from plait.operations.results import Columns, Result, Row, Table

_SERVICES = Columns(
    ("service", "mode", "belongs_to", "runs_on", "containers"), spare=("containers",), wide=("data_on",)
)
_END_CHECKS, _END_PAUSE_S = 90, 0.5


def _in_short(row: ApplicationRow) -> Row:
    return {**row, "services": [service["service"] for service in row["services"]]}


LIST = ListOf(
    ApplicationRow, Columns(("name", "hosts", "services"), wide=("default_hosts", "id")), in_short=_in_short
)

application = Operations(
    "application",
    "Manage applications: the services of a Compose project, and the hosts of each.",
    "APPLICATION is the name of the Compose project. 'plait docker move' creates its application. A host "
    "refuses to start a service that belongs to other hosts.",
)
APPLICATIONS = Collection(
    application, Application, lambda intent: intent.applications, application_rows, ApplicationRow
)
APPLICATIONS.plain_list("List the project's applications.", LIST, "plait application list")


@application.operation("show", "plait application show shop")
@APPLICATIONS.argument
async def show(context: Context, application: str) -> Result[ApplicationRow]:
    """Show where each service belongs, and where it runs."""
    row = await APPLICATIONS.read(context.intent, application)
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
    before = await applications.get(application)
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
    volumes = with_holders(await intent.applications.get(application)).volumes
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


APPLICATIONS.plain_delete(
    "Delete applications. Their containers run on, and may start on any host, also without their data.",
    "plait application delete shop",
)
