"""Gateway hosts relay the floating IPs of hosts without a working uplink (`model/uplinks.py`).

On the endpoint's host, which translates as always (`floating_ips.py`)
    OUTSIDE    to `RELAYED_MAC` --> a fast-failover group: the first live relay, with the router's VNI
On each relay
    EXIT       from a tunnel, to `RELAYED_MAC` --> OUTSIDE, with the floating IP's MAC
    ENTER      to the floating IP --> ENTER_FIT --> the endpoint's host, with the external network's VNI

The first live relay answers ARP and ND. A relay tracks no connection, so its failure breaks none.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.external import from_beside, hairpin_flow
from plait.apps.gateway_hosts import bucket_to, is_first, live_hosts
from plait.apps.ingress import gateways_on, going_into
from plait.apps.snat import answered
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitTable, OutsideTable
from plait.model.entities import LiveHost, Network
from plait.model.external import FloatingAddress
from plait.model.routers import Router
from plait.model.topology import span
from plait.model.uplinks import relays_of
from plait.model.view.lens import Lens
from plait.model.view.router_peers import gateway_hosts
from plait.wire.openflow.actions import apply, goto, group, instructions, set_field
from plait.wire.openflow.mods import GroupType
from plait.wire.openflow.oxm import match

RELAYED_MAC = 0x02_50_4C_00_00_04
"""Between hosts: the destination MAC of packets to a relay, and the source MAC of those from it."""
_GROUPS = 0x86000000
"""Ids of the groups: this and the router's VNI, above those of `gateway_hosts.py`."""


class RelayedHere(NamedTuple):
    """A floating IP that this host relays for an endpoint on `host`, as a gateway host of `routers`."""

    floating: FloatingAddress
    external: Network
    host: LiveHost
    routers: list[Router]


def _relays(lens: Lens, host: LiveHost | None, router: Router, external: Network) -> list[str]:
    return [] if host is None else relays_of(host, live_hosts(lens, gateway_hosts(router)), external)


def _routers_of(lens: Lens, floating: FloatingAddress) -> Iterator[Router]:
    """Yield the routers with gateway hosts that connect a floating IP's endpoint to its network."""
    if floating.port_network is None or floating.inside is None:
        return
    for interface, router, gateway in gateways_on(lens, floating.port_network):
        leads_there = gateway.hosts and gateway.network == floating.network
        if leads_there and span(interface.prefix).covers(span(floating.inside)):
            yield router


def relaying_routers(lens: Lens, floating: FloatingAddress, external: Network) -> list[Router]:
    """Return the routers whose gateway hosts relay a floating IP while its endpoint is on this host."""
    return [router for router in _routers_of(lens, floating) if _relays(lens, lens.here(), router, external)]


def relayed_here(lens: Lens, id: str) -> RelayedHere | None:
    """Return a floating IP if this host is one of its relays, whether the first or not."""
    floating, here = lens.floating(id), lens.here_is()
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or lens.uplink(external) is None:
        return None
    own = [router for router in _routers_of(lens, floating) if here in gateway_hosts(router)]
    endpoint = lens.endpoint_at(floating.port_network or "", floating.inside or "") if own else None
    if endpoint is None or endpoint.host is None or (host := lens.host(endpoint.host)) is None:
        return None
    routers = [router for router in own if here in _relays(lens, host, router, external)]
    return RelayedHere(floating, external, host, routers) if routers else None


def is_first_relay(lens: Lens, relayed: RelayedHere) -> bool:
    """Return whether this host answers for a floating IP that it relays."""
    _, external, host, routers = relayed
    return any(is_first(lens, _relays(lens, host, router, external)) for router in routers)


def to_relay_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the path from this host's floating IPs to the gateway hosts of a router."""
    router = lens.router(id)
    if router is None or router.gateway is None or not router.gateway.hosts:
        return
    external = lens.network(router.gateway.network)
    if external is None or not any(lens.takes_part(served.network) for served in lens.served_by(id)):
        return
    relays = _relays(lens, lens.here(), router, external)
    if buckets := b"".join(bucket_to(lens, external, host, router.vni) or b"" for host in relays):
        yield Group(_GROUPS | router.vni, GroupType.FAST_FAILOVER, buckets)
        relayed = match(**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), eth_dst=RELAYED_MAC)
        yield OutsideTable.TO_RELAY.flow(relayed, apply(group(_GROUPS | router.vni)))


def relay_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield a relay's flows for both directions of a floating IP."""
    relayed = relayed_here(lens, id)
    network = None if relayed is None else lens.network(relayed.floating.port_network or "")
    if relayed is None or network is None:
        return
    floating, external, host, routers = relayed
    mac, address = mac_number(floating.mac), prefix_match(floating.address, "dst")
    of_external, receiver = NETWORK.is_(external.vni), {"eth_dst": mac, **address}
    if is_first_relay(lens, relayed):
        yield from answered(external.vni, floating.address, mac)
    yield hairpin_flow(external, address, mac)
    yield from from_beside(lens, external, address, mac)
    fits = apply(going_into(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external)))
    yield EnterTable.FLOATING_IP.flow(
        match(**of_external, **receiver), instructions(fits, goto(Table.ENTER_FIT))
    )
    # Replace the sender's MAC, because in this tunnel a source MAC selects a published port.
    to_host = apply(NETWORK.set(external.vni), set_field("eth_src", RELAYED_MAC), tunnel_to(host.vtep))
    fitting = match(**NETWORK.is_(network.vni), **receiver)
    yield EnterFitTable.RELAYED_FLOATING_IP.flow(fitting, instructions(to_host, goto(Table.TRANSPORT)))
    # Hosts whose views differ may each take the other for the relay, but no packet is relayed twice.
    from_tunnel = {**of_external, **FROM_TUNNEL.is_(1)}
    yield ExitTable.RELAYED_TWICE.flow(match(**from_tunnel, **receiver), b"")
    as_floating = apply(FROM_TUNNEL.set(0), set_field("eth_src", mac), set_field("eth_dst", mac))
    for router in routers:
        sender = {**ROUTER.is_(router.vni), **prefix_match(floating.address, "src")}
        sent = match(**from_tunnel, **sender, eth_dst=RELAYED_MAC)
        yield ExitTable.RELAYED_EGRESS.flow(sent, instructions(as_floating, goto(Table.OUTSIDE)))
