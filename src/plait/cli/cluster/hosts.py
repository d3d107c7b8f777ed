"""`plait host`."""

from collections.abc import Sequence
from contextlib import nullcontext, suppress

import click

from plait.cli.cluster import controller, mesh_keys
from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.rendering.host_rows import HostRow, host_row
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.cluster.host_states import HostState, host_states, read_host
from plait.intent.errors import InUse, NotFound
from plait.model.entities import Host
from plait.store import keys
from plait.store.api import Reader, StoreDenied

LIST = ListOf(
    HostRow,
    Columns(
        ("name", "state", "underlay", "outside", "version", "labels"),
        wide=("datapath", "transports", "underlay_mtu", "encryption", "uplinks", "controller"),
        spare=("version", "outside"),
    ),
    filters={"state": ("state",), "address": ("underlay", "outside"), "label": ("labels",)},
    states=("alive", "dead"),
    key=("name",),
)


@click.group()
def host() -> None:
    """Manage the cluster's hosts, alive or not. Hosts belong to no project."""


host.add_command(controller.add)
host.add_command(mesh_keys.keys)
host.add_command(mesh_keys.rotate_key)


def _labels(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for text in values:
        key, equals, value = text.partition("=")
        if not (key and equals):
            raise click.BadParameter(f"{text!r} is not KEY=VALUE", ctx, param)
        if labels.setdefault(key, value) != value:
            raise click.BadParameter(f"label {key!r} has two values: give only one", ctx, param)
    return labels


@host.command(epilog=examples("plait host create h4 --label rack=2"))
@shared_options
@click.argument("name")
@click.option(
    "--label", "labels", multiple=True, metavar="KEY=VALUE", callback=_labels, help="A label; repeatable."
)
@answers(HostRow)
@click.pass_obj
def create(session: Session, name: str, labels: dict[str, str]) -> None:
    """Register a host before its agent first runs."""

    async def work(intent: Intent) -> HostRow:
        return host_row(HostState(host=await intent.hosts.create(name, labels=labels)))

    session.printer.name(session.run(work))


@host.command(
    name="list", epilog=examples("plait host list --label rack=2", "plait host list --state dead --watch")
)
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List all hosts."""

    async def work(store: Reader, _: str | None) -> list[HostRow]:
        return [host_row(each) for each in await host_states(store)]

    async def of_page(_: Intent, states: Sequence[HostState]) -> list[HostRow]:
        return [host_row(each) for each in states]

    listed.pages = Pages(lambda walk: walk.hosts(), of_page)
    listed.read(work)


@host.command(epilog=examples("plait host show h1"))
@shared_options
@click.argument("host", shell_complete=names_of("host"))
@answers(HostRow)
@click.pass_obj
def show(session: Session, host: str) -> None:
    """Show one host."""

    async def work(store: Reader) -> HostRow:
        return host_row((await read_host(store, host))[0])

    session.printer.show(session.read(work))


@host.command(name="set", epilog=examples("plait host set h1 --label rack=3 --no-label spare"))
@shared_options
@click.argument("host", shell_complete=names_of("host"))
@click.option(
    "--label", "labels", multiple=True, metavar="KEY=VALUE", callback=_labels, help="Add or change a label."
)
@click.option("--no-label", "dropped", multiple=True, metavar="KEY", help="Remove a label.")
@answers(HostRow)
@click.pass_obj
def set_(session: Session, host: str, labels: dict[str, str], dropped: tuple[str, ...]) -> None:
    """Change a host's labels."""
    for key in labels.keys() & dropped:
        raise click.UsageError(f"--label and --no-label both name {key!r}: give only one")

    async def work(intent: Intent) -> HostRow:
        await intent.hosts.set(host, labels={**labels, **dict.fromkeys(dropped)})
        return host_row(await intent.hosts.get(host))

    session.printer.name(session.run(work))


@host.command(epilog=examples("plait host delete h4"))
@shared_options
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True, shell_complete=names_of("host"))
@click.option(
    "--force",
    is_flag=True,
    help="Also revoke running hosts, for example after a break-in; run this on a manager. Their ports "
    "remain, but are down.",
)
@answers(list[HostRow])
@click.pass_obj
def delete(session: Session, hosts: tuple[str, ...], force: bool) -> None:
    """Delete hosts that have no running agent and no ports, and revoke their certificates."""

    async def work(intent: Intent) -> list[HostRow]:
        found = [await _known_or_admitted(intent, each) for each in dict.fromkeys(hosts)]
        for each in found:
            with suppress(NotFound):  # Its agent has never run.
                if force:
                    await intent.hosts.shut_out(each.host.name)
            with suppress(InUse) if force else nullcontext():
                await _delete(session, intent, each.host.name)
        return [host_row(each) for each in found]

    session.printer.deleted("host", session.run(work))


async def _known_or_admitted(intent: Intent, name: str) -> HostState:
    """Return a host, also one whose join ended before its agent ran. Raises NotFound."""
    try:
        return await intent.hosts.get(name)
    except NotFound:
        if not (await intent.store.get([keys.admitted(name)])).items:
            raise
        return HostState(host=Host(name=name))


async def _delete(session: Session, intent: Intent, name: str) -> None:
    try:
        await intent.hosts.delete(name)
    except StoreDenied:
        from plait.cluster import options
        from plait.cluster.files import Files
        from plait.cluster.leaving import delete_by_manager

        # The command may name another store than that of this host's cluster.
        if session.store_url != options.read(Files()).get("store"):
            raise
        await delete_by_manager(Files(), name)
