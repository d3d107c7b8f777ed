"""`plait host-uplink`."""

from typing import TypedDict

import click
from msgspec import UNSET

from plait.intent import Intent, IntentError, egress
from plait.intent.external import reserved_ports
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model import spelling
from plait.model.entities import Network
from plait.model.routing.external import ReservedPorts
from plait.model.routing.host_uplink import ABILITY
from plait.model.view.routed_subnets import is_routed_by
from plait.operations.operation import Context, Operations, UsageError, names_of
from plait.operations.results import Result, detailed


class HostUplinkRow(TypedDict):
    """Whether the cluster has the host uplink, and the project's networks that have egress through it.

    `hosts_without`: the live hosts that do not support it, because they have no agent or an older one.
    `reserved_ports`, `reserved_loopback`: what members of projects may not publish.
    `routed`: the networks whose addresses hosts see, except as in `translated` ("NETWORK on HOST").
    That also lists the networks that no host routes.
    `routed_by_default`: for new networks of Docker and podman. `metadata`: the networks that reach the
    cloud's metadata service.
    """

    enabled: bool
    networks: list[str]
    hosts_without: list[str]
    reserved_ports: list[str]
    reserved_loopback: bool
    routed_by_default: bool
    routed: list[str]
    translated: list[str]
    metadata: list[str]


_networks = click.argument("networks", metavar="[NETWORK]...", nargs=-1, shell_complete=names_of("network"))


host_uplink = Operations(
    "host-uplink",
    "Give networks egress (SNAT) and published ports through each host's own routes and addresses.",
)


@host_uplink.operation(
    "enable", "plait host-uplink enable", "plait host-uplink enable web", "plait host-uplink enable --all"
)
@_networks
@click.option(
    "--all",
    "is_all",
    is_flag=True,
    help="Connect all isolated networks of the project, except internal ones.",
)
async def enable(context: Context, networks: tuple[str, ...], is_all: bool) -> Result[HostUplinkRow]:
    """Turn on the host uplink, and give these NETWORKs egress through it.

    From then on the networks that Docker and podman create have egress, except internal ones. Other networks
    stay isolated until they are named here.
    """
    if networks and is_all:
        raise UsageError("--all means every network", "leave it out, or name no NETWORK")
    intent = context.intent
    chosen = await _isolated(intent) if is_all else [await intent.networks.get(each) for each in networks]
    for each in chosen:
        await egress.refuse_unconnectable(intent.store, each, await find_host_uplink(intent.store))
    uplink = await egress.enable_host_uplink(intent.store)
    for each in chosen:
        await egress.connect(intent, each, router=None, external=uplink.id)
    return detailed(await _row(intent))


@host_uplink.operation("disable", "plait host-uplink disable web", "plait host-uplink disable")
@_networks
async def disable(context: Context, networks: tuple[str, ...]) -> Result[HostUplinkRow]:
    """Disconnect these NETWORKs from the host uplink.

    Without a NETWORK, disconnect the networks of all projects, and remove the host uplink from all hosts.
    """
    intent = context.intent
    chosen = [await intent.networks.get(each) for each in networks]
    if not chosen:
        await egress.disable_host_uplink(intent.store)
    elif (uplink := await find_host_uplink(intent.store)) is not None:
        for each in chosen:
            await egress.leave_host_uplink(intent, each, uplink)
    return detailed(await _row(intent))


@host_uplink.operation(
    "reserve",
    "plait host-uplink reserve --port 1-1023 --port 5432 --loopback",
    "plait host-uplink reserve --no-loopback",
)
@click.option(
    "--port", "ports", multiple=True, metavar="PORTS", help="A port or a range, like 1-1023; repeatable."
)
@click.option("--no-ports", is_flag=True, help="Reserve no port numbers.")
@click.option(
    "--loopback/--no-loopback",
    default=None,
    help="Members have to name an address to listen on, other than loopback.",
)
async def reserve(
    context: Context, ports: tuple[str, ...], no_ports: bool, loopback: bool | None
) -> Result[HostUplinkRow]:
    """Keep the API's members from publishing some ports of the hosts.

    --port replaces the whole list. Ports that are published stay, and 'plait doctor' names them.
    """
    if ports and no_ports:
        raise click.UsageError("--port and --no-ports exclude each other")
    fields: dict[str, object] = {} if loopback is None else {"loopback": loopback}
    if ports or no_ports:
        fields["ranges"] = tuple(
            sorted({spelling.port_range(each) for text in ports for each in text.split(",")})
        )
    if not fields:
        raise UsageError("nothing to change", "give --port or --loopback")
    await reserved_ports.reserve(context.store, **fields)
    return detailed(await _row(context.intent))


@host_uplink.operation("set", "plait host-uplink set --routed", "plait host-uplink set web --metadata")
@_networks
@click.option(
    "--routed/--no-routed",
    default=None,
    help="Whether each host sees its endpoints' own addresses and is their gateway, as on Docker's bridge.",
)
@click.option(
    "--metadata/--no-metadata",
    default=None,
    help="Whether endpoints reach the cloud's metadata service, which has the host's credentials.",
)
async def set_(
    context: Context, networks: tuple[str, ...], routed: bool | None, metadata: bool | None
) -> Result[HostUplinkRow]:
    """Change how these NETWORKs use the host uplink.

    Without a NETWORK, change the networks of Docker and podman in all projects, and the default for new ones.
    """
    if routed is None and metadata is None:
        raise UsageError("nothing to change", "give --routed, --metadata, or one of their opposites")
    if metadata is not None and not networks:
        raise UsageError("the metadata service is allowed for each network", "name a NETWORK")
    intent = context.intent
    if (uplink := await find_host_uplink(intent.store)) is None:
        raise IntentError("the host uplink is off", "run 'plait host-uplink enable' first")
    chosen = [await intent.networks.get(each) for each in networks]
    connected = {each.id for each in await _connected(intent, uplink)}
    for each in chosen:
        if metadata and each.is_internal:
            raise IntentError(f"network {each.name!r} is internal", "leave it out")
        if (routed or metadata) and not each.is_internal and each.id not in connected:
            remedy = f"run 'plait host-uplink enable {each.name}' first"
            raise IntentError(f"network {each.name!r} does not use the host uplink", remedy)
    for each in chosen:
        await intent.networks.set(
            each.id,
            is_host_routed=UNSET if routed is None else routed,
            reaches_metadata=UNSET if metadata is None else metadata,
        )
    if not chosen:
        await egress.route_engines_networks(intent.store, uplink, is_host_routed=bool(routed))
    return detailed(await _row(intent))


@host_uplink.operation("show", "plait host-uplink show")
async def show(context: Context) -> Result[HostUplinkRow]:
    """Show whether the host uplink is on, and which networks of the project use it."""
    return detailed(await _row(context.intent))


async def _isolated(intent: Intent) -> list[Network]:
    """Return the networks without egress, except internal ones."""
    found = []
    for each in await intent.networks.list():
        routers = await routers_on(intent.store, each.id)
        if each.physical is None and not each.is_internal and all(at.gateway is None for at in routers):
            found.append(each)
    return found


async def _connected(intent: Intent, uplink: Network) -> list[Network]:
    """Return the project's networks that use the host uplink, by name."""
    own = [each for each in await egress.routers_to(intent.store, uplink) if each.project == intent.project]
    found = {each.name: each for router in own for each in await egress.networks_of(intent.store, router)}
    return [found[name] for name in sorted(found)]


async def _row(intent: Intent) -> HostUplinkRow:
    uplink = await find_host_uplink(intent.store)
    networks = [] if uplink is None else await _connected(intent, uplink)
    living = [each.live for each in await intent.hosts.list() if each.live is not None]
    reserved = await reserved_ports.read_reserved(intent.store) or ReservedPorts()
    own = [] if uplink is None else await intent.networks.list()
    routed = [each for each in own if each.is_host_routed and (each.is_internal or each in networks)]
    translated = {
        f"{network.name} on {host.name}"
        for network in routed
        for subnet in await intent.subnets.list(network.id)
        for host in living
        if ABILITY in host.abilities and not is_routed_by(host, network, subnet.id)
    }
    return {
        "enabled": uplink is not None,
        "networks": [each.name for each in networks],
        "hosts_without": sorted(each.name for each in living if ABILITY not in each.abilities),
        "reserved_ports": reserved.texts,
        "reserved_loopback": reserved.loopback,
        "routed_by_default": uplink is not None and uplink.is_host_routed,
        "routed": [each.name for each in routed],
        "translated": sorted(translated.union(each.name for each in networks if not each.is_host_routed)),
        "metadata": [each.name for each in networks if each.reaches_metadata],
    }
