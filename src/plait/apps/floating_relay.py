"""Gateway hosts relay the floating IPs of hosts without a working uplink (`model/routing/uplinks.py`).

Such a gateway host is a relay: it forwards the floating IP's packets between its own uplink and a tunnel to
the endpoint's host. Their marker in the tunnel is `RELAYED_MAC`. The flows by OpenFlow table:

On the endpoint's host, which still does the NAT (`floating_ips.py`)
    LEAVE      from the floating IP --> OUTSIDE, addressed to `RELAYED_MAC`
    OUTSIDE    to `RELAYED_MAC` --> a fast-failover group: the first live relay, with the router's VNI
On each relay
    EXIT       from a tunnel, to `RELAYED_MAC` --> OUTSIDE, with the floating IP's MAC
    ENTER      to the floating IP --> ENTER_FIT --> the endpoint's host, with the external network's VNI

The first live relay answers ARP and ND. A relay tracks no connection, so its failure breaks none.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.external import hairpin_flow, on_link_hairpin_flows
from plait.apps.gateway_hosts import is_first_live_host, live_hosts, tunnel_bucket
from plait.apps.ingress import egresses_of, enter_actions
from plait.apps.snat import address_responder_flows
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.dnat import EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitTable, OutsideTable
from plait.model.entities import LiveHost, Network
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.routing.uplinks import relays_of
from plait.model.view.lens import Lens
from plait.model.view.router_peers import gateway_hosts
from plait.wire.openflow.actions import apply, goto, group, instructions, set_field
from plait.wire.openflow.mods import GroupType
from plait.wire.openflow.oxm import match

RELAYED_MAC = 0x02_50_4C_00_00_04
"""The marker of a floating IP's packets in the tunnel between a relay and the endpoint's host.

It is the destination MAC towards the relay, and the source MAC from the relay.
"""
_GROUP_BASE = 0x86000000
"""The base of the OpenFlow ids of the groups that choose a live relay for floating IPs' egress.

A router's group id is this base plus its VNI. The group ids of `gateway_hosts.py` are lower.
"""


class RelayedFloatingIp(NamedTuple):
    """A floating IP whose relay is this host, because the endpoint's `host` has no working uplink.

    `routers` are the routers for which this host relays it, as one of their gateway hosts.
    """

    floating: FloatingAddress
    external: Network
    host: LiveHost
    routers: list[Router]


def _relays(lens: Lens, host: LiveHost | None, router: Router, external: Network) -> list[str]:
    """Return the names of the router's gateway hosts that relay `host`'s floating IPs, in failover order.

    If `host` has no uplink to `external`, a relay needs one. If no upstream gateway answers on the uplink of
    `host`, one must answer on the relay's. The list is empty if `host` has a working uplink, or is None.
    """
    return [] if host is None else relays_of(host, live_hosts(lens, gateway_hosts(router)), external)


def _gateway_routers(lens: Lens, floating: FloatingAddress) -> Iterator[Router]:
    """Yield the routers with gateway hosts that connect a floating IP's endpoint to its external network."""
    if floating.port_network is None or floating.inside is None:
        return
    for _, router, gateway in egresses_of(lens, floating.port_network, floating.inside, floating.network):
        if gateway.hosts:
            yield router


def relaying_routers(lens: Lens, floating: FloatingAddress, external: Network) -> list[Router]:
    """Return the routers whose gateway hosts relay a floating IP for this host, which has its endpoint.

    The list is empty if this host has a working uplink to `external`.
    """
    return [
        router for router in _gateway_routers(lens, floating) if _relays(lens, lens.here(), router, external)
    ]


def relayed_floating_ip(lens: Lens, id: str) -> RelayedFloatingIp | None:
    """Return the floating IP `id` and its endpoint's host, if this host is one of its relays; else None.

    A gateway host, active or standby, relays a floating IP while the endpoint's host has no working uplink.
    """
    floating, local_host = lens.floating(id), lens.here_is()
    external = None if floating is None else lens.network(floating.network)
    if floating is None or external is None or lens.uplink(external) is None:
        return None
    local_routers = [
        router for router in _gateway_routers(lens, floating) if local_host in gateway_hosts(router)
    ]
    endpoint = lens.endpoint_at(floating.port_network or "", floating.inside or "") if local_routers else None
    if endpoint is None or endpoint.host is None or (host := lens.host(endpoint.host)) is None:
        return None
    routers = [router for router in local_routers if local_host in _relays(lens, host, router, external)]
    return RelayedFloatingIp(floating, external, host, routers) if routers else None


def is_first_relay(lens: Lens, relayed: RelayedFloatingIp) -> bool:
    """Return whether this host is the first live relay of a floating IP, for any of `relayed.routers`.

    That relay answers ARP and ND for the floating IP.
    """
    _, external, host, routers = relayed
    return any(is_first_live_host(lens, _relays(lens, host, router, external)) for router in routers)


def to_relay_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flow and the fast-failover group that tunnel floating IPs' egress to the first live relay.

    The flow of OUTSIDE matches the packets of the router `id` to `RELAYED_MAC`. A host gets both only if it
    has a local port behind that router, and no working uplink.
    """
    router = lens.router(id)
    if router is None or router.gateway is None or not router.gateway.hosts:
        return
    external = lens.network(router.gateway.network)
    if external is None or not any(lens.takes_part(served.network) for served in lens.served_by(id)):
        return
    relays = _relays(lens, lens.here(), router, external)
    if buckets := b"".join(tunnel_bucket(lens, external, host, router.vni) or b"" for host in relays):
        yield Group(_GROUP_BASE | router.vni, GroupType.FAST_FAILOVER, buckets)
        relayed = match(**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), eth_dst=RELAYED_MAC)
        yield OutsideTable.TO_RELAY.flow(relayed, apply(group(_GROUP_BASE | router.vni)))


def relay_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which this host relays the floating IP `id`; none if it is not one of its relays.

    Ingress is tunnelled to the endpoint's host, which does the NAT. Egress arrives from there by tunnel,
    after SNAT, and leaves with the floating IP's MAC. The first live relay also answers ARP and ND.
    """
    relayed = relayed_floating_ip(lens, id)
    network = None if relayed is None else lens.network(relayed.floating.port_network or "")
    if relayed is None or network is None:
        return
    floating, external, host, routers = relayed
    mac, destination = mac_number(floating.mac), prefix_match(floating.address, "dst")
    in_external, receiver = NETWORK.is_(external.vni), {"eth_dst": mac, **destination}
    if is_first_relay(lens, relayed):
        yield from address_responder_flows(external.vni, floating.address, mac)
    yield hairpin_flow(external, destination, mac)
    yield from on_link_hairpin_flows(lens, external, destination, mac)
    enter_network = apply(enter_actions(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external)))
    yield EnterTable.FLOATING_IP.flow(
        match(**in_external, **receiver), instructions(enter_network, goto(Table.ENTER_FIT))
    )
    # Replace the sender's MAC, because in this tunnel a source MAC selects a published port.
    to_host = apply(NETWORK.set(external.vni), set_field("eth_src", RELAYED_MAC), tunnel_to(host.vtep))
    mtu_checked = match(**NETWORK.is_(network.vni), **receiver)
    yield EnterFitTable.RELAYED_FLOATING_IP.flow(mtu_checked, instructions(to_host, goto(Table.TRANSPORT)))
    # Hosts whose views differ may each take the other for the relay, but no packet is relayed twice.
    from_tunnel = {**in_external, **FROM_TUNNEL.is_(1)}
    yield ExitTable.RELAYED_TWICE.flow(match(**from_tunnel, **receiver), b"")
    set_floating_mac = apply(FROM_TUNNEL.set(0), set_field("eth_src", mac), set_field("eth_dst", mac))
    for router in routers:
        sender = {**ROUTER.is_(router.vni), **prefix_match(floating.address, "src")}
        relayed_egress = match(**from_tunnel, **sender, eth_dst=RELAYED_MAC)
        yield ExitTable.RELAYED_EGRESS.flow(
            relayed_egress, instructions(set_floating_mac, goto(Table.OUTSIDE))
        )
