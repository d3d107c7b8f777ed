"""From outside to an endpoint of this host: what ENTER, ENTER_FIT and ENTER_BACKEND do with its packets.

ENTER sets the packet's network and checks whether it fits there; ENTER_FIT translates it, in the port's
own zone, and sends it to the receiver's policy as if a router had sent it.

The sender is in no domain: a machine outside with the address of a group's member is not that member.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.tracking import UNFILTERED, PortFilter, filter_of, ingress_policy_actions, receiver
from plait.flows.actions import check_mtu
from plait.flows.address_numbers import mac_number
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.flows.zones import LAST_PORT, nat_zone
from plait.model.entities import Network
from plait.model.external import RouterGateway
from plait.model.routers import Router, RouterInterface
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import apply, ct, dec_ttl, goto, instructions, set_field


class IngressTarget(NamedTuple):
    """An address of an endpoint of this host as seen from outside: its MAC, its network, the gateway on it,
    the endpoint's filter."""

    mac: str
    ofport: int
    network: Network
    gateway: RouterInterface
    filter: PortFilter


def inside(lens: Lens, endpoint: ResolvedEndpoint, address: str, external: Network) -> IngressTarget | None:
    """The ingress to an address of an endpoint, if it is here and a router connects it to `external`."""
    return behind(lens, endpoint, address, gateway_of(lens, endpoint.network, address, external))


def behind(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, gateway: RouterInterface | None
) -> IngressTarget | None:
    """The same by a given gateway."""
    ofport = endpoint.ofport
    network, filter = lens.network(endpoint.network), filter_of(lens, endpoint)
    if ofport is None or ofport > LAST_PORT or network is None or filter is None or gateway is None:
        return None
    if filter != UNFILTERED:
        filter = filter._replace(domain=0)
    return IngressTarget(endpoint.mac_of(address), ofport, network, gateway, filter)


class Egress(NamedTuple):
    """An interface, and a router whose gateway its subnet uses: its own, or one that its routes lead to."""

    interface: RouterInterface
    router: Router
    gateway: RouterGateway


def gateways_on(lens: Lens, network: str) -> Iterator[Egress]:
    """Yield the gateways that the subnets of a network use, those of the routers on it first."""
    own = ((each, each.router) for each in lens.interfaces_on(network))
    seen: set[tuple[str, str]] = set()
    for interface, id in (*own, *lens.routed_out(network)):
        router = lens.router(id)
        if router is not None and router.gateway is not None and (interface.subnet, id) not in seen:
            seen.add((interface.subnet, id))
            yield Egress(interface, router, router.gateway)


def gateway_of(lens: Lens, network: str, address: str, external: Network) -> RouterInterface | None:
    """The interface on the network, of the address's subnet, that leads to the external network."""
    wanted = span(address)
    for interface, _, gateway in gateways_on(lens, network):
        if gateway.network == external.id and span(interface.prefix).covers(wanted):
            return interface
    return None


def entered(lens: Lens, network: Network) -> bytes:
    """Return ENTER's instructions: set the network, and check the size in ENTER_FIT."""
    return instructions(apply(going_into(lens, network)), goto(Table.ENTER_FIT))


def going_into(lens: Lens, network: Network, *, at_most_bytes: int | None = None) -> bytes:
    """Return the actions that set the network, and compare the packet's size with the largest there."""
    sizes = [size for size in (lens.mtu_bytes(network), at_most_bytes) if size is not None]
    actions = NETWORK.set(network.vni)
    if sizes:
        actions += check_mtu(min(sizes))
    return actions


def delivered(
    to: IngressTarget, *translation: bytes, commit: bool = True, dec: bool = True, before: bytes = b""
) -> bytes:
    """Return ENTER_FIT's actions: `translation`, in the port's own zone, then the port's policy, if any.

    `dec` False: the TTL was decremented before. `before`: actions that come first.
    """
    actions = before + (dec_ttl() if dec else b"")
    actions += NETWORK.set(to.network.vni)
    actions += set_field("eth_src", mac_number(to.gateway.mac))
    actions += set_field("eth_dst", mac_number(to.mac))
    zone = nat_zone(to.ofport)
    if to.filter.policy and to.filter.is_stateful:
        if translation:
            actions += ct(*translation, commit=commit, zone=zone)
        return apply(actions, ingress_policy_actions(to.ofport, to.filter))
    actions += to.filter.marks + receiver(to.ofport)
    following = Table.UNTRACKED if to.filter.policy else Table.RESTORE
    if not translation:
        return instructions(apply(actions), goto(following))
    return apply(actions, ct(*translation, commit=commit, zone=zone, table=following))
