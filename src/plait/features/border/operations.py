"""`plait bgp`: the cluster's neighbours, and the sessions and routes of this host."""

from typing import TypedDict

import click

from plait.api.resource import ApiExtension, Resource
from plait.features.border.intent import add_neighbours, remove_neighbours
from plait.features.border.model import BgpNeighbour, parse_asn
from plait.features.border.records import NEIGHBOURS
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import Context, Operations, agent_socket
from plait.operations.results import Columns, Result, deleted, tabulated
from plait.store.reads import read_below


class BgpPeerRow(TypedDict):
    """A BGP neighbor of the cluster. Without `hosts`, all hosts have a session with it."""

    neighbor: str
    asn: int
    local_asn: int
    hosts: list[str]


class NeighborRow(TypedDict):
    """A BGP neighbor, with counts of EVPN routes."""

    neighbor: str
    asn: int
    state: str
    received: int | None
    accepted: int | None
    advertised: int | None
    refused: int


class BgpRouteRow(TypedDict):
    """An EVPN route. `network` is the network that imports it; `refused` is the reason why none does."""

    type: str
    mac: str | None
    address: str | None
    vtep: str
    host: str | None
    vni: int
    network: str | None
    targets: list[str]
    distinguisher: str
    sequence: int | None
    refused: str | None


NEIGHBORS = ListOf(
    NeighborRow,
    Columns(("neighbor", "asn", "state", "received", "accepted", "advertised", "refused")),
    filters={"state": ("state",), "address": ("neighbor",)},
    key=("neighbor",),
    name="neighbor",
)
ROUTES = ListOf(
    BgpRouteRow,
    Columns(
        ("type", "network", "mac", "address", "host", "vtep", "vni", "sequence", "targets", "refused"),
        wide=("distinguisher",),
        spare=("targets", "sequence", "vni", "vtep"),
    ),
    filters={"network": ("network",), "host": ("host",), "address": ("address",), "mac": ("mac",)},
    key=("type", "distinguisher", "mac", "address", "vtep"),
    name="mac address",
)


PEERS = ListOf(
    BgpPeerRow,
    Columns(("neighbor", "asn", "local_asn"), if_any=("hosts",)),
    filters={"address": ("neighbor",)},
    key=("neighbor",),
    name="neighbor",
)


def _row(peer: BgpNeighbour) -> BgpPeerRow:
    return {"neighbor": peer.address, "asn": peer.asn, "local_asn": peer.local_asn, "hosts": list(peer.hosts)}


bgp = Operations("bgp", "Connect the cluster to racks and other clusters by BGP EVPN.")


@bgp.operation(
    "add",
    "plait bgp add 192.0.2.50 --as 65000",
    "plait bgp add 192.0.2.21 192.0.2.22 --as 65002 --local-as 65001",
)
@click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
@click.option("--as", "asn", metavar="NUMBER", required=True, help="The neighbor's AS.")
@click.option(
    "--local-as",
    "local_asn",
    metavar="NUMBER",
    help="This cluster's AS [default: its present one, or else the neighbor's].",
)
@click.option(
    "--host",
    "hosts",
    metavar="HOST",
    multiple=True,
    help="A host that connects to it; repeatable [default: all].",
)
async def add(
    context: Context, addresses: tuple[str, ...], asn: str, local_asn: str | None, hosts: tuple[str, ...]
) -> Result[list[BgpPeerRow]]:
    """Add BGP neighbors, or replace their settings. The hosts need GoBGP, which their agents run.

    Neighbors get only the networks of 'plait network share', and those of routers with route targets.
    Traffic with them is not encrypted.
    """
    own_asn = None if local_asn is None else parse_asn(local_asn)
    added = await add_neighbours(context.store, addresses, asn=parse_asn(asn), local_asn=own_asn, hosts=hosts)
    context.warn("traffic with BGP neighbors and their VTEPs is not encrypted")
    return tabulated([*map(_row, added)], PEERS.columns, of="neighbor")


@bgp.operation("remove", "plait bgp remove 192.0.2.50")
@click.argument("addresses", metavar="ADDRESS...", nargs=-1, required=True)
async def remove(context: Context, addresses: tuple[str, ...]) -> Result[list[BgpPeerRow]]:
    """Remove BGP neighbors. A host without any stops its GoBGP."""
    removed = await remove_neighbours(context.store, addresses)
    return deleted(BgpNeighbour.kind, [*map(_row, removed)], of="neighbor")


@bgp.operation("list", "plait bgp list")
@list_options(PEERS)
async def list_(listed: Listing) -> Result[list[BgpPeerRow]]:
    """List the neighbors that were added. 'plait bgp neighbors' shows this host's sessions."""

    async def rows() -> list[BgpPeerRow]:
        return [*map(_row, await read_below(listed.context.store, BgpNeighbour, NEIGHBOURS))]

    return await listed.ask(rows)


@bgp.operation("neighbors", "plait bgp neighbors --watch")
@agent_socket
@list_options(NEIGHBORS)
async def neighbors(listed: Listing) -> Result[list[NeighborRow]]:
    """List the BGP neighbors of this host's GoBGP, and how many routes they exchange.

    REFUSED counts routes that the agent can't use: 'plait bgp routes' shows why. ACCEPTED is GoBGP's count
    without these and the cluster's own. It may include routes of networks that are not shared here.
    """
    return await listed.ask(lambda: listed.context.ask("bgp_neighbours"))


@bgp.operation("routes", "plait bgp routes --network web --address 10.0.0.7")
@agent_socket
@list_options(ROUTES)
async def routes(listed: Listing) -> Result[list[BgpRouteRow]]:
    """List the EVPN routes that this host has received, and its own.

    NETWORK is empty if no network on this host imports the route: either none has its route target, or the
    agent has REFUSED it.
    """
    return await listed.ask(lambda: listed.context.ask("bgp_routes"))


API = ApiExtension(
    (
        Resource("GET", "/bgp/neighbors", bgp["neighbors"]),
        Resource("GET", "/bgp/routes", bgp["routes"]),
        Resource("GET", "/bgp/peers", bgp["list"]),
        Resource("POST", "/bgp/peers", bgp["add"]),
        Resource("DELETE", "/bgp/peers/{address}", bgp["remove"]),
    ),
    before="gossip members",
)
