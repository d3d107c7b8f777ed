"""How a local endpoint without a floating IP reaches an external network: distributed SNAT, or routed IPv6.

SNAT, NAT66   The source is translated twice. First it becomes the port's alias, an address that is unique on
              this host, in the port's NAT zone, so that tenants with equal addresses never collide. Then it
              becomes the host's SNAT address, in that address's SNAT zone. Replies reverse both steps.
routed IPv6   No NAT: this host answers ND for the source on the external network. Packets to the pool of
              addresses that Plait assigns there still get SNAT, because their receivers would reply through
              the virtual routers.

The flows of the host's SNAT addresses, by OpenFlow table:

RESOLVE    ARP or ND for the address --> ANSWER
ENTER      a ping --> LOCAL; any other packet --> ENTER_FIT: conntrack reverses SNAT in the SNAT zone
           --> ENTER_BACKEND: the alias selects the endpoint
EXIT_NEW   a reply from a published port of the address --> LEAVE
LEAVE      from the address --> OUTSIDE, with the address's MAC

A shared floating IP has the same flows, on the gateway hosts of its router.

LEAVE drops a packet whose source is not the sender's external address, because Open vSwitch forwards a packet
untranslated when no source port is free. Limit: endpoints with routed IPv6 can't reach a floating IP outside
of the external subnet's pool.
"""

from collections.abc import Iterator, Mapping
from itertools import chain

from plait.apps import nat_exceptions
from plait.apps.egress import LocalUplink, lacks_host_uplink, local_uplink
from plait.apps.external import hairpin_flow, on_link_hairpin_flows, smallest_mtu_bytes
from plait.apps.ingress import (
    IngressTarget,
    delivery_instructions,
    egress_gateways,
    enter_instructions,
    ingress_target,
)
from plait.apps.qos import NO_QOS, ExternalQos, limiting_router, router_qos
from plait.apps.resolve import address_conflict_flow, responder_flow
from plait.flows.actions import check_mtu, responder_instructions, to_agent
from plait.flows.address_numbers import ipv4_number, mac_number, packed, prefix_match
from plait.flows.alias import SNAT_INDEX, alias_v4, alias_v6
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.matches import CT_REPLY, ECHO_REQUESTS, ETH_TYPES, ICMP_ERRORS, INVALID, NEW, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, ROUTER, TO_POOL
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, LeaveTable
from plait.flows.zones import nat_zone
from plait.model.entities import Network
from plait.model.routing.external import ours
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, dec_ttl, goto, instructions, nat, set_field
from plait.wire.openflow.oxm import Value, match

_ESTABLISHED: dict[str, Value] = {"ct_state": (State.TRACKED, State.TRACKED | State.NEW | State.INVALID)}


def host_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of this host's SNAT addresses on one external network.

    They answer ARP, ND and pings, reverse SNAT for replies, and let translated packets leave. `id` has the
    form `<network id>/<host>`.
    """
    uplink = local_uplink(lens, id.partition("/")[0])
    if uplink is None:
        return
    external, mac = uplink.network, mac_number(uplink.exit.mac)
    zone = lens.shared_zone(f"exit/{external.id}")
    for snat_address in uplink.exit.addresses:
        yield from address_responder_flows(external.vni, snat_address.address, mac)
        yield from shared_address_flows(lens, external, snat_address.address, mac, zone)
        if zone is not None:
            yield from nat_exceptions.ping_collision_flows(external, version_of(snat_address.address))


def shared_address_flows(
    lens: Lens,
    external: Network,
    address: str,
    mac: int,
    zone: int | None,
    *,
    source_mac: int | None = None,
    qos: ExternalQos = NO_QOS,
) -> Iterator[Flow]:
    """Yield the ingress and egress flows of `address`: a host's SNAT address or a shared floating IP.

    Pings of it are answered. Other ingress to it passes conntrack in `zone`, which reverses SNAT, to
    ENTER_BACKEND; while `zone` is None, that step is missing, so replies to SNAT are not admitted. Egress
    from it leaves with `source_mac`, or else with `mac`, within `qos`. The DNAT of its published ports is in
    `published.py`.
    """
    mtu_bytes = smallest_mtu_bytes(lens, external)
    mtu_check = check_mtu(mtu_bytes)
    to_address = {**NETWORK.is_(external.vni), "eth_dst": mac, **prefix_match(address, "dst")}
    from_address = {**NETWORK.is_(external.vni), **prefix_match(address, "src")}
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    yield from on_link_hairpin_flows(lens, external, prefix_match(address, "dst"), mac)
    version = version_of(address)
    yield EnterTable.PING.flow(match(**to_address | ECHO_REQUESTS[version]), goto(Table.LOCAL))
    yield EnterTable.SNAT_ADDRESS.flow(
        match(**to_address), instructions(apply(mtu_check), goto(Table.ENTER_FIT))
    )
    if zone is not None:
        yield from nat_exceptions.ingress_too_big_flows(to_address, zone, mtu_check)
        # Check fragments against the smallest MTU of any path: their network is known only once their port
        # is, and then it is too late for an ICMP error.
        fragment_mtu_check = check_mtu(min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes))
        yield from nat_exceptions.ingress_fragment_flows(
            to_address, fragment_mtu_check, is_published=lens.publishes(external.id)
        )
        reverse_snat = apply(dec_ttl(), ct(nat(), zone=zone, table=Table.ENTER_BACKEND))
        yield EnterFitTable.SNAT_ADDRESS.flow(match(**to_address), reverse_snat)
        for error in ICMP_ERRORS[version]:
            # An ICMP error without a connection may concern a published port's reply.
            unknown_error = match(**to_address | error, **INVALID)
            yield EnterBackendTable.UNKNOWN_ERROR.flow(unknown_error, to_agent(Punt.PUBLISHED_ERROR))
    yield ExitNewTable.PUBLISHED_REPLY.flow(match(**from_address, **CT_REPLY), goto(Table.LEAVE))
    yield egress_flow(from_address, source_mac or mac, qos=qos)


def egress_flow(source: dict[str, Value], mac: int, *, qos: ExternalQos = NO_QOS) -> Flow:
    """Return the flow of LEAVE that gives egress the source MAC `mac`, and sends it to OUTSIDE.

    `source` holds the match fields, which include the permitted source address. LEAVE drops egress that no
    flow matches. `qos` has the rate limit and the DSCP mark, if any.
    """
    with_mac = instructions(qos.egress, apply(set_field("eth_src", mac), qos.mark), goto(Table.OUTSIDE))
    return LeaveTable.EXTERNAL_SOURCE.flow(match(**source), with_mac)


def address_responder_flows(vni: int, address: str, mac: int) -> Iterator[Flow]:
    """Yield the flows that answer ARP or ND for `address` with `mac`, on the external network `vni`.

    For IPv4, another machine's ARP request with `address` as its sender goes to the agent as a conflict.
    """
    yield responder_flow(vni, address, responder_instructions(mac))
    if ":" not in address:
        yield address_conflict_flow(vni, ipv4_number(address))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which the local endpoint `id` reaches external networks by this host's own uplink.

    Each router that gives one of the endpoint's subnets an external gateway gets its own flows. Routed IPv6
    leaves unchanged, except to the pool. Other egress gets distributed SNAT, unless the router has SNAT
    disabled for IPv4. If it has gateway hosts, only the connections from before it got them do. The flows of
    a floating IP take precedence over these.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    gateways = list(egress_gateways(lens, endpoint.network))
    for interface, router, gateway in gateways:
        uplink = local_uplink(lens, gateway.network)
        if uplink is None or (is_host_uplink(uplink.network) and lacks_host_uplink(lens, endpoint)):
            continue
        addresses = [address for address in endpoint.ips if span(interface.prefix).covers(span(address))]
        target = ingress_target(lens, endpoint, addresses[0], uplink.network) if addresses else None
        if target is None:
            continue
        # An endpoint's routers to one external network share some flows, and so the limits of the first.
        alike = (
            each
            for each in gateways
            if (each.gateway.network, each.interface.version) == (gateway.network, interface.version)
        )
        qos = router_qos(lens, limiting_router(alike))
        if interface.version == 6 and gateway.is_routed(interface.prefix):
            has_several_gateways = sum(egress.interface.subnet == interface.subnet for egress in gateways) > 1
            for address in addresses:
                yield from _routed_ipv6_flows(
                    lens, uplink, target, address, router if has_several_gateways else None, qos=qos
                )
            yield from _snat_flows(lens, uplink, target, router, TO_POOL.is_(1), qos=qos)
        elif interface.version == 6 or gateway.snat:
            yield from _snat_flows(lens, uplink, target, None if gateway.hosts else router, qos=qos)


def _snat_flows(
    lens: Lens,
    uplink: LocalUplink,
    target: IngressTarget,
    router: Router | None,
    extra_match: Mapping[str, Value] = {},
    *,
    qos: ExternalQos,
) -> Iterator[Flow]:
    """Yield the flows that SNAT the egress of the local port `target` by `router`, and translate the replies.

    The source becomes the port's alias, because tenants may have equal addresses, and then the host's SNAT
    address. If `extra_match` has fields, such as TO_POOL, only new connections with these fields are
    translated, and their flow takes precedence over that of routed IPv6. Without a `router`, no new
    connection is translated.
    """
    version = target.gateway.version
    address = uplink.exit.address(version)
    zone = lens.shared_zone(f"exit/{uplink.network.id}")
    if address is None or zone is None:
        return
    alias = (alias_v6 if version == 6 else alias_v4)(target.ofport, SNAT_INDEX)
    first_port, last_port = lens.snat_ports(uplink.network.id)
    snat_to_host = ct(
        nat("src", first=packed(address), first_port=first_port, last_port=last_port),
        commit=True,
        zone=zone,
        # If no source port is free, the packet reaches LEAVE untranslated and is dropped there.
        table=Table.LEAVE,
    )
    snat_to_alias = ct(nat("src", first=alias.packed), commit=True, zone=nat_zone(target.ofport))
    in_external, from_port = NETWORK.is_(uplink.network.vni), {"in_port": target.ofport}
    if router is not None:
        new = {**ROUTER.is_(router.vni), **from_port, **NEW, **extra_match, "eth_type": ETH_TYPES[version]}
        priority = ExitNewTable.SNAT_TO_POOL if extra_match else ExitNewTable.SNAT_NEW
        yield priority.flow(match(**new), qos.egress + apply(qos.mark, snat_to_alias, snat_to_host))
    established = match(**in_external, **from_port, **prefix_match(str(alias), "src"))
    yield ExitNewTable.SNAT_ESTABLISHED.flow(established, qos.egress + apply(qos.mark, snat_to_host))
    reply = match(**in_external, **prefix_match(str(alias), "dst"))
    # ENTER_FIT has already decremented the reply's TTL.
    yield EnterBackendTable.SNAT_REPLY.flow(
        reply, qos.ingress + delivery_instructions(target, nat(), commit=False, dec=False)
    )


def _routed_ipv6_flows(
    lens: Lens,
    uplink: LocalUplink,
    target: IngressTarget,
    address: str,
    only_router: Router | None,
    *,
    qos: ExternalQos,
) -> Iterator[Flow]:
    """Yield the flows that pass the routed IPv6 `address` of the local port `target` in and out, without NAT.

    This host answers ND for the address on the external network. If the subnet has one external gateway,
    `only_router` is None, and all packets from the address leave. If it has several, the others may use SNAT.
    Then these flows let only the packets of `only_router` and of established connections leave, and commit
    all ingress to conntrack.
    """
    external, mac = uplink.network, mac_number(uplink.exit.mac)
    yield from address_responder_flows(external.vni, address, mac)
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    yield from on_link_hairpin_flows(lens, external, prefix_match(address, "dst"), mac)
    receiver = {"eth_dst": mac, **prefix_match(address, "dst")}
    yield EnterTable.ROUTED_ADDRESS.flow(
        match(**NETWORK.is_(external.vni), **receiver), qos.ingress + enter_instructions(lens, target.network)
    )
    to_endpoint = {**NETWORK.is_(target.network.vni), **receiver}
    yield EnterFitTable.ROUTED_IPV6.flow(
        match(**to_endpoint),
        delivery_instructions(target) if only_router is None else delivery_instructions(target, b""),
    )
    # Commit connections from Plait's pool, or their replies would get SNAT as new connections.
    external_v6_subnets = (subnet for subnet in lens.subnets(external.id) if subnet.version == 6)
    for prefix in chain.from_iterable(map(ours, external_v6_subnets)):
        from_pool = match(**{**to_endpoint, **prefix_match(prefix, "src")})
        yield EnterFitTable.ROUTED_FROM_POOL.flow(from_pool, delivery_instructions(target, b""))
    sender = {**NETWORK.is_(external.vni), "in_port": target.ofport, **prefix_match(address, "src")}
    for selector in ({},) if only_router is None else (ROUTER.is_(only_router.vni), _ESTABLISHED):
        yield ExitNewTable.ROUTED_IPV6.flow(match(**sender, **selector), goto(Table.LEAVE))
    yield egress_flow(sender, mac, qos=qos)
