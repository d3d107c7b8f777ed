"""Connections that began before their endpoint got its floating IP keep their source address.

Distributed SNAT needs no flow for that, because its connections are in the port's NAT zone. Those that a
gateway host translates, and routed ones, have no entry there. Nor has a floating IP's own connection after
its endpoint has moved to this host. So a packet without an entry is examined if it can't be the first of its
connection: a TCP segment with ACK, or a packet that the port's stateful security groups know as established.

On the endpoint's host
    EXIT       established in the policy zone --> IS_ONGOING --> conntrack, as any packet --> EXIT_NEW
    EXIT_NEW   with SNAT on gateway hosts --> a fast-failover group: the first live one, with `LOOKUP_MAC`
               routed, with IS_ONGOING    --> EXIT_NEW again, past the flow of the floating IP
On the gateway host
    EXIT       to `LOOKUP_MAC` --> conntrack in the router's zone, without a commit --> LEAVE
    LEAVE      a known connection leaves with the router's address; an unknown one returns by the tunnel
On the endpoint's host again
    EXIT       to `LOOKUP_MAC` --> SNAT to the floating IP, which later packets find in the NAT zone --> LEAVE

New connections and those with an entry take none of these paths. Limit: a port without stateful security
groups keeps only TCP connections with SNAT, because no host can tell its other connections from new ones.
"""

from collections.abc import Iterator

from plait.apps.external import CONNTRACK_LOOKUP
from plait.apps.floating_ips import LocalFloatingIp, local_floating_ip
from plait.apps.gateway_hosts import egress_buckets
from plait.apps.ingress import egresses_of
from plait.apps.router_rules import HAIRPIN_IN_PORT
from plait.flows.actions import TO_TUNNEL_SENDER
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES, NEW, UNFRAGMENTED, Fields, in_state, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, IS_ONGOING, NETWORK, ROUTER
from plait.flows.tables.snat import ExitNewTable, ExitTable, LeaveTable
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_TCP, TCP_ACK, TCP_SYN
from plait.wire.openflow.actions import (
    apply,
    ct,
    ct_clear,
    goto,
    group,
    instructions,
    nat,
    resubmit,
    set_field,
)
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import match

LOOKUP_MAC = 0x02_50_4C_00_00_05
"""The destination MAC of a packet whose connection a gateway host is to look up, and of one that it returns.

The source MAC is the floating IP's, by which the endpoint's host recognizes a returned packet.
"""
_GROUP_BASE = 0x87000000
"""The base of the OpenFlow ids of the groups that choose a gateway host. A router's group adds its VNI."""
_LATER_SEGMENT: Fields = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_ACK, TCP_SYN | TCP_ACK), **UNFRAGMENTED}


def floating_ip_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that keep older connections away from the local floating IP `id`."""
    local = local_floating_ip(lens, id)
    if local is None:
        return
    floating, external, fixed_ip, target, _ = local
    sender = {**NETWORK.is_(external.vni), "in_port": target.ofport, **prefix_match(fixed_ip, "src")}
    is_tracked = target.filter.policy and target.filter.is_stateful
    ongoing: list[Fields] = [{**IS_ONGOING.is_(1)}] if is_tracked else []
    if is_tracked:
        established = match(**sender, **in_state(State.ESTABLISHED), ct_zone=target.ofport)
        yield ExitTable.ONGOING.flow(established, apply(IS_ONGOING.set(1), CONNTRACK_LOOKUP))
    asked: list[Router] = []
    for _, router, gateway in egresses_of(lens, target.network.id, fixed_ip, external.id):
        unknown = {**sender, **ROUTER.is_(router.vni), **NEW}
        if gateway.is_routed(fixed_ip):
            as_before = apply(ct_clear(), resubmit(Table.EXIT_NEW))
            yield from (
                ExitNewTable.ONGOING_ROUTED.flow(match(**unknown, **each), as_before) for each in ongoing
            )
        elif (gateway_hosts := _lookup_group(lens, local, router, gateway)) is not None:
            asked.append(router)
            markers = set_field("eth_src", mac_number(floating.mac)) + set_field("eth_dst", LOOKUP_MAC)
            yield gateway_hosts
            for later in (_LATER_SEGMENT, *ongoing):
                yield ExitNewTable.ONGOING_TO_GATEWAY_HOST.flow(
                    match(**unknown, **later), apply(markers, group(gateway_hosts.id))
                )
    if asked:
        yield from _unknown_connection_flows(local, asked[0])


def _has_central_snat(gateway: RouterGateway, version: int) -> bool:
    """Return whether a router's gateway hosts may translate sources of an IP version."""
    return gateway.address(version) is not None and (version == 6 or gateway.snat)


def _lookup_action(lens: Lens, router: Router) -> bytes | None:
    """Return the action that translates a connection that a router's zone knows; None without that zone."""
    zone = lens.shared_zone(f"router/{router.id}")
    return None if zone is None else ct(nat(), zone=zone, table=Table.LEAVE)


def _lookup_group(lens: Lens, local: LocalFloatingIp, router: Router, gateway: RouterGateway) -> Group | None:
    """Return the fast-failover group that sends a packet to the gateway host that may know its connection.

    Without a live one, the connection counts as unknown. Return None if no gateway host translates the
    endpoint's address.
    """
    if not _has_central_snat(gateway, version_of(local.fixed_ip)):
        return None
    buckets = egress_buckets(lens, router, gateway, local.external, _lookup_action(lens, router))
    if not buckets:
        return None
    if (uplink := lens.uplink(local.external)) is not None:
        buckets += bucket(resubmit(Table.LEAVE), watch_port=uplink)
    return Group(_GROUP_BASE | router.vni, GroupType.FAST_FAILOVER, buckets)


def _unknown_connection_flows(local: LocalFloatingIp, router: Router) -> Iterator[Flow]:
    """Yield the flows that give the floating IP to a connection that no gateway host knows.

    A packet that returns by a tunnel has lost its registers, and continues as one of `router`.
    """
    mac, ofport = mac_number(local.floating.mac), local.target.ofport
    marked = {**NETWORK.is_(local.external.vni), "eth_dst": LOOKUP_MAC, **prefix_match(local.fixed_ip, "src")}
    translate = set_field("eth_dst", mac) + local.snat_action
    yield LeaveTable.UNKNOWN_LOCAL.flow(match(**marked, in_port=ofport, **NEW), apply(translate))
    as_local = FROM_TUNNEL.set(0) + ROUTER.set(router.vni) + set_field("in_port", ofport)
    # A confined host may send any MACs with the VNI of its own router, but not with the external network's.
    returned = match(**marked, **FROM_TUNNEL.is_(1), **ROUTER.is_(0), eth_src=mac)
    yield ExitTable.UNKNOWN_RETURNED.flow(returned, apply(as_local, translate))


def gateway_host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which a gateway host of the router `id` looks connections up for other hosts.

    A packet of a known connection leaves with SNAT, one of an unknown connection returns to its host, and one
    that conntrack finds invalid is dropped.
    """
    router = lens.router(id)
    gateway = None if router is None else router.gateway
    if router is None or gateway is None or lens.here_is() not in gateway.hosts:
        return
    external, local_host, lookup = lens.network(gateway.network), lens.here(), _lookup_action(lens, router)
    if external is None or local_host is None or lookup is None or lens.uplink(external) is None:
        return
    marked = {
        **NETWORK.is_(external.vni),
        **ROUTER.is_(router.vni),
        **FROM_TUNNEL.is_(1),
        "eth_dst": LOOKUP_MAC,
    }
    for version, eth_type in ETH_TYPES.items():
        if _has_central_snat(gateway, version):
            yield ExitTable.GATEWAY_LOOKUP.flow(match(**marked, eth_type=eth_type), apply(lookup))
    to_sender = TO_TUNNEL_SENDER[version_of(local_host.vtep)]
    turn_back = apply(to_sender, FROM_TUNNEL.set(0), set_field("in_port", HAIRPIN_IN_PORT))
    yield LeaveTable.UNKNOWN_REMOTE.flow(
        match(**marked, **NEW), instructions(turn_back, goto(Table.TRANSPORT))
    )
