"""The flows that all endpoints share on an external network: ingress from its uplink, and egress routing.

Capitals name OpenFlow tables. Egress passes EXIT (conntrack), EXIT_NEW (SNAT), LEAVE (source check), OUTSIDE
(next hop) and UPLINK (output). Ingress begins in ENTER.

CLASSIFY   from the uplink --> PORT_SECURITY: ARP and ND --> RESOLVE; IP --> ENTER
           from a tunnel --> EXIT: a request that another host received at a published port --> ENTER
                                   the reply to a request that this host received --> LEAVE
EXIT       from a local endpoint --> conntrack, in its port's NAT zone --> EXIT_NEW
           IPv6 to the pool of an external subnet is first marked for SNAT (TO_POOL)
EXIT_NEW   a reply to a request that another host has received --> tunnelled back to that host
OUTSIDE    on-link --> the next hop is the destination; any other packet --> the external subnet's gateway

The host uplink (`routing/host_uplink.py`) is an external network on a private link to the host's kernel. It
has two more kinds of flows:

EXIT_NEW   a new connection to a tunnel or BGP port, or to this host's SNAT address on that link --> drop
UPLINK     every packet --> the host's end of the link, whose MAC is fixed
"""

from collections.abc import Iterator

from plait.apps.router_rules import HAIRPIN_IN_PORT, QUOTED_BYTES
from plait.apps.tracking import ZONE_OF_NAT
from plait.flows.actions import DESTINATION_AS_NEXT_HOP, set_next_hop, to_agent
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ADVERTISEMENT, ANY_SOLICITATION, ARP, ETH_TYPES, IP_TYPES, NEW
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import FROM_TUNNEL, LINK, NEEDS_REASSEMBLY, NETWORK, OVERSIZE, TO_POOL
from plait.flows.tables.admission import ClassifyTable, PortSecurityTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import GatewayTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, OutsideTable, UplinkTable
from plait.model.entities import LiveHost, Network, Subnet
from plait.model.routing.border import BGP_PORT
from plait.model.routing.external import ours, uplink_mtu_bytes
from plait.model.routing.host_uplink import GATEWAY_MAC, is_closed, is_host_uplink, tunnel_ports
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait.model.view.lens import Lens
from plait.model.view.router_peers import gateway_hosts
from plait.wire.internet import PROTO_GRE, PROTO_TCP, PROTO_UDP
from plait.wire.openflow.actions import apply, ct, ct_clear, goto, instructions, move, nat, output, set_field
from plait.wire.openflow.oxm import Value, match

CAME_BY_TUNNEL = 1
"""The `ct_mark` of an inbound connection that another host received from outside and tunnelled here.

Replies must return by that host, so the connection's `ct_label` holds its VTEP address. Both are set in the
NAT zone of the endpoint's port.
"""
PUBLISHED_REPLY_MAC = 0x02_50_4C_00_00_01
"""The marker of a published port's reply: its destination MAC in the tunnel to the host that got the request.

That host then sends the reply out to the external client.
"""
CONNTRACK_LOOKUP = ct(nat(), zone=ZONE_OF_NAT, table=Table.EXIT_NEW)
"""The action that looks a local endpoint's egress up in its NAT zone, and translates a known connection."""


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the base flows between this host and the external network `id`, which all endpoints share.

    They send outgoing packets through conntrack, choose their next hop on the external network, and admit
    packets from the uplink. A disabled network gets no flows, so no packet passes it.
    """
    external = lens.network(id)
    if external is None or external.physical is None or not external.enabled:
        return
    yield from _exit_table_flows(external)
    for subnet in lens.subnets(id):
        yield from _to_pool_flows(external, subnet)
    local_host = lens.here()
    if local_host is not None:
        yield _reply_by_tunnel_flow(external, local_host)
    uplink = lens.uplink(external)
    if uplink is None:
        return
    yield from _uplink_ingress_flows(external, uplink)
    for subnet in lens.subnets(id):
        yield from _subnet_route_flows(external, subnet)


def hairpin_flow(external: Network, destination: dict[str, Value], mac: int) -> Flow:
    """Return the flow of OUTSIDE that turns egress to an external address of this host into ingress.

    `destination` holds the match fields for that address, such as a floating IP. The packet gets the
    address's `mac` as its destination, and restarts in ENTER, as if it came from the uplink.

    The input port is cleared, because a switch sends no packet out by the port that received it. The
    conntrack state is cleared, because an endpoint that connects to itself is translated twice in one zone,
    and only an untracked packet is looked up again. A fragment needs no second reassembly.
    """
    to_address = match(**NETWORK.is_(external.vni), **destination)
    return OutsideTable.HAIRPIN.flow(to_address, hairpin_instructions(mac))


def on_link_hairpin_flows(
    lens: Lens, external: Network, destination: dict[str, Value], mac: int
) -> Iterator[Flow]:
    """Yield the flow by which local ports on the network `external` reach an external address of this host.

    In GATEWAY, a packet to `mac` that has the match fields `destination` continues in ENTER, as if it came
    from the uplink. There is no flow if this host has no local port on `external`.
    """
    if lens.takes_part(external.id):
        to_address = match(**NETWORK.is_(external.vni), eth_dst=mac, **destination)
        yield GatewayTable.LOCAL_EXTERNAL_ADDRESS.flow(to_address, hairpin_instructions(mac))


def hairpin_instructions(mac: int) -> bytes:
    """Return the instructions that turn a local packet into ingress from the external network, sent to `mac`.

    They clear the input port and the conntrack state, and continue in table ENTER, like a packet from the
    uplink. They also clear FROM_TUNNEL, because a published port's reply may arrive by one tunnel, and leave
    by another for its client's host.
    """
    actions = (
        set_field("eth_dst", mac),
        set_field("in_port", HAIRPIN_IN_PORT),
        FROM_TUNNEL.set(0),
        NEEDS_REASSEMBLY.set(0),
        LINK.set(0),
        ct_clear(),
    )
    return instructions(apply(*actions), goto(Table.ENTER))


def _exit_table_flows(external: Network) -> Iterator[Flow]:
    """Yield the default flows of table EXIT, where packets bound for an external network are dispatched.

    A local endpoint's packet passes conntrack in its port's NAT zone to EXIT_NEW. A packet from a tunnel is
    ingress (ENTER), unless it is addressed to `PUBLISHED_REPLY_MAC`: that is a published port's reply, which
    goes out to the client (LEAVE). A packet that routing has marked OVERSIZE goes to the agent, which sends
    an ICMP error.
    """
    in_network = NETWORK.is_(external.vni)
    from_tunnel = {**in_network, **FROM_TUNNEL.is_(1)}
    for eth_type, quoted_bytes in QUOTED_BYTES.items():
        yield ExitTable.LOCAL_EGRESS.flow(match(**in_network, eth_type=eth_type), apply(CONNTRACK_LOOKUP))
        yield ExitTable.TUNNELLED_INGRESS.flow(match(**from_tunnel, eth_type=eth_type), goto(Table.ENTER))
        published_reply = match(**from_tunnel, eth_type=eth_type, eth_dst=PUBLISHED_REPLY_MAC)
        yield ExitTable.PUBLISHED_REPLY.flow(published_reply, goto(Table.LEAVE))
        too_big = match(**in_network, **OVERSIZE.is_(1), eth_type=eth_type)
        yield ExitTable.OVERSIZE.flow(too_big, to_agent(Punt.TOO_BIG, quoted_bytes))


def _to_pool_flows(external: Network, subnet: Subnet) -> Iterator[Flow]:
    """Yield the flows of EXIT that set TO_POOL on packets to the pool of an external IPv6 subnet.

    TO_POOL forces SNAT even for routed IPv6, because the receiver would reply through the virtual routers
    instead of the external network (`snat.py`). Without a pool, the whole subnet counts. Packets to the
    subnet's gateway are not marked, and an IPv4 subnet gets no flows.
    """
    if subnet.version == 4:
        return
    in_network = NETWORK.is_(external.vni)
    for prefix in ours(subnet):
        to_pool = match(**in_network, **prefix_match(prefix, "dst"))
        yield ExitTable.TO_POOL.flow(to_pool, apply(TO_POOL.set(1), CONNTRACK_LOOKUP))
    if subnet.gateway is not None:
        to_gateway = match(**in_network, **prefix_match(subnet.gateway, "dst"))
        yield ExitTable.TO_EXTERNAL_GATEWAY.flow(to_gateway, apply(CONNTRACK_LOOKUP))


def _reply_by_tunnel_flow(external: Network, local_host: LiveHost) -> Flow:
    """Return the flow that tunnels a published port's reply back to the host that received the request.

    In EXIT_NEW, it matches connections marked `CAME_BY_TUNNEL`, and addresses their packets to
    `PUBLISHED_REPLY_MAC`. The `ct_label` holds that host's VTEP, in the IP version of `local_host`'s VTEP.
    """
    field, bits = ("tun_ipv6_dst", 128) if local_host.vtep_is_v6 else ("tun_dst", 32)
    set_remote_vtep = move("ct_label", field, bits)
    to_ingress_host = instructions(
        apply(set_remote_vtep, set_field("eth_dst", PUBLISHED_REPLY_MAC)), goto(Table.TRANSPORT)
    )
    return ExitNewTable.REPLY_BY_TUNNEL.flow(
        match(**NETWORK.is_(external.vni), ct_mark=CAME_BY_TUNNEL), to_ingress_host
    )


def _uplink_ingress_flows(external: Network, uplink: int) -> Iterator[Flow]:
    """Yield the flows that admit untagged frames from the OpenFlow port `uplink` to an external network.

    ARP and ND go to the responders (table RESOLVE), and IP goes to the ingress NAT (table ENTER).
    """
    to_port_security = instructions(apply(NETWORK.set(external.vni)), goto(Table.PORT_SECURITY))
    yield ClassifyTable.UPLINK.flow(match(in_port=uplink, vlan_vid=0), to_port_security)
    for discovery in (ARP, ANY_SOLICITATION, ADVERTISEMENT):
        yield PortSecurityTable.UPLINK_DISCOVERY.flow(match(in_port=uplink, **discovery), goto(Table.RESOLVE))
    for eth_type in IP_TYPES:
        yield PortSecurityTable.UPLINK_IP.flow(match(in_port=uplink, eth_type=eth_type), goto(Table.ENTER))
    # Drop requests for addresses that this host does not have, and replies that no other flow expects.
    yield ResolveTable.UPLINK_OTHER.flow(match(in_port=uplink), b"")


def _subnet_route_flows(external: Network, subnet: Subnet) -> Iterator[Flow]:
    """Yield the flows that choose the next hop of egress on an external subnet.

    An on-link destination is its own next hop. Other packets go to the subnet's gateway, if it has one.
    """
    in_network = NETWORK.is_(external.vni)
    destination_as_next_hop = DESTINATION_AS_NEXT_HOP[subnet.version]
    on_link = match(**in_network, **prefix_match(subnet.prefix, "dst"))
    priority = OutsideTable.PREFIX.at(span(subnet.prefix).bits)
    yield priority.flow(on_link, instructions(apply(destination_as_next_hop), goto(Table.UPLINK)))
    if subnet.gateway is not None:
        any_destination = match(**in_network, eth_type=ETH_TYPES[subnet.version])
        to_gateway = instructions(apply(set_next_hop(subnet.gateway)), goto(Table.UPLINK))
        yield OutsideTable.DEFAULT_ROUTE.flow(any_destination, to_gateway)


def smallest_mtu_bytes(lens: Lens, external: Network) -> int:
    """Return the smallest MTU of the inside networks behind the routers that have a gateway on `external`.

    A network counts if it has a local port, or if this host is a gateway host of such a router that reaches
    it. If no network counts, return the MTU of the uplink.
    """
    network_ids = {
        interface.network
        for router in lens.gateways_to(external.id)
        for interface in lens.answers_for(router.id)
        if lens.takes_part(interface.network) or lens.here_is() in gateway_hosts(router)
    }
    networks = [network for id in sorted(network_ids) if (network := lens.network(id)) is not None]
    sizes = [size for network in networks if (size := lens.mtu_bytes(network)) is not None]
    return min(sizes, default=uplink_mtu_bytes(external))


def host_uplink_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that output egress to the host's kernel, if network `id` is the host uplink.

    The flows also drop new connections to this host's SNAT addresses on that network, and to the protocols
    and L4 ports of tunnels and BGP (`_forbidden`). There are no flows while the link to the kernel is
    missing.
    """
    external = lens.network(id)
    if external is None or not is_host_uplink(external) or (uplink := lens.uplink(external)) is None:
        return
    in_network = NETWORK.is_(external.vni)
    to_host = apply(set_field("eth_dst", mac_number(GATEWAY_MAC)), output(uplink))
    yield UplinkTable.HOST_UPLINK.flow(match(**in_network), to_host)
    for forbidden in _forbidden(lens, id):
        yield ExitNewTable.FORBIDDEN.flow(match(**in_network, **NEW, **forbidden), b"")


def is_forbidden(lens: Lens, external: Network, protocol: Protocol, address: str, port: int) -> bool:
    """Return whether a connection through the host's kernel to `address` and the L4 `port` must be blocked.

    Return False unless `external` is the host uplink. Blocked are the L4 ports of this host's tunnels and BGP
    at any address, and all addresses on the link to the kernel except its gateway. Health checks and
    published ports need this check, because their connections bypass the drop flows in EXIT_NEW.
    """
    if not is_host_uplink(external):
        return False
    local_host = lens.here()
    return is_closed(() if local_host is None else (local_host,), protocol, address, port)


def _forbidden(lens: Lens, id: str) -> Iterator[dict[str, Value]]:
    """Yield the match fields of connections that no endpoint may open through the host's kernel.

    These are GRE, the UDP ports of this host's tunnels, BGP if this host is a border, and this host's SNAT
    addresses on the network `id`. The host's nftables table has the same rules, and also covers the other
    hosts' L4 ports, and fragments. The flows still apply when another program removes that table.
    """
    local_host = lens.here()
    for eth_type in IP_TYPES:
        yield {"eth_type": eth_type, "ip_proto": PROTO_GRE}
        for port in tunnel_ports(() if local_host is None else (local_host,)):
            yield {"eth_type": eth_type, "ip_proto": PROTO_UDP, "udp_dst": port}
        if (
            local_host is not None and local_host.border
        ):  # A BGP peer would mistake the endpoint for its host.
            yield {"eth_type": eth_type, "ip_proto": PROTO_TCP, "tcp_dst": BGP_PORT}
    # At these addresses an endpoint would reach ports that are published for loopback alone.
    host_snat = lens.exit(id)
    for snat_address in () if host_snat is None else host_snat.addresses:
        yield prefix_match(snat_address.address, "dst")
