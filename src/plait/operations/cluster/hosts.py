"""`plait host`: the cluster's hosts, their labels and their WireGuard keys."""

import time
from contextlib import suppress
from typing import Literal, TypedDict

import click

from plait.intent import Intent
from plait.intent.cluster.host_states import HostState, host_states, read_host
from plait.intent.cluster.mesh_keys import HostKey, host_keys, request_keys
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import InUse, NotFound, some
from plait.model.cluster.grants import Grant
from plait.model.cluster.membership import Admission
from plait.model.entities import Host
from plait.model.routing.host_uplink import is_private
from plait.operations.cluster.grants import grant_options, read_grants
from plait.operations.lists import Listing, ListOf, list_options, row_by_row
from plait.operations.operation import BadParameter, Context, Operations, UsageError, names_of, timeout_option
from plait.operations.results import Columns, Result, detailed, named, tabulated
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import StoreDenied
from plait.store.reads import readable

KEY_COLUMNS = Columns(("name", "state", "made", "public_key"))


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
    commit: str | None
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
        "commit": (live.commit or None) if live is not None else None,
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
        if_any=("commit",),
        wide=("datapath", "transports", "underlay_mtu", "encryption", "uplinks", "controller"),
        spare=("version", "outside"),
    ),
    filters={"state": ("state",), "address": ("underlay", "outside"), "label": ("labels",)},
    states=("alive", "dead"),
    key=("name",),
)


host = Operations("host", "Manage the cluster's hosts, alive or not. Hosts belong to no project.")


def _labels(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    labels: dict[str, str] = {}
    for text in values:
        key, equals, value = text.partition("=")
        if not (key and equals):
            raise click.BadParameter(f"{text!r} is not KEY=VALUE", ctx, param)
        if labels.setdefault(key, value) != value:
            raise BadParameter(f"label {key!r} has two values", "give only one")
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
    return await listed.read(
        lambda store, _: host_states(store), lambda walk: walk.hosts(), row_by_row(host_row)
    )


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
        raise UsageError(f"--label and --no-label both name {key!r}", "give only one")
    await context.intent.hosts.set(host, labels={**labels, **dict.fromkeys(no_labels)})
    return named(host_row(await context.intent.hosts.get(host)))


@host.operation("delete", "plait host delete h4")
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True, shell_complete=names_of("host"))
@click.option(
    "--force",
    is_flag=True,
    help="Delete dead hosts with the ports of their containers. Revoke running hosts, for example after a "
    "break-in; their ports remain, but are down. Run this on a manager.",
)
async def delete(context: Context, hosts: tuple[str, ...], force: bool) -> Result[list[HostRow]]:
    """Delete hosts that have no running agent and no ports, and revoke their certificates."""
    intent = context.intent
    found = [await _known_or_admitted(intent, each) for each in dict.fromkeys(hosts)]
    lines = []
    for each in found:
        name = each.host.name
        if force:
            await _revoke(intent, each)
        try:
            if force and _is_dead(each):
                await intent.hosts.delete_containers(name)
            await _delete(context, name)
            lines.append(f"host {name} deleted")
        except InUse as error:
            if not force:
                raise
            lines.append(f"host {name} revoked, but still listed, because {error}")
    return Result([host_row(each) for each in found], lines, "name")


def _is_dead(state: HostState) -> bool:
    """Whether a host has neither an agent nor a switch that is known to forward."""
    return state.health is None and not state.host.is_unattended and (not state.alive or bool(state.lost_by))


async def _revoke(intent: Intent, state: HostState) -> None:
    name = state.host.name
    has_access = state.agentless is not None or (await intent.store.get([keys.admitted(name)])).items
    if has_access or not _is_dead(state):
        with suppress(NotFound):  # Its agent has never run.
            await intent.hosts.shut_out(name)


async def _known_or_admitted(intent: Intent, name: str) -> HostState:
    """Return a host, also one whose join ended before its agent ran. Raises NotFound."""
    try:
        return await intent.hosts.get(name)
    except NotFound:
        if not (await intent.store.get([keys.admitted(name)])).items:
            raise
        return HostState(host=Host(name=name))


async def _delete(context: Context, name: str) -> None:
    from plait.intent.label_objects import end_all_unused  # Listings start faster without it.

    try:
        await context.intent.hosts.delete(name)
        await end_all_unused(context.intent.store)
    except StoreDenied:
        from plait.cluster.admission.leaving import delete_by_manager
        from plait.cluster.files import Files

        # The command may name another store than that of this host's cluster.
        if context.store_url != Files().read().store:
            raise
        await delete_by_manager(Files(), name)


class GrantRow(TypedDict):
    """A grant of a confined host. `source`: its own ("host"), or a service's ("placement")."""

    source: str
    project: str
    networks: list[str]
    names: list[str]
    groups: list[str]
    services: list[str]
    sites: list[str]
    published: list[str]
    domains: list[str]


def _grant_row(source: str, grant: Grant) -> GrantRow:
    return GrantRow(
        source=source,
        project=grant.project,
        networks=[*grant.networks],
        names=[*grant.workloads, *grant.names],
        groups=[*grant.groups],
        services=[*grant.services],
        sites=[*grant.sites],
        published=[*grant.published],
        domains=[*grant.domains],
    )


@host.operation("confine", "plait host confine h3", "plait host confine h3 --network web --name 'api-*'")
@click.argument("host", shell_complete=names_of("host"))
@grant_options
@click.option("--only", is_flag=True, help="Replace the host's own grants with these options, or with none.")
@click.option("--undo", is_flag=True, help="Give the host the rights of a member again.")
@click.option("--dry-run", "is_dry", is_flag=True, help="Only print the grants that it would have.")
async def confine(
    context: Context, host: str, only: bool, undo: bool, is_dry: bool, **given: tuple[str, ...]
) -> Result[list[GrantRow]]:
    """Confine a member to the containers that it runs, or add to its grants. Run this on a manager.

    Root on a confined host can't change rules or pose as another host's container. Each service that an
    application places there is granted, too.
    """
    from plait.cluster.confinement import confining
    from plait.diagnose.confinement import copy_notices, hosts_with_copy

    if undo and (only or is_dry or any(given.values())):
        raise UsageError("--undo takes no other option", "leave the others out")
    if undo:
        await confining.release(context.store, host)
        await confining.update_user(context.store_url, host)
        return Result([], [f"host {host} is not confined"], "source")
    grants = await read_grants(context.store, context.intent.project, **given)
    own, placed = await confining.confine(context.store, host, grants, replaces=only, is_dry=is_dry)
    if not is_dry:
        await confining.update_user(context.store_url, host)
        context.remark(f"host {host} is confined")
        members = list(readable(Admission, (await context.store.snapshot(keys.ADMITTED)).items))
        copies = await hosts_with_copy(context.store, await host_states(context.store), members)
        for notice in copy_notices(copies, members):
            context.warn(notice.text)
    rows = [_grant_row("host", grant) for grant in own]
    rows += (_grant_row("placement", grant) for grant in placed)
    shown = ("source", "networks", "names", "groups", "services", "sites", "published")
    return tabulated(rows, Columns(shown, wide=("domains", "project")))


class HostKeyRow(TypedDict):
    """A host's WireGuard key. `made` is its creation date in UTC, or None if that is unknown."""

    name: str
    state: Literal["in use", "requested", "changing"]
    made: str | None
    public_key: str


@host.operation("keys", "plait host keys", only_reads_store=True)
async def list_keys(context: Context) -> Result[list[HostKeyRow]]:
    """List the hosts' public WireGuard keys. Each host replaces its key after 90 days."""
    return tabulated([_key_row(each) for each in (await host_keys(context.store)).values()], KEY_COLUMNS)


@host.operation("rotate-key", "plait host rotate-key h1", "plait host rotate-key --all")
@click.argument("hosts", metavar="[HOST]...", nargs=-1, shell_complete=names_of("host"))
@click.option("--all", "is_for_all", is_flag=True, help="Rotate the keys of all hosts at once.")
@click.option("--force", is_flag=True, help="Do not wait for stopped agents. Their hosts lose packets.")
@timeout_option(120, "How long to wait for the new keys; 0 does not wait.", type=click.FloatRange(min=0))
async def rotate_key(
    context: Context, hosts: tuple[str, ...], is_for_all: bool, force: bool, timeout_s: float
) -> Result[list[HostKeyRow]]:
    """Rotate the WireGuard keys of hosts, without packet loss.

    A host whose agent does not run stays `requested`, and replaces its key when it returns.
    """
    if bool(hosts) == is_for_all:
        raise click.UsageError("either name hosts, or choose --all")
    chosen = set(await request_keys(context.store, hosts or None, force=force))
    deadline, retry = time.monotonic() + timeout_s, Retry(last_s=0.5)
    while True:
        found = [key for name, key in (await host_keys(context.store)).items() if name in chosen]
        awaited = [key for key in found if key.is_requested and key.has_agent]
        if not awaited or not timeout_s:
            return tabulated([_key_row(each) for each in found], KEY_COLUMNS)
        if time.monotonic() > deadline:
            names = some("host", [key.record.name for key in awaited])
            reason = next((key.problem for key in awaited if key.problem), "see 'plait host keys'")
            raise click.ClickException(f"no new key on {names} after {timeout_s:g} s, still trying; {reason}")
        await retry.pause()


def _key_row(key: HostKey) -> HostKeyRow:
    record = key.record
    return {
        "name": record.name,
        "state": "changing" if record.detour_key else "requested" if key.is_requested else "in use",
        "made": time.strftime("%Y-%m-%d", time.gmtime(record.key_made_at)) if record.key_made_at else None,
        "public_key": record.public_key,
    }
