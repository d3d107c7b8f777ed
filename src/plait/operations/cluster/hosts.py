"""`plait host`."""

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import TypedDict

import click

from plait.intent import Intent
from plait.intent.cluster.host_states import HostState, host_states, read_host
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import InUse, NotFound
from plait.model.entities import Host
from plait.model.host_uplink import is_private
from plait.operations.cluster import mesh_keys
from plait.operations.lists import Listing, ListOf, Pages, list_options
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Columns, Result, deleted, detailed, named
from plait.store import keys
from plait.store.api import Reader, StoreDenied


class HostRow(TypedDict):
    """A host. Most fields are empty while no agent runs there."""

    name: str
    state: str
    underlay: str | None
    underlay_mtu: int | None
    transports: list[str]
    tunnel_ports: dict[str, int]
    datapath: str | None
    fast_path: str | None
    encryption: str | None
    uplinks: list[str]
    outside: list[str]
    version: str | None
    controller: str | None
    lacks: list[str]
    health: dict[str, str]
    silent_since: str | None
    labels: dict[str, str]


def host_row(state: HostState) -> HostRow:
    """A host with the state that its agent reports."""
    live, health = state.live, state.health
    exits = [fixed.address for exit in state.exits for fixed in exit.addresses]
    return {
        "name": state.host.name,
        "state": "alive" if state.alive else "dead",
        "underlay": live.vtep if live is not None else None,
        "underlay_mtu": live.underlay_mtu_bytes if live is not None else None,
        "transports": [str(each) for each in live.transports] if live is not None else [],
        "tunnel_ports": live.ports if live is not None else {},
        "datapath": live.datapath if live is not None else None,
        "fast_path": (live.fast_path or None) if live is not None else None,
        "encryption": (live.encryption or None) if live is not None else None,
        "uplinks": list(live.uplinks) if live is not None else [],
        "outside": [
            *(() if live is None else live.addresses),
            *(each for each in exits if not is_private(each)),
        ],
        "version": (live.version or None) if live is not None else None,
        "controller": state.controller,
        "lacks": list(state.agentless.lacks) if state.agentless is not None else [],
        "health": dict(health.components) if health is not None else {},
        "silent_since": utc_text(state.silent_since),
        "labels": state.host.labels,
    }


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


host = Operations("host", "Manage the cluster's hosts, alive or not. Hosts belong to no project.")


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


@host.operation("create", "plait host create h4 --label rack=2")
@click.argument("name")
@click.option(
    "--label", "labels", multiple=True, metavar="KEY=VALUE", callback=_labels, help="A label; repeatable."
)
async def create(context: Context, name: str, labels: dict[str, str]) -> Result[HostRow]:
    """Register a host before its agent first runs."""
    return named(host_row(HostState(host=await context.intent.hosts.create(name, labels=labels))))


@host.operation(
    "list", "plait host list --label rack=2", "plait host list --state dead --watch", only_reads_store=True
)
@list_options(LIST)
async def list_(listed: Listing) -> Result[list[HostRow]]:
    """List all hosts."""

    async def work(store: Reader, _: str | None) -> list[HostRow]:
        return [host_row(each) for each in await host_states(store)]

    async def of_page(_: Intent, states: Sequence[HostState]) -> list[HostRow]:
        return [host_row(each) for each in states]

    listed.pages = Pages(lambda walk: walk.hosts(), of_page)
    return await listed.read(work)


@host.operation("show", "plait host show h1", only_reads_store=True)
@click.argument("host", shell_complete=names_of("host"))
async def show(context: Context, host: str) -> Result[HostRow]:
    """Show one host."""
    return detailed(host_row((await read_host(context.store, host))[0]))


@host.operation("set", "plait host set h1 --label rack=3 --no-label spare")
@click.argument("host", shell_complete=names_of("host"))
@click.option(
    "--label", "labels", multiple=True, metavar="KEY=VALUE", callback=_labels, help="Add or change a label."
)
@click.option("--no-label", "no_labels", multiple=True, metavar="KEY", help="Remove a label.")
async def set_(
    context: Context, host: str, labels: dict[str, str], no_labels: tuple[str, ...]
) -> Result[HostRow]:
    """Change a host's labels."""
    for key in labels.keys() & no_labels:
        raise click.UsageError(f"--label and --no-label both name {key!r}: give only one")
    await context.intent.hosts.set(host, labels={**labels, **dict.fromkeys(no_labels)})
    return named(host_row(await context.intent.hosts.get(host)))


@host.operation("delete", "plait host delete h4")
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True, shell_complete=names_of("host"))
@click.option(
    "--force",
    is_flag=True,
    help="Also revoke running hosts, for example after a break-in; run this on a manager. Their ports "
    "remain, but are down.",
)
async def delete(context: Context, hosts: tuple[str, ...], force: bool) -> Result[list[HostRow]]:
    """Delete hosts that have no running agent and no ports, and revoke their certificates."""
    intent = context.intent
    found = [await _known_or_admitted(intent, each) for each in dict.fromkeys(hosts)]
    for each in found:
        with suppress(NotFound):  # Its agent has never run.
            if force:
                await intent.hosts.shut_out(each.host.name)
        with suppress(InUse) if force else nullcontext():
            await _delete(context, each.host.name)
    return deleted("host", [host_row(each) for each in found])


async def _known_or_admitted(intent: Intent, name: str) -> HostState:
    """Return a host, also one whose join ended before its agent ran. Raises NotFound."""
    try:
        return await intent.hosts.get(name)
    except NotFound:
        if not (await intent.store.get([keys.admitted(name)])).items:
            raise
        return HostState(host=Host(name=name))


async def _delete(context: Context, name: str) -> None:
    try:
        await context.intent.hosts.delete(name)
    except StoreDenied:
        from plait.cluster import options
        from plait.cluster.files import Files
        from plait.cluster.leaving import delete_by_manager

        # The command may name another store than that of this host's cluster.
        if context.store_url != options.read(Files()).get("store"):
            raise
        await delete_by_manager(Files(), name)
