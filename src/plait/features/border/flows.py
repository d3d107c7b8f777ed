"""Flows at the border, where the cluster exchanges packets with foreign machines by BGP EVPN and VXLAN.

A foreign machine is outside the cluster, behind a foreign VTEP. A shared network or router is one that the
cluster announces to its BGP neighbours. A host without a BGP neighbour has none of these flows.

    CLASSIFY      from the border's tunnel port, from a VTEP that has announced the VNI --> BORDER
    BORDER        from a MAC or an address of this cluster --> drop
                  another cluster's echo --> back; this host's own --> the agent
                  an ARP or ND request for an address on this host --> ANSWER
                  gratuitous ARP or an unsolicited neighbour advertisement --> the agent
                  any other request --> L2, which copies it to the ports with unknown addresses
                  IP; ARP and ND replies from a MAC that BGP has announced --> BORDER_TO
    BORDER_TO     to a local endpoint --> L2 and its ingress rules; an ARP or ND reply --> DELIVER
                  to a shared router's own subnets --> ROUTE
                  larger than the MTU --> ICMP error

    RESOLVE       a request for an address that BGP has announced --> ANSWER; for another --> BORDER_FLOOD
    L2, ROUTE     to a foreign MAC or prefix --> TRANSPORT, with the border's tunnel port in TUNNEL_PORT

With the reach plane `evpn` (`Border.is_of_plane`), the cluster's own tunnels carry the foreign machines'
packets, and the border adds only ARP and ND.

`gateway_flows.py` routes for the foreign machines of a shared network.
"""

from collections.abc import Iterable, Iterator, Mapping

from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.gateway_routes import FROM_OUTSIDE_MAC
from plait.apps.resolve import responder_flow
from plait.apps.route import ecmp_route_flows
from plait.apps.router_rules import QUOTED_BYTES, route_priorities
from plait.apps.switch import ROUTER_ONLY_MATCHES
from plait.features.border.model import Border
from plait.features.border.moves import foreign_owner
from plait.features.border.priorities import (
    InBorder,
    InBorderFlood,
    InBorderTo,
    InClassify,
    InEncapsulate,
    InL2,
    InNeighbour,
    InResolve,
    InTransport,
)
from plait.features.border.view import (
    entrances,
    foreign_vteps,
    overlapped_subnet,
    shared_network,
    shared_router,
    stretched_networks,
    stretching_routers,
    subnets_around,
)
from plait.features.chains.flows import CHAINED_MAC
from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, responder_instructions, to_agent, tunnel_to
from plait.flows.address_numbers import (
    ALL_NODES_MAC,
    ipv4_number,
    ipv6_number,
    link_local_address,
    mac_number,
    prefix_match,
)
from plait.flows.flow import Flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    ARP_REPLY,
    ARP_REQUEST,
    IP_TYPES,
    MULTICAST,
    SOLICITATION,
    Fields,
    from_vtep,
    next_hop_is,
    request_for,
)
from plait.flows.packet import BROADCAST_MAC
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import FOREIGN_CLAIMS_METER, FOREIGN_ECHOES_METER, Punt, meter_of_asker, punt
from plait.flows.registers import (
    FROM_TUNNEL,
    NETWORK,
    OUT_PORT,
    OVERSIZE,
    ROUTER,
    TUNNEL_PORT,
)
from plait.model.entities import Network
from plait.model.networks.flooding import REQUESTS
from plait.model.networks.host_address import dns_addresses
from plait.model.routing.border import ForeignMac, ForeignPrefix
from plait.model.routing.route_targets import ANNOUNCES_ALL, has_private_target
from plait.model.routing.routers import router_mac, segment_between
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETH_EXPERIMENTAL, ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import (
    IN_PORT,
    WHOLE_PACKET,
    apply,
    clone,
    goto,
    instructions,
    output,
    resubmit,
    set_field,
)
from plait.wire.openflow.instructions import meter
from plait.wire.openflow.oxm import Value, match
from plait.wire.tunnel_probe import ECHO_MAC, MAC

_REPLIES = (ARP_REPLY, ADVERTISEMENT)
_MARKER_MACS = (CHAINED_MAC, FROM_OUTSIDE_MAC)
"""The source MACs that L2 trusts. A chain would carry a frame with the first one to any host and network."""


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield a shared network's flows to and from foreign VTEPs, and its anti-spoofing flows.

    A foreign packet is dropped if its source is a router interface or a DNS resolver of the network, or lies
    in a subnet that routers join to the network and that foreign machines can't be in. Foreign address
    announcements and unanswered ARP requests go to the agent. `endpoint_flows` protects the addresses of
    endpoints.
    """
    if (shared := shared_network(lens, id)) is None:
        return
    border, network = shared
    yield from _tunnel_flows(lens, border, network)
    if border.is_of_plane:
        return
    ingress_vnis = entrances(lens, network)
    for joined_id in lens.joined(id):
        if (joined := lens.network(joined_id)) is None or joined.vni not in ingress_vnis:
            yield from _spoofed_prefix_flows(
                network.vni, (subnet.prefix for subnet in lens.subnets(joined_id))
            )
    for interface in lens.interfaces_on(id):
        yield from spoofing_guard_flows(
            lens, network, [interface.mac], [interface.address, link_local_address(interface.mac)]
        )
    yield from spoofing_guard_flows(lens, network, [], dns_addresses(network, lens.subnets(id)))
    in_network = NETWORK.is_(network.vni)
    for marker in _MARKER_MACS:
        yield InBorder.FORGED.flow(match(**in_network, eth_src=marker), b"")
    report = apply(punt(Punt.FOREIGN_CLAIM, WHOLE_PACKET, meter=FOREIGN_CLAIMS_METER))
    yield InBorder.OTHER_REQUEST.flow(match(**in_network, **ARP_REQUEST), report)
    yield InBorder.ANNOUNCEMENT.flow(match(**in_network, **ARP_REPLY, eth_dst=BROADCAST_MAC), report)
    yield InBorder.ANNOUNCEMENT.flow(match(**in_network, **ADVERTISEMENT, eth_dst=ALL_NODES_MAC), report)
    if lens.group_number(id, REQUESTS) is not None:
        for request, first in ((ARP_REQUEST, report), (SOLICITATION, b"")):
            yield InBorder.FLOODED_REQUEST.flow(
                match(**in_network, **request, **MULTICAST), instructions(first, goto(Table.L2))
            )


def router_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that exchange packets with foreign VTEPs in a shared router's VNI, and route them in.

    Foreign packets reach the router's own subnets and routes, but not those of its peer routers. They are
    dropped if their source lies in one of the cluster's subnets, except in a network that is itself stretched
    across the border.
    """
    if (shared := shared_router(lens, id)) is None:
        return
    border, router = shared
    yield from _tunnel_flows(lens, border, segment_between(router))
    stretched = {network.id for network in stretched_networks(lens, router)}
    internal_prefixes = (
        subnet.prefix for subnet in subnets_around(lens, id) if subnet.network not in stretched
    )
    yield from _spoofed_prefix_flows(router.vni, internal_prefixes)
    yield oversize_flow(NETWORK.is_(router.vni))
    yield from router_ingress_flows(lens, id, NETWORK.is_(router.vni), ROUTER.set(router.vni))


def router_ingress_flows(
    lens: Lens, router: str, ingress_match: Mapping[str, Value], actions: bytes
) -> Iterator[Flow]:
    """Yield the BORDER_TO flows that send foreign packets to ROUTE, one for each route of a shared router.

    The packets must match `ingress_match`, and get `actions` first. Packets for a route that leads to a peer
    router or to the external gateway are dropped.
    """
    to_route = instructions(apply(actions), goto(Table.ROUTE))
    for route in lens.routes(router):
        is_own_route = bool(route.hops) and all(hop.interface.router == router for hop in route.hops)
        destination = prefix_match(route.prefix, "dst")
        if ingress_match.get("eth_type") in (None, destination["eth_type"]):
            yield InBorderTo.ROUTE.at(route.bits).flow(
                match(**{**ingress_match, **destination}), to_route if is_own_route else b""
            )


def oversize_flow(receiver_match: Mapping[str, Value]) -> Flow:
    """Return the flow that sends an oversized foreign packet to the agent, which replies with an ICMP error.

    `receiver_match` limits the flow to one receiver on this host, because a leaf switch also floods packets
    that are meant for other hosts.
    """
    icmp_error = to_agent(Punt.TOO_BIG, max(QUOTED_BYTES.values()))
    return InBorderTo.OVERSIZE.flow(match(**receiver_match, **OVERSIZE.is_(1)), icmp_error)


def _tunnel_flows(lens: Lens, border: Border, segment: Network) -> Iterator[Flow]:
    """Yield the flows that receive, filter and send the border's VXLAN packets in one segment's VNI.

    `segment` is a shared network, or stands for a shared router. Packets are accepted only from the foreign
    VTEPs that have announced it. IP packets continue to BORDER_TO with their size checked, and packets that
    no other flow takes are dropped, or go to L2 with the reach plane `evpn`.
    """
    in_segment = NETWORK.is_(segment.vni)
    for foreign in foreign_vteps(lens, segment.id):
        from_foreign_vtep = match(
            in_port=border.ofport, tun_id=segment.vni, vlan_vid=0, **from_vtep(foreign.vtep)
        )
        # The tunnel destination is set, so that replies made by the switch return to the sender's VTEP.
        ingress_actions = apply(NETWORK.set(segment.vni), FROM_TUNNEL.set(1), tunnel_to(foreign.vtep))
        yield InClassify.FOREIGN_VTEP.flow(
            from_foreign_vtep, instructions(ingress_actions, goto(Table.BORDER))
        )
    for priority in (InBorder.OTHER, InBorderTo.OTHER):
        yield priority.flow(match(**in_segment), goto(Table.L2) if border.is_of_plane else b"")
    if border.is_of_plane:
        return
    reflect = set_field("eth_dst", MAC) + output(IN_PORT)
    report = punt(Punt.FOREIGN_ECHO, ETHERNET_HEADER_BYTES, meter=FOREIGN_ECHOES_METER)
    for mac, actions in ((ECHO_MAC, reflect), (MAC, report)):
        yield InBorder.ECHO.flow(match(**in_segment, eth_type=ETH_EXPERIMENTAL, eth_dst=mac), apply(actions))
    for fields in (*ROUTER_ONLY_MATCHES, ANY_SOLICITATION):
        yield InBorder.ROUTER_ONLY.flow(match(**in_segment, **fields), b"")
    check_and_continue = instructions(apply(_check_size(lens, segment)), goto(Table.BORDER_TO))
    for eth_type in IP_TYPES:
        yield InBorder.IP.flow(match(**in_segment, eth_type=eth_type), check_and_continue)
    encapsulate = instructions(apply(encapsulation_actions(lens, segment)), goto(Table.ENCAPSULATE))
    yield InTransport.TO_BORDER.flow(match(**in_segment, **TUNNEL_PORT.is_(border.ofport)), encapsulate)
    if _check_border_mtu(lens, segment):
        yield from _border_mtu_flows(border, segment)


def _border_mtu_flows(border: Border, segment: Network) -> Iterator[Flow]:
    """Yield the flows that answer a segment's packets that exceed the border's MTU with an ICMP error."""
    too_large = {**NETWORK.is_(segment.vni), **TUNNEL_PORT.is_(border.ofport), **OVERSIZE.is_(1)}
    yield InTransport.OVERSIZE.flow(match(**too_large), goto(Table.ENCAPSULATE))
    for eth_type, quoted_bytes in QUOTED_BYTES.items():
        icmp_error = punt(Punt.TOO_BIG, quoted_bytes, note=border.mtu_bytes.to_bytes(2, "big"))
        yield InEncapsulate.BORDER_OVERSIZE.flow(match(**too_large, eth_type=eth_type), apply(icmp_error))


def encapsulation_actions(lens: Lens, segment: Network) -> bytes:
    """Return the actions that set a segment's VNI in `tun_id` and check a packet's size, for ENCAPSULATE."""
    return set_field("tun_id", segment.vni) + (_check_border_mtu(lens, segment) or _check_size(lens, segment))


def _check_border_mtu(lens: Lens, segment: Network) -> bytes:
    """Return the action that sets OVERSIZE by the border's MTU; none unless that is below the segment's.

    L2 and ROUTE check it before a service's reply is translated, and TRANSPORT after fragments are joined.
    """
    border, segment_bytes = lens.get(Border, ""), lens.tunnel_mtu_bytes(segment) or LARGEST_MTU_BYTES
    is_smaller = border is not None and 0 < border.mtu_bytes < min(segment_bytes, LARGEST_MTU_BYTES)
    return check_mtu(border.mtu_bytes) if border is not None and is_smaller else b""


def _check_size(lens: Lens, segment: Network) -> bytes:
    """Return the action that sets OVERSIZE if a packet exceeds the segment's tunnel MTU."""
    return check_mtu(min(lens.tunnel_mtu_bytes(segment) or LARGEST_MTU_BYTES, LARGEST_MTU_BYTES))


def foreign_flood_actions(lens: Lens, id: str) -> bytes:
    """Return the actions that flood a packet of the shared network `id` to its foreign VTEPs.

    Each VTEP with an EVPN type 3 (inclusive multicast) route gets a copy. Without such a VTEP, the result is
    empty.
    """
    return _copy_actions(lens, id, [foreign.vtep for foreign in foreign_vteps(lens, id) if foreign.floods])


def request_flood_actions(lens: Lens, id: str) -> bytes:
    """Return the same for an ARP or ND request, without the VTEPs that have announced all their addresses."""
    if (border := lens.get(Border, "")) is not None and border.is_of_plane:
        return foreign_flood_actions(lens, id)
    vteps = (foreign for foreign in foreign_vteps(lens, id) if ANNOUNCES_ALL not in foreign.targets)
    return _copy_actions(lens, id, [foreign.vtep for foreign in vteps if foreign.floods])


def _copy_actions(lens: Lens, id: str, vteps: list[str]) -> bytes:
    if not vteps or (shared := shared_network(lens, id)) is None:
        return b""
    border, network = shared
    return set_field("tun_id", network.vni) + b"".join(
        tunnel_to(vtep) + output(border.ofport) for vtep in vteps
    )


def _spoofed_prefix_flows(vni: int, prefixes: Iterable[str]) -> Iterator[Flow]:
    """Yield the flows that drop foreign packets in the VNI `vni` whose source is in one of `prefixes`."""
    for prefix in prefixes:
        yield InBorder.FORGED.flow(match(**NETWORK.is_(vni), **prefix_match(prefix, "src")), b"")


def spoofing_guard_flows(
    lens: Lens, network: Network, macs: Iterable[str], addresses: Iterable[str]
) -> Iterator[Flow]:
    """Yield the flows that drop foreign packets whose source is one of the cluster's `macs` or `addresses`.

    ARP packets and neighbour advertisements that claim one of the addresses are dropped, too. IP sources are
    checked in every VNI by which foreign packets can reach `network`.
    """
    sources: list[Fields] = [{"eth_src": mac_number(mac)} for mac in macs]
    ingress_vnis = entrances(lens, network)
    for address in addresses:
        for vni in ingress_vnis:
            yield from _spoofed_prefix_flows(vni, [address])
        if ":" in address:
            sources.append(ADVERTISEMENT | {"icmpv6_code": 0, "nd_target": ipv6_number(address)})
        else:
            sources.append(ARP | {"arp_spa": ipv4_number(address)})
    for source in sources:
        yield InBorder.FORGED.flow(match(**NETWORK.is_(network.vni), **source), b"")


def border_responder_flow(vni: int, address: str, mac: str, *actions: bytes) -> Flow:
    """Return the flow that answers a foreign machine's ARP or ND request for `address` with `mac`.

    `actions` are applied before the request goes to ANSWER.
    """
    request = match(**NETWORK.is_(vni), **request_for(address))
    return InBorder.LOCAL_ADDRESS.flow(request, responder_instructions(mac_number(mac), *actions))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the border's flows for one endpoint of a shared network.

    Every host drops foreign packets that spoof the endpoint's MACs or addresses. The endpoint's own host also
    answers foreign ARP and ND requests for it, delivers foreign packets to it, and floods its unanswered
    requests to the foreign VTEPs.
    """
    endpoint = lens.endpoint(id)
    network = None if endpoint is None else lens.network(endpoint.network)
    if endpoint is None or network is None or (endpoint.ofport is None and not network.is_shared):
        return
    if (shared := shared_network(lens, endpoint.network)) is None:
        return
    border, vni = shared[0], network.vni
    mac_by_address = {address: endpoint.mac_of(address) for address in endpoint.ips}
    macs = sorted({endpoint.mac, *mac_by_address.values()})
    if any(":" in address for address in endpoint.ips):
        mac_by_address |= {link_local_address(mac): mac for mac in macs}
    if not border.is_of_plane:
        yield from spoofing_guard_flows(lens, network, macs, mac_by_address)
    if endpoint.ofport is None:
        return
    for address, mac in mac_by_address.items():
        yield border_responder_flow(vni, address, mac)
    deliver_unfiltered = instructions(apply(OUT_PORT.set(endpoint.ofport)), goto(Table.DELIVER))
    for mac in macs:
        to_endpoint = {**NETWORK.is_(vni), "eth_dst": mac_number(mac)}
        yield InBorderTo.ENDPOINT.flow(match(**to_endpoint), goto(Table.L2))
        if not border.is_of_plane:
            yield oversize_flow(to_endpoint)
        for reply in _REPLIES:
            yield InBorderTo.REPLY_TO_ENDPOINT.flow(match(**to_endpoint, **reply), deliver_unfiltered)
    yield from _request_flood_flows(lens, endpoint)


def _request_flood_flows(lens: Lens, endpoint: ResolvedEndpoint) -> Iterator[Flow]:
    """Yield the flows that flood a local endpoint's unanswered ARP and ND requests to the foreign VTEPs.

    The flooding is rate limited. The agent gets a copy of each request, and so do the network's ports with
    unknown addresses.
    """
    flood = request_flood_actions(lens, endpoint.network)
    if not flood or endpoint.ofport is None:
        return
    request_meter = meter_of_asker(endpoint.ofport)
    # The owner may be in the cluster: an endpoint whose flows are late, or a port with unknown addresses.
    cluster_copies = punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=request_meter)
    if lens.group_number(endpoint.network, REQUESTS) is not None:
        cluster_copies += clone(resubmit(Table.L2))
    unanswered = instructions(apply(cluster_copies), goto(Table.BORDER_FLOOD))
    for request in (ARP_REQUEST, SOLICITATION):
        yield InResolve.UNANSWERED_IN_SHARED.flow(match(in_port=endpoint.ofport, **request), unanswered)
    yield InBorderFlood.REQUEST.flow(
        match(in_port=endpoint.ofport), instructions(meter(request_meter.id), apply(flood))
    )


def foreign_mac_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows for one foreign MAC that BGP has announced (EVPN type 2 route).

    They accept the machine's ARP and ND replies, tunnel frames for the MAC to its VTEP, answer local requests
    for its addresses, and resolve these addresses as next hops of shared routers.
    """
    foreign = lens.get(ForeignMac, id)
    if foreign is None or (shared := shared_network(lens, foreign.segment)) is None:
        return
    border, network = shared
    in_network, mac = NETWORK.is_(network.vni), mac_number(foreign.mac)
    for reply in _REPLIES:
        yield InBorder.FOREIGN_REPLY.flow(match(**in_network, eth_src=mac, **reply), goto(Table.BORDER_TO))
    if border.is_of_plane:
        return
    egress_actions = tunnel_to(foreign.vtep), TUNNEL_PORT.set(border.ofport), _check_border_mtu(lens, network)
    to_vtep = instructions(apply(*egress_actions), goto(Table.TRANSPORT))
    yield InL2.FOREIGN_MAC.flow(match(**in_network, eth_dst=mac), to_vtep)
    addresses = [address for address in foreign.ips if foreign_owner(lens, network.id, address) == foreign]
    if has_private_target(foreign.targets) and any(":" in address for address in foreign.ips):
        # Another cluster answers for this address without announcing it, and may get no request.
        link_local = link_local_address(foreign.mac)
        yield responder_flow(network.vni, link_local, responder_instructions(mac), InResolve.FOREIGN_ADDRESS)
    for address in addresses:
        yield responder_flow(network.vni, address, responder_instructions(mac), InResolve.FOREIGN_ADDRESS)
        yield from foreign_next_hop_flows(
            lens, network.id, address, mac=foreign.mac, priority=InNeighbour.ANNOUNCED
        )


def foreign_next_hop_flows(
    lens: Lens, id: str, address: str, *, mac: str, priority: Priority
) -> Iterator[Flow]:
    """Yield the NEIGHBOUR flows that resolve the foreign next hop `address` to `mac`, and continue to L2.

    There is one flow for each shared router that routes for the foreign machines of the network `id`.
    """
    if (network := lens.network(id)) is None:
        return
    set_mac = instructions(apply(set_field("eth_dst", mac_number(mac))), goto(Table.L2))
    for router in stretching_routers(lens, id):
        routed = match(**NETWORK.is_(network.vni), **ROUTER.is_(router.vni), **next_hop_is(address))
        yield priority.flow(routed, set_mac)


def foreign_prefix_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that route a shared router's packets to one foreign prefix (EVPN type 5 route).

    The packets are tunnelled in the router's VNI to the announcing VTEP's router MAC, with ECMP if there are
    several (RFC 9136, section 4.4.1). A prefix inside one of the cluster's subnets gets no flows.
    """
    foreign = lens.get(ForeignPrefix, id)
    if foreign is None or (shared := shared_router(lens, foreign.segment)) is None:
        return
    if overlapped_subnet(lens, foreign) is not None:
        return
    border, router = shared
    egress_actions = NETWORK.set(router.vni) + set_field("eth_src", mac_number(router_mac(border.vtep)))
    egress_actions += TUNNEL_PORT.set(border.ofport)
    size_check = _check_border_mtu(lens, segment_between(router))
    next_hop_actions = [
        egress_actions + set_field("eth_dst", mac_number(mac)) + tunnel_to(vtep) + size_check
        for vtep, mac in foreign.via
    ]
    priorities = route_priorities(span(foreign.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(foreign.prefix, "dst")}
    yield from ecmp_route_flows(priorities, destination, next_hop_actions, goto(Table.TRANSPORT))
