"""Ingress from an external network to a local endpoint: the shared actions for MTU check, NAT and delivery.

Table ENTER sets the receiver's network and checks the packet against its MTU. Table ENTER_FIT applies NAT in
the receiver's NAT zone, and sends the packet to its security groups as if a router had forwarded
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
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import span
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
    """Return the data for delivery from the network `external` to `address`, an inside address of `endpoint`.

    Return None unless the endpoint has a local port, and a router connects the address's subnet to
    `external`. `ingress_target_via` has the other conditions.
    """
    return ingress_target_via(
        lens, endpoint, address, interface_towards(lens, endpoint.network, address, external)
    )


def ingress_target_via(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, gateway: RouterInterface | None
) -> IngressTarget | None:
    """Return the data for delivery from outside to `address`, an inside address of `endpoint`.

    `gateway` is the router's interface on the address's subnet. Return None if `gateway` is None, if the
    endpoint has no local port with a NAT zone, or if its network or security groups are not known.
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

    `interface` attaches a router to the subnet. `router` owns the external gateway `gateway`. It is either
    the attached router, or a second router to which the attached router has a route.
    """

    interface: RouterInterface
    router: Router
    gateway: RouterGateway


def egress_gateways(lens: Lens, network: str) -> Iterator[Egress]:
    """Yield one `Egress` for each subnet of `network` and each router whose external gateway it uses.

    Routers that are attached to the subnet come first, then those that it reaches through another router.
    """
    attached = ((interface, interface.router) for interface in lens.interfaces_on(network))
    seen: set[tuple[str, str]] = set()
    for interface, router_id in (*attached, *lens.routed_out(network)):
        router = lens.router(router_id)
        if router is not None and router.gateway is not None and (interface.subnet, router_id) not in seen:
            seen.add((interface.subnet, router_id))
            yield Egress(interface, router, router.gateway)


def egresses_of(lens: Lens, network: str, address: str, external: str) -> Iterator[Egress]:
    """Yield those `egress_gateways` that connect an address of `network` to the network `external`."""
    for egress in egress_gateways(lens, network):
        if egress.gateway.network == external and span(egress.interface.prefix).covers(span(address)):
            yield egress


def interface_towards(lens: Lens, network: str, address: str, external: Network) -> RouterInterface | None:
    """Return the router interface by which an address in `network` reaches `external`; None if none does."""
    return next((egress.interface for egress in egresses_of(lens, network, address, external.id)), None)


def enter_instructions(lens: Lens, network: Network) -> bytes:
    """Return the instructions that assign a packet from outside to the tenant `network`, and check its MTU.

    The packet continues in table ENTER_FIT, which applies NAT and delivers it.
    """
    return instructions(apply(enter_actions(lens, network)), goto(Table.ENTER_FIT))


def enter_actions(lens: Lens, network: Network, *, at_most_bytes: int | None = None) -> bytes:
    """Return the actions that load the VNI of the tenant `network` into NETWORK, and check the packet's size.

    They mark a packet as OVERSIZE if it exceeds the network's MTU or `at_most_bytes`, such as the MTU of a
    tunnel. A limit that is None is not checked.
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

    The actions `before` run first. Then the TTL is decremented if `dec`, and the packet gets the target's
    network and MACs. It passes conntrack in the port's NAT zone with the actions `translation`, such as DNAT,
    and is committed there if `commit`. Without any `translation`, the packet skips that zone; with `b""`, it
    is tracked there without NAT.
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
