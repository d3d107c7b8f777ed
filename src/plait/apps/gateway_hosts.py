"""Centralized SNAT: a router's first live gateway host translates its egress to the router's address.

A gateway host is like OVN's gateway chassis. The flows by OpenFlow table:

On the endpoint's host
    EXIT_NEW        egress that no other flow handles --> a fast-failover group: a tunnel to the first live
                    gateway host, with the router's VNI; the switch itself detects a failure (BFD)
On every gateway host, active or standby
    CLASSIFY        from a tunnel, with the router's VNI --> EXIT
    EXIT            SNAT in the router's zone, except for a routed source --> LEAVE
    ENTER           to the router's address --> ENTER_FIT: conntrack reverses SNAT, in the same zone
    ENTER_BACKEND   to an inside address --> by the router's routes (`gateway_routes.py`)
                    without a connection on this host --> each other live gateway host in turn, whose EXIT
                    looks the connection up
On the active gateway host, which is the first live one
    RESOLVE         ARP or ND for the router's external address --> ANSWER

So the switches fail over without their agents: the next gateway host translates the egress that reaches it,
and its packets show the external network where the router's MAC is. A connection survives if that host can
keep its source port. One step of SNAT is enough, because addresses behind one router are unique.

A returning gateway host attracts the ingress again, but has no conntrack entries for connections that began
in its absence, so it forwards their packets to its peers.
"""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from plait.apps import gateway_routes, nat_exceptions
from plait.apps.external import hairpin_flow, on_link_hairpin_flows
from plait.apps.qos import router_qos
from plait.apps.router_rules import HAIRPIN_IN_PORT
from plait.apps.snat import address_responder_flows, egress_flow
from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.admission import ClassifyTable
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, LeaveTable
from plait.model.entities import LiveHost, Network
from plait.model.routing.external import UNIQUE_LOCAL, RouterGateway, V6Egress
from plait.model.routing.routers import Router
from plait.model.routing.uplinks import by_preference
from plait.model.view.lens import Lens
from plait.model.view.router_peers import first_living, in_order
from plait.wire.openflow.actions import (
    apply,
    ct,
    dec_ttl,
    goto,
    group,
    instructions,
    nat,
    output,
    resubmit,
    set_field,
)
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import Value, match

_SNAT_GROUPS = {4: 0x80000000, 6: 0x81000000}
_HANDOFF_GROUPS = {4: 0x82000000, 6: 0x83000000}
_ROUTED_GROUPS = {4: 0x84000000, 6: 0x85000000}
_ONWARD_GROUPS = {4: 0x88000000, 6: 0x89000000}
"""The bases, by IP version, of the OpenFlow ids of the fast-failover groups that choose a gateway host.

A router's group id is the base plus its VNI. The ids of multicast groups are lower.
"""


class _SourceClass(NamedTuple):
    """A set of source addresses whose egress a router treats alike: with SNAT, or without if `is_routed`.

    `fields` matches the sources: all of one IP version, or only fc00::/7 if `is_unique_local`. The flows for
    fc00::/7 have a higher priority than those for all of IPv6.
    """

    is_unique_local: bool
    fields: dict[str, Value]
    is_routed: bool


def router_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that send the external traffic of the router `id` through its gateway hosts.

    A host with endpoints behind the router tunnels their egress to the first live gateway host. A gateway
    host with an uplink sends that egress out, with SNAT if configured, and admits the router's ingress.
    """
    router = lens.router(id)
    gateway = None if router is None else router.gateway
    if router is None or gateway is None or not gateway.hosts:
        return
    external = lens.network(gateway.network)
    if external is None or external.physical is None:
        return
    versions = [version for version in (4, 6) if gateway.address(version) is not None]
    if any(lens.takes_part(interface.network) for interface in lens.served_by(id)):
        for version in versions:
            for sources in _source_classes(gateway, version):
                yield from _to_gateway_host_flows(lens, router, gateway, external, version, sources)
    if lens.here_is() in gateway.hosts and lens.uplink(external) is not None:
        yield from _tunnel_classifier_flows(lens, router, external)
        for version in versions:
            yield from _gateway_host_flows(lens, router, gateway, external, version)


def hairpin_snat_flows(
    lens: Lens, external: Network, address: str, networks: Container[str]
) -> Iterator[Flow]:
    """Yield the flows of LEAVE that SNAT a router's egress to the floating IP `address`.

    The source becomes the router's address. `networks` are the ids of the networks that the floating IP leads
    to. A router gets a flow if it routes that IP version without NAT, reaches one of `networks`, and has this
    host as a gateway host. Without the flow, an endpoint would reply directly to the client's own address,
    and nothing would translate the reply.
    """
    version = version_of(address)
    for router in lens.gateways_to(external.id):
        gateway = router.gateway
        if gateway is None or not gateway.routes_version(version) or lens.here_is() not in gateway.hosts:
            continue
        leads_back = any(interface.network in networks for interface in lens.answers_for(router.id))
        snat = _router_snat_action(lens, router, gateway, version, next_table=Table.OUTSIDE)
        if leads_back and snat is not None and gateway.mac is not None:
            to_floating = match(
                **NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **prefix_match(address, "dst")
            )
            qos = router_qos(lens, router)
            as_router = apply(set_field("eth_src", mac_number(gateway.mac)), qos.mark, snat)
            yield LeaveTable.FLOATING_HAIRPIN.flow(to_floating, qos.egress + as_router)


def is_active_gateway_host(lens: Lens, gateway: RouterGateway, external: Network) -> bool:
    """Return whether this host is a router's first live gateway host, which holds its external addresses."""
    return lens.uplink(external) is not None and is_first_live_host(
        lens, _hosts_by_preference(lens, gateway, external)
    )


def is_first_live_host(lens: Lens, hosts: Sequence[str]) -> bool:
    """Return whether this host is the first live one of the gateway hosts `hosts`, and thus the active one.

    `hosts` lists the most preferred first. Another host is live if its BFD session is up, or if it is
    registered and BFD has not found it down. This host always counts as live, but comes last if it has no
    working uplink.
    """
    states, local_host = lens.peer_states(), lens.here_is()
    # A standby whose BFD sessions are still starting must not draw the active host's traffic to itself.
    presumed_up = [host for host in hosts if lens.host(host) is not None and not states.is_down(host)]
    return (
        first_living(hosts, up={*states.up, *presumed_up}, here=local_host, leads_out=states.leads_out)
        == local_host
    )


def live_hosts(lens: Lens, names: Sequence[str]) -> list[LiveHost]:
    """Return the records of those named hosts that are registered under a lease, in the order of `names`.

    BFD is not considered.
    """
    return [host for name in names if (host := lens.host(name)) is not None]


def _hosts_by_preference(lens: Lens, gateway: RouterGateway, external: Network) -> list[str]:
    """Return the names of a router's gateway hosts in failover order, the most preferred first.

    Among the registered hosts, those that can't reach the upstream router come last, and before them those
    whose agent is down. A host that is not registered at all keeps its configured position, because this
    host's own registration may be missing.
    """
    live = iter(by_preference(live_hosts(lens, gateway.hosts), external))
    return [name if lens.host(name) is None else next(live).name for name in gateway.hosts]


def _source_classes(gateway: RouterGateway, version: int) -> Iterator[_SourceClass]:
    """Yield the sets of source addresses that may leave by a router's gateway hosts, with or without SNAT.

    One set has all addresses of `version`. IPv4 has none if it neither gets SNAT nor is routed. IPv6 has a
    second set, fc00::/7, if the router treats unique local addresses differently from global ones.
    """
    any_source: dict[str, Value] = {"eth_type": ETH_TYPES[version]}
    if version == 4 and (gateway.snat or gateway.routes_v4):
        yield _SourceClass(False, any_source, gateway.routes_v4)
    if version == 6:
        yield _SourceClass(False, any_source, gateway.v6 is V6Egress.ROUTED)
        if gateway.v6_way(UNIQUE_LOCAL) is not gateway.v6:
            yield _SourceClass(True, prefix_match(UNIQUE_LOCAL, "src"), gateway.is_routed(UNIQUE_LOCAL))


def _to_gateway_host_flows(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, version: int, sources: _SourceClass
) -> Iterator[Flow | Group]:
    """Yield the flow and the fast-failover group that send a router's egress to the active gateway host.

    The flow of EXIT_NEW matches `sources.fields`. The group tunnels a packet to the first live gateway host.
    If that is this host, the packet goes to LEAVE, after SNAT to the router's address unless
    `sources.is_routed`.
    """
    local_egress = (
        resubmit(Table.LEAVE) if sources.is_routed else _router_snat_action(lens, router, gateway, version)
    )
    buckets = egress_buckets(lens, router, gateway, external, local_egress)
    if not buckets:
        return
    group_id = (_ROUTED_GROUPS if sources.is_routed else _SNAT_GROUPS)[version] | router.vni
    yield Group(group_id, GroupType.FAST_FAILOVER, buckets)
    # Don't match the connection's state in the port's NAT zone: the packet was not translated there.
    egress_match = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **sources.fields}
    priority = (
        ExitNewTable.UNIQUE_LOCAL_TO_GATEWAY_HOST if sources.is_unique_local else ExitNewTable.TO_GATEWAY_HOST
    )
    yield priority.flow(match(**egress_match), apply(group(group_id)))


def egress_buckets(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, local_egress: bytes | None
) -> bytes:
    """Return the fast-failover buckets that send a router's egress to its first live gateway host.

    If that is this host, the packet gets the actions `local_egress`.
    """
    preferred = _hosts_by_preference(lens, gateway, external)
    hosts = in_order(preferred, here=lens.here_is(), leads_out=lens.peer_states().leads_out)
    return b"".join(_egress_bucket(lens, router, external, host, local_egress) or b"" for host in hosts)


def _egress_bucket(
    lens: Lens, router: Router, external: Network, host: str, local_egress: bytes | None
) -> bytes | None:
    """Return the fast-failover bucket for a router's egress by the gateway host `host`.

    For this host, the bucket watches the uplink and runs the actions `local_egress`, such as SNAT; return
    None if either is missing. For another host, return the result of `tunnel_bucket`.
    """
    if host == lens.here_is():
        uplink = lens.uplink(external)
        return None if uplink is None or local_egress is None else bucket(local_egress, watch_port=uplink)
    return tunnel_bucket(lens, external, host, router.vni)


def tunnel_bucket(lens: Lens, external: Network, host: str, vni: int) -> bytes | None:
    """Return the fast-failover bucket that tunnels a packet to another gateway host while its BFD is up.

    `vni` is the tunnel key: the router's for egress, or the external network's for ingress. Return None if
    `host` is not registered, or if the switch lacks the tunnel to it or the port that monitors it with BFD.
    """
    peer, bfd_port = lens.host(host), lens.peer_port(host)
    tunnel = None if peer is None else lens.tunnel_to(peer, external.transport)
    if peer is None or bfd_port is None or tunnel is None:
        return None
    return bucket(set_field("tun_id", vni) + tunnel_to(peer.vtep) + output(tunnel), watch_port=bfd_port)


def _router_snat_action(
    lens: Lens, router: Router, gateway: RouterGateway, version: int, *, next_table: Table = Table.LEAVE
) -> bytes | None:
    """Return the conntrack action that SNATs a packet to the router's address, in the router's zone.

    The packet continues in `next_table`. Return None while the router has no zone, or no address of
    `version`.
    """
    address, zone = gateway.address(version), lens.shared_zone(f"router/{router.id}")
    if address is None or zone is None:
        return None
    # Without a port range, conntrack keeps a source port that is free. So the next gateway host chooses the
    # same port, and connections survive a failover. No port is published at a router's address.
    snat = nat("src", first=packed(address))
    # If no source port is free, the packet continues untranslated, and LEAVE drops it.
    return ct(snat, commit=True, zone=zone, table=next_table)


def arrival_instructions(router: Router, external: Network) -> bytes:
    """Return the instructions by which a gateway host accepts a router's egress from another host's tunnel.

    They load the router and its external network into registers, mark the packet as tunnelled, and continue
    in table EXIT, which applies SNAT.
    """
    set_registers = NETWORK.set(external.vni) + ROUTER.set(router.vni) + FROM_TUNNEL.set(1)
    return instructions(apply(set_registers), goto(Table.EXIT))


def _tunnel_classifier_flows(lens: Lens, router: Router, external: Network) -> Iterator[Flow]:
    """Yield a gateway host's flows that accept a router's egress from other hosts' tunnels, by its VNI."""
    for tunnel in lens.tunnels_in(external.transport):
        tunnelled = match(in_port=tunnel, tun_id=router.vni)
        # Other hosts' routed packets have this VNI too, but are addressed to this host's MAC (`route.py`).
        yield ClassifyTable.TO_GATEWAY_HOST.flow(tunnelled, arrival_instructions(router, external))


def _gateway_host_flows(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, version: int
) -> Iterator[Flow | Group]:
    """Yield a gateway host's flows for a router's egress and ingress in one IP version.

    Egress from other hosts gets SNAT to the router's address, unless it has a routed source. Ingress to that
    address passes conntrack, which reverses SNAT, and follows the router's routes inward. Every gateway host
    has these flows, but only the active one answers ARP and ND.
    """
    address, zone = gateway.address(version), lens.shared_zone(f"router/{router.id}")
    snat = _router_snat_action(lens, router, gateway, version)
    if address is None or zone is None or snat is None or gateway.mac is None:
        return
    mac = mac_number(gateway.mac)
    in_external = NETWORK.is_(external.vni)
    # FROM_TUNNEL is cleared, because the packet may hairpin and then need a tunnel to another host.
    tunnelled = {**in_external, **ROUTER.is_(router.vni), **FROM_TUNNEL.is_(1)}
    for sources in _source_classes(gateway, version):
        egress = apply(FROM_TUNNEL.set(0), resubmit(Table.LEAVE) if sources.is_routed else snat)
        priority = ExitTable.GATEWAY_UNIQUE_LOCAL if sources.is_unique_local else ExitTable.GATEWAY_EGRESS
        yield priority.flow(match(**tunnelled, **sources.fields), egress)
        if not sources.is_routed:
            yield from nat_exceptions.ping_collision_flows(external, version, router)
    yield from gateway_routes.inward_route_flows(lens, router, external, mac, version)
    if version == 6:
        yield nat_exceptions.egress_too_big_flow(tunnelled)
    qos = router_qos(lens, router)
    yield egress_flow({**in_external, **prefix_match(address, "src")}, mac, qos=qos)
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    if is_active_gateway_host(lens, gateway, external):
        yield from address_responder_flows(external.vni, address, mac)
        yield from on_link_hairpin_flows(lens, external, prefix_match(address, "dst"), mac)
    to_router = {**in_external, "eth_dst": mac, **prefix_match(address, "dst")}
    yield EnterTable.PING.flow(match(**to_router | ECHO_REQUESTS[version]), goto(Table.LOCAL))
    mtu_check = check_mtu(_smallest_mtu_bytes(lens, router, external))
    yield EnterTable.SNAT_ADDRESS.flow(
        match(**to_router), instructions(apply(mtu_check), goto(Table.ENTER_FIT))
    )
    yield from nat_exceptions.ingress_too_big_flows(to_router, zone, mtu_check)
    yield from nat_exceptions.ingress_fragment_flows(to_router, mtu_check)
    reverse_snat = ct(nat(), zone=zone, table=Table.ENTER_BACKEND)
    ingress = apply(dec_ttl(), FROM_TUNNEL.set(0), ROUTER.set(router.vni), reverse_snat)
    yield EnterFitTable.SNAT_ADDRESS.flow(match(**to_router), qos.ingress + ingress)
    yield from _peer_handoff_flows(lens, router, gateway, external, version, to_router)


def _peer_handoff_flows(
    lens: Lens,
    router: Router,
    gateway: RouterGateway,
    external: Network,
    version: int,
    to_router: dict[str, Value],
) -> Iterator[Flow | Group]:
    """Yield the flows and groups that pass replies unknown to the local conntrack to the other gateway hosts.

    After a failover or a change of their order, any of them may have the connection. `to_router` holds the
    match fields for the router's external address. A packet that still has this destination in ENTER_BACKEND
    has no connection here. If it is from the uplink, it goes to the first other live host of the configured
    list. If it is from a tunnel, it goes to the next live one after this host, and the last one drops it.
    """
    zone, local_host = lens.shared_zone(f"router/{router.id}"), lens.here_is()
    buckets = {
        host: peer_bucket
        for host in gateway.hosts
        if host != local_host and (peer_bucket := tunnel_bucket(lens, external, host, external.vni))
    }
    if zone is None or not buckets:
        return
    later_hosts = gateway.hosts[gateway.hosts.index(local_host) + 1 :]
    # Hosts have different lists for a moment while the list changes, and then only the TTL ends a circle.
    for is_tunnelled, group_base, hosts, count_hop in (
        (False, _HANDOFF_GROUPS[version], gateway.hosts, b""),
        (True, _ONWARD_GROUPS[version], later_hosts, dec_ttl()),
    ):
        if to_hosts := b"".join(buckets.get(host, b"") for host in hosts):
            yield Group(group_base | router.vni, GroupType.FAST_FAILOVER, to_hosts)
            no_connection = match(**to_router, **ROUTER.is_(router.vni), **FROM_TUNNEL.is_(is_tunnelled))
            yield EnterBackendTable.GATEWAY_HANDOFF.flow(
                no_connection, apply(count_hop, group(group_base | router.vni))
            )
    # Clear the input port, because the packet may have to return by the tunnel that it came from.
    set_router = ROUTER.set(router.vni) + set_field("in_port", HAIRPIN_IN_PORT)
    reverse_snat = ct(nat(), zone=zone, table=Table.ENTER_BACKEND)
    yield ExitTable.GATEWAY_HANDOFF.flow(
        match(**to_router, **FROM_TUNNEL.is_(1)), apply(set_router, reverse_snat)
    )


def _smallest_mtu_bytes(lens: Lens, router: Router, external: Network) -> int:
    """Return the smallest MTU among the router's networks and its external network."""
    networks = [lens.network(interface.network) for interface in lens.answers_for(router.id)]
    known_networks = [network for network in (*networks, external) if network is not None]
    return min(size for network in known_networks if (size := lens.mtu_bytes(network) or LARGEST_MTU_BYTES))
