"""`plait bgp`: the neighbors and routes of this host's BGP daemon, read through the agent."""

from typing import TypedDict

from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import Operations, agent_socket
from plait.operations.results import Columns, Result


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


bgp = Operations("bgp", "Show the BGP EVPN state of this host, if its agent uses the reach plane `evpn`.")


@bgp.operation("neighbors", "plait bgp neighbors --watch")
@agent_socket
@list_options(NEIGHBORS)
async def neighbors(listed: Listing) -> Result[list[NeighborRow]]:
    """List the BGP neighbors of this host's GoBGP, and how many routes they exchange.

    REFUSED counts routes that the agent can't use: 'plait bgp routes' shows why.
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
