"""Ingress from an external network to a local endpoint: the shared actions for MTU check, NAT and delivery.

Table ENTER sets the receiver's network and checks the packet against its MTU. Table ENTER_FIT applies NAT in
the receiver's own conntrack zone, and sends the packet to its security groups as if a router had forwarded
it. Replies to SNAT are delivered likewise by table ENTER_BACKEND.

An external sender never counts as a member of a security group, even if it uses a member's address.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.tracking import UNFILTERED, PortFilter, filter_of, ingress_policy_actions, receiver_actions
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
    """The data needed to deliver external traffic to one address of a local endpoint.

    `gateway` is the router's interface on the endpoint's subnet, whose MAC becomes the packet's source.
    `filter` identifies the security groups that the packet must pass.
    """

    mac: str
    ofport: int
    network: Network
    gateway: RouterInterface
    filter: PortFilter


def ingress_target(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, external: Network
) -> IngressTarget | None:
    """Return the MAC, switch port and security groups for delivery from `external` to an endpoint's address.

    Return None unless the endpoint is plugged in on this host and a router connects its subnet to `external`.
    """
    return ingress_target_via(
        lens, endpoint, address, interface_towards(lens, endpoint.network, address, external)
    )


def ingress_target_via(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, gateway: RouterInterface | None
) -> IngressTarget | None:
    """Return the MAC, switch port and security groups for delivery from outside to an endpoint's address.

    `gateway` is the router interface that forwards the traffic. Return None if it is None, if the endpoint
    has no local port with a conntrack zone for NAT, or if its network or security groups are not known.
    """
    ofport = endpoint.ofport
    network, filter = lens.network(endpoint.network), filter_of(lens, endpoint)
    if ofport is None or ofport > LAST_PORT or network is None or filter is None or gateway is None:
        return None
    if filter != UNFILTERED:
        filter = filter._replace(domain=0)
    return IngressTarget(endpoint.mac_of(address), ofport, network, gateway, filter)


class Egress(NamedTuple):
    """The path by which a subnet reaches an external network.

    `interface` is a router's interface on the subnet. `router` has the external gateway `gateway`: it is that
    interface's router, or another one that its routes lead to.
    """

    interface: RouterInterface
    router: Router
    gateway: RouterGateway


def egress_gateways(lens: Lens, network: str) -> Iterator[Egress]:
    """Yield the external gateways that a network's subnets use, those of directly attached routers first."""
    attached = ((interface, interface.router) for interface in lens.interfaces_on(network))
    seen: set[tuple[str, str]] = set()
    for interface, router_id in (*attached, *lens.routed_out(network)):
        router = lens.router(router_id)
        if router is not None and router.gateway is not None and (interface.subnet, router_id) not in seen:
            seen.add((interface.subnet, router_id))
            yield Egress(interface, router, router.gateway)


def interface_towards(lens: Lens, network: str, address: str, external: Network) -> RouterInterface | None:
    """Return the router interface by which an address in `network` reaches `external`; None if none does."""
    address_span = span(address)
    for interface, _, gateway in egress_gateways(lens, network):
        if gateway.network == external.id and span(interface.prefix).covers(address_span):
            return interface
    return None


def enter_instructions(lens: Lens, network: Network) -> bytes:
    """Return the instructions that assign a packet from outside to the tenant `network`, and check its MTU.

    The packet continues in table ENTER_FIT, which applies NAT and delivers it.
    """
    return instructions(apply(enter_actions(lens, network)), goto(Table.ENTER_FIT))


def enter_actions(lens: Lens, network: Network, *, at_most_bytes: int | None = None) -> bytes:
    """Return the actions that assign a packet from outside to the tenant `network`, and check its size.

    A packet above the network's MTU is marked for an ICMP error. `at_most_bytes` is a further limit on the
    size, such as the MTU of a tunnel.
    """
    sizes = [size for size in (lens.mtu_bytes(network), at_most_bytes) if size is not None]
    actions = NETWORK.set(network.vni)
    if sizes:
        actions += check_mtu(min(sizes))
    return actions


def delivery_instructions(
    target: IngressTarget, *translation: bytes, commit: bool = True, dec: bool = True, before: bytes = b""
) -> bytes:
    """Return the instructions that route a packet from outside to a local endpoint, via its security groups.

    `translation` holds the actions, such as DNAT, to run in the conntrack zone for the endpoint's NAT.
    Without any, the packet skips that zone; with `b""`, it is tracked there without NAT. `commit` commits the
    connection in that zone. `dec` decrements the TTL. `before` holds actions that run first.
    """
    actions = before + (dec_ttl() if dec else b"")
    actions += NETWORK.set(target.network.vni)
    actions += set_field("eth_src", mac_number(target.gateway.mac))
    actions += set_field("eth_dst", mac_number(target.mac))
    zone = nat_zone(target.ofport)
    if target.filter.policy and target.filter.is_stateful:
        if translation:
            actions += ct(*translation, commit=commit, zone=zone)
        return apply(actions, ingress_policy_actions(target.ofport, target.filter))
    actions += target.filter.marks + receiver_actions(target.ofport)
    next_table = Table.UNTRACKED if target.filter.policy else Table.RESTORE
    if not translation:
        return instructions(apply(actions), goto(next_table))
    return apply(actions, ct(*translation, commit=commit, zone=zone, table=next_table))
