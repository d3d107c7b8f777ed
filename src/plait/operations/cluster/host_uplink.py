"""`plait host-uplink`."""

from typing import TypedDict

import click

from plait.intent import Intent, egress
from plait.intent.external import reserved_ports
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model import spelling
from plait.model.entities import Network
from plait.model.external import ReservedPorts
from plait.model.host_uplink import ABILITY
from plait.operations.operation import Context, Operations, names_of
from plait.operations.results import Result, detailed


class HostUplinkRow(TypedDict):
    """Whether the cluster has the host uplink, and the project's networks that have egress through it.

    `hosts_without`: the live hosts that do not support it, because they have no agent or an older one.
    `reserved_ports`, `reserved_loopback`: what members of projects may not publish.
    """

    enabled: bool
    networks: list[str]
    hosts_without: list[str]
    reserved_ports: list[str]
    reserved_loopback: bool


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
        raise click.UsageError("--all means every network: leave it out, or name no NETWORK")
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
        raise click.UsageError("nothing to change: give --port or --loopback")
    await reserved_ports.reserve(context.store, **fields)
    return detailed(await _row(context.intent))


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


async def _row(intent: Intent) -> HostUplinkRow:
    uplink = await find_host_uplink(intent.store)
    routers = [] if uplink is None else await egress.routers_to(intent.store, uplink)
    own = [each for each in routers if each.project == intent.project]
    networks = {each.name for router in own for each in await egress.networks_of(intent.store, router)}
    living = [each.live for each in await intent.hosts.list() if each.live is not None]
    reserved = await reserved_ports.read_reserved(intent.store) or ReservedPorts()
    return {
        "enabled": uplink is not None,
        "networks": sorted(networks),
        "hosts_without": sorted(each.name for each in living if ABILITY not in each.abilities),
        "reserved_ports": reserved.texts,
        "reserved_loopback": reserved.loopback,
    }
