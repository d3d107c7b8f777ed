"""The flows of the transport `direct`, by which packets cross the underlay without a tunnel.

Each host has a direct range of underlay addresses. An endpoint's number is its position in its host's range,
and gives its direct address, which replaces its own address on the underlay (`model/networks/segments.py`).

    L2              to an endpoint with a number, on a host with a range: store its number
    DIRECT_SENDER   from a local endpoint with a number: store that number, too; all else --> TRANSPORT
    DIRECT          write both direct addresses and the MACs; output to the uplink

    CLASSIFY        from the uplink, to the MAC of this host's ranges --> DIRECT_FROM; ARP and ND --> ANSWER
    DIRECT_FROM     from an endpoint that this host knows: restore its address and MAC
    DIRECT_TO       to a local endpoint: restore its address, MAC and network
    DIRECT_JOINED   sender and receiver are in one network, or in networks that routers join --> L2

Rule 1: the network keeps its tunnel, for all packets that the receiving host could not restore.
Rule 2: rules, routers and services see only the endpoints' own addresses, on both hosts.
Rule 3: if one of two hosts has a single address, DIRECT and DIRECT_FROM translate by connection numbers.

Routed packets arrive with the MAC of the first router on the receiver's network, whichever router they
passed. The fast path leaves direct packets to the switch, because it learns only from packets whose source or
destination is unchanged. In the store, the network is a VXLAN network with a flag, which older agents ignore.

If a host has only one underlay address, each connection gets a number, which is its L4 port on the underlay:

    10.0.0.2:40000 -> 10.0.0.3:443    is on the underlay    172.16.0.33:50002 -> 172.16.0.65:50002

    DIRECT        a numbered connection --> rewritten, to the uplink; first TCP and UDP packets --> the agent
    DIRECT_FROM   a numbered connection --> restored --> DIRECT_JOINED
                  other agents' messages, and unknown numbers --> the agent

The two hosts' agents agree on the numbers (`numbering.py`). Other protocols take the tunnel, and so does a
TCP connection that began without a number.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import NamedTuple

from plait.features.direct.priorities import (
    InClassify,
    InDirect,
    InDirectFrom,
    InDirectJoined,
    InDirectSender,
    InDirectTo,
    InL2,
)
from plait.flows.actions import (
    LARGEST_MTU_BYTES,
    SWAP_MACS,
    check_mtu,
    responder_instructions,
    set_address,
    tunnel_to,
)
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ARP_REPLY, ETH_TYPES, FRAGMENT, SOLICITATION, Fields, request_for, to_vtep
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OVERSIZE, RECEIVER_NUMBER, SENDER, SENDER_NUMBER
from plait.model.entities import Network
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.underlay.direct import CONNECTION_NUMBERS, ECHO_PORT, MESSAGE_PORT, DirectConnection
from plait.model.view.direct import direct_address
from plait.model.view.lens import Lens
from plait.model.view.records import DirectHere, ResolvedEndpoint
from plait.wire.internet import (
    ETHERNET_HEADER_BYTES,
    ND_NEIGHBOUR_ADVERTISEMENT,
    PROTO_TCP,
    PROTO_UDP,
    TCP_ACK,
    TCP_FIN,
    TCP_RST,
)
from plait.wire.openflow.actions import (
    IN_PORT,
    WHOLE_PACKET,
    apply,
    goto,
    instructions,
    move,
    output,
    set_field,
)
from plait.wire.openflow.oxm import Value, match

_ON_LINK_TTLS = (1, 255)
"""The TTLs of protocols that must not cross a router (RFC 5082). Such packets take the tunnel, which hides
the underlay's routers."""
_TO_TUNNEL = goto(Table.TRANSPORT)
_PROTOCOLS = {"tcp": PROTO_TCP, "udp": PROTO_UDP}
_FIRST_PACKETS: tuple[dict[str, Value], ...] = (
    {"ip_proto": PROTO_TCP, "tcp_flags": (0, TCP_ACK | TCP_RST)},
    {"ip_proto": PROTO_UDP},
)
_ANY_NUMBER = CONNECTION_NUMBERS[0], 0x10000 - len(CONNECTION_NUMBERS)
"""The value and mask that match every L4 port that can be a connection's number."""


class DirectUplink(NamedTuple):
    """This host's attachment to the underlay for the transport `direct`: its address ranges, its gateways'
    MACs, and the OpenFlow port of its uplink."""

    direct: DirectHere
    uplink: int

    @property
    def link(self) -> DirectLink:
        return self.direct.link

    @property
    def from_uplink(self) -> dict[str, Value]:
        """The keywords of `match` for untagged frames that arrive by the uplink."""
        return {"in_port": self.uplink, "vlan_vid": 0}

    def output_towards(self, remote_link: DirectLink, version: int) -> bytes | None:
        """Return the actions that write the MACs for the next hop towards another host, and output the packet
        to the uplink; None while the next hop's MAC is unknown."""
        mac = self.direct.next_mac(remote_link, version)
        if mac is None:
            return None
        macs = set_field("eth_src", mac_number(self.link.mac)) + set_field("eth_dst", mac_number(mac))
        return macs + output(self.uplink)


def local_uplink(lens: Lens) -> DirectUplink | None:
    """Return this host's attachment for the transport `direct`; None if the host has no direct range, its
    published record differs from its configuration, or its uplink is missing."""
    direct = lens.direct_here()
    if direct is None or lens.direct_link(lens.here_is()) != direct.link:
        return None
    uplink = lens.uplink_to(direct.link.physical)
    return None if uplink is None else DirectUplink(direct, uplink)


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the host-wide flows of the transport `direct`.

    They accept frames from the uplink, answer ARP and ND for the host's own underlay addresses, and send the
    gateways' ARP and ND replies to the agent. Oversize packets, fragments and packets with a TTL of 1 or 255
    are handed to the tunnel's tables.
    """
    uplink = local_uplink(lens)
    if uplink is None:
        return
    to_ranges = match(**uplink.from_uplink, eth_dst=mac_number(uplink.link.mac))
    yield InClassify.FROM_UPLINK.flow(to_ranges, goto(Table.DIRECT_FROM))
    yield InDirect.OVERSIZE.flow(match(**OVERSIZE.is_(1)), goto(Table.ENCAPSULATE))
    for local_range in uplink.link.ranges:
        eth_type = ETH_TYPES[local_range.version]
        yield _responder_flow(uplink, local_range.own)
        if local_range.gateway:
            yield _gateway_reply_flow(local_range.gateway)
        # Fragments take the tunnel, because they may have to wait for reassembly in TRANSPORT.
        yield InDirectSender.NEEDS_TUNNEL.flow(match(eth_type=eth_type, **FRAGMENT), _TO_TUNNEL)
        for ttl in _ON_LINK_TTLS:
            yield InDirectSender.NEEDS_TUNNEL.flow(match(eth_type=eth_type, nw_ttl=ttl), _TO_TUNNEL)


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send packets to another host without a tunnel, and the flows that probe this path.

    Both IP addresses are replaced by the endpoints' direct addresses. This applies to each IP version in
    which both hosts have a range of several addresses. While the other host answers no probes, packets take
    the tunnel.
    """
    direct = lens.direct_here()
    for local_range, remote_range, to_host, output_actions in paths_to(lens, id):
        if local_range.numbers_connections(remote_range):
            continue
        yield from _probe_flows(id, local_range, remote_range)
        if direct is not None and (id, local_range.version) not in direct.silent:
            set_addresses = (
                _set_direct_address("src", local_range, SENDER_NUMBER.field),
                _set_direct_address("dst", remote_range, RECEIVER_NUMBER.field),
            )
            yield InDirect.TO_HOST.flow(match(**to_host), apply(*set_addresses, output_actions))


def _probe_flows(host: str, local_range: DirectRange, remote_range: DirectRange) -> Iterator[Flow]:
    """Yield the flows that reflect another host's probes of the direct path, and send the replies to this
    host's probes to the agent (`probes.py`)."""
    probe = match(**_five_tuple("udp", (remote_range.own, ECHO_PORT), (local_range.own, MESSAGE_PORT)))
    reflect = _set_addresses_and_ports("udp", (local_range.own, MESSAGE_PORT), (remote_range.own, ECHO_PORT))
    yield InDirectFrom.PROBE.flow(probe, apply(reflect, SWAP_MACS, output(IN_PORT)))
    reply = match(**_five_tuple("udp", (remote_range.own, MESSAGE_PORT), (local_range.own, ECHO_PORT)))
    punted = punt(Punt.DIRECT_ECHO, WHOLE_PACKET, note=host.encode())
    yield InDirectFrom.PROBE_REPLY.flow(reply, apply(NETWORK.set(UNDERLAY), punted))


def paths_to(lens: Lens, host: str) -> Iterator[tuple[DirectRange, DirectRange, Fields, bytes]]:
    """Yield the direct path to another host for each IP version in which the next hop's MAC is known.

    A path is this host's range, the other host's range, the match of packets to that host's VTEP, and the
    actions that output them to the uplink.
    """
    uplink = local_uplink(lens)
    if uplink is None or host == lens.here_is():
        return
    remote_host, remote_link = lens.host(host), lens.direct_link(host)
    if remote_host is None or remote_link is None:
        return
    for local_range, remote_range in range_pairs(uplink.link, remote_link):
        if (output_actions := uplink.output_towards(remote_link, local_range.version)) is not None:
            yield (
                local_range,
                remote_range,
                {"eth_type": ETH_TYPES[local_range.version], **to_vtep(remote_host.vtep)},
                output_actions,
            )


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that admit packets that arrived without a tunnel to a network with local endpoints.

    The sender must be in the same network, or in a direct network that routers join to it. A routed packet
    gets the MAC of the first router on the receiver's network as its source.
    """
    network = lens.network(id)
    if network is None or not network.is_direct or local_uplink(lens) is None or not lens.takes_part(id):
        return
    for sender_network in map(lens.network, lens.joined(id)):
        if sender_network is None or not sender_network.is_direct:
            continue
        pair = match(**SENDER.is_(sender_network.vni), **NETWORK.is_(network.vni))
        if sender_network.id == id:
            yield InDirectJoined.JOINED.flow(pair, goto(Table.L2))
        elif interfaces := lens.interfaces_on(id):
            routed = apply(set_field("eth_src", mac_number(interfaces[0].mac)))
            yield InDirectJoined.JOINED.flow(pair, instructions(routed, goto(Table.L2)))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that translate between a local or remote endpoint's own addresses and its direct
    addresses on the underlay. An endpoint without a number in its host's direct range has no such flows."""
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.direct_number:
        return
    network, uplink = lens.network(endpoint.network), local_uplink(lens)
    if network is None or not network.is_direct or uplink is None:
        return
    if endpoint.ofport is not None:
        yield from _local_endpoint_flows(uplink, network, endpoint, endpoint.ofport)
    else:
        yield from _remote_endpoint_flows(lens, uplink, network, endpoint)


def range_pairs(link: DirectLink, remote_link: DirectLink) -> Iterator[tuple[DirectRange, DirectRange]]:
    """Yield the direct ranges of two hosts in pairs, one for each IP version that both hosts have."""
    return (
        (local_range, remote_range)
        for local_range in link.ranges
        if (remote_range := remote_link.range(local_range.version)) is not None
    )


def _local_endpoint_flows(
    uplink: DirectUplink, network: Network, endpoint: ResolvedEndpoint, ofport: int
) -> Iterator[Flow]:
    """Yield the flows for a local endpoint's packets that cross the underlay without a tunnel.

    Packets from the endpoint get SENDER_NUMBER. Unless the host has a single underlay address, ARP and ND for
    the endpoint's direct address are answered, and packets to that address get the endpoint's own address,
    MAC and network back.
    """
    for local_range in uplink.link.ranges:
        if (address := direct_address(endpoint, local_range.version)) is None:
            continue
        from_endpoint = match(in_port=ofport, **prefix_match(address, "src"))
        set_number = apply(SENDER_NUMBER.set(endpoint.direct_number))
        yield InDirectSender.SENDER.flow(from_endpoint, instructions(set_number, goto(Table.DIRECT)))
        if local_range.is_single:
            continue
        underlay = local_range.address(endpoint.direct_number)
        yield _responder_flow(uplink, underlay)
        restored = apply(
            set_address("dst", address),
            set_field("eth_dst", mac_number(endpoint.mac)),
            NETWORK.set(network.vni),
            FROM_TUNNEL.set(1),
        )
        to_endpoint = match(**prefix_match(underlay, "dst"))
        yield InDirectTo.RECEIVER.flow(to_endpoint, instructions(restored, goto(Table.DIRECT_JOINED)))


def _remote_endpoint_flows(
    lens: Lens, uplink: DirectUplink, network: Network, endpoint: ResolvedEndpoint
) -> Iterator[Flow]:
    """Yield the flows for packets to and from a remote endpoint that cross the underlay without a tunnel.

    Packets to the endpoint get its VTEP, RECEIVER_NUMBER and an MTU check. Unless one of the two hosts has a
    single underlay address, packets from the endpoint's direct address get its own address and MAC back.
    """
    remote_host, remote_link = lens.host(endpoint.host or ""), lens.direct_link(endpoint.host or "")
    mtu_bytes = lens.mtu_bytes(network)
    if remote_host is None or remote_link is None or mtu_bytes is None:
        return
    mac = mac_number(endpoint.mac)
    for local_range, remote_range in range_pairs(uplink.link, remote_link):
        address = direct_address(endpoint, remote_range.version)
        if address is None or endpoint.direct_number > remote_range.last_number:
            continue
        to_endpoint = match(**NETWORK.is_(network.vni), eth_dst=mac, **prefix_match(address, "dst"))
        set_receiver = apply(
            tunnel_to(remote_host.vtep),
            RECEIVER_NUMBER.set(endpoint.direct_number),
            check_mtu(min(mtu_bytes, LARGEST_MTU_BYTES)),
        )
        yield InL2.REMOTE_ENDPOINT.flow(to_endpoint, instructions(set_receiver, goto(Table.DIRECT_SENDER)))
        if local_range.numbers_connections(remote_range):
            continue
        from_endpoint = match(**prefix_match(remote_range.address(endpoint.direct_number), "src"))
        restored = apply(set_address("src", address), set_field("eth_src", mac), SENDER.set(network.vni))
        yield InDirectFrom.SENDER.flow(from_endpoint, instructions(restored, goto(Table.DIRECT_TO)))


def _set_direct_address(end: str, direct_range: DirectRange, register: str) -> bytes:
    """Return the actions that set a packet's IP address at `end` (src or dst) to the address in
    `direct_range` whose position is in `register`."""
    field = f"ipv{direct_range.version}_{end}"
    return set_address(end, direct_range.address(0)) + move(register, field, direct_range.number_bits)


def _responder_flow(uplink: DirectUplink, address: str) -> Flow:
    """Return the flow that answers ARP or ND requests from the uplink for one of this host's direct
    addresses.

    The underlay's router sends such requests. Other hosts know the MAC from this host's record.
    """
    reply = responder_instructions(mac_number(uplink.link.mac))
    return InClassify.UNDERLAY_REQUEST.flow(match(**uplink.from_uplink, **request_for(address)), reply)


def _gateway_reply_flow(gateway: str) -> Flow:
    """Return the flow that sends the underlay gateway's ARP or ND replies to the agent, which learns its
    MAC."""
    parsed = ip_address(gateway)
    reply = (
        match(**ARP_REPLY, arp_spa=int(parsed))
        if parsed.version == 4
        else match(**SOLICITATION | {"icmpv6_type": ND_NEIGHBOUR_ADVERTISEMENT}, nd_target=int(parsed))
    )
    punted = apply(NETWORK.set(UNDERLAY), punt(Punt.DIRECT_GATEWAY, WHOLE_PACKET))
    return InDirectFrom.GATEWAY_REPLY.flow(reply, punted)


class Rewrite(NamedTuple):
    """The match for one direction of a connection, and the actions that translate its packets to or from
    underlay addresses and ports."""

    fields: dict[str, Value]
    actions: bytes


class Rewrites(NamedTuple):
    """This host's translations of a connection to and from the underlay, and the VNI of the remote endpoint's
    network."""

    outbound: Rewrite
    inbound: Rewrite
    far_vni: int


class _ConnectionEnd(NamedTuple):
    """One end of a connection: the endpoint, its network, and its own IP address."""

    endpoint: ResolvedEndpoint
    network: Network
    address: str


def numbered_host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that let the agent set up numbered connections with another host.

    Connections need numbers, which become their L4 ports on the underlay, if one of the two hosts has a
    single underlay address. The agent gets the first packets of connections to that host, that host's packets
    with an unknown number, and its agent's messages. Packets from unknown hosts never reach the agent.
    """
    for local_range, remote_range, to_host, _ in paths_to(lens, id):
        if not local_range.numbers_connections(remote_range):
            continue
        punt_new = punt(Punt.DIRECT_OPENING, WHOLE_PACKET)
        punt_unknown = punt(Punt.DIRECT_NUMBER, WHOLE_PACKET, note=id.encode())
        punt_message = punt(Punt.DIRECT_MESSAGE, WHOLE_PACKET, note=id.encode())
        for first_packet in _FIRST_PACKETS:
            yield InDirect.NEW_CONNECTION.flow(match(**to_host, **first_packet), apply(punt_new))
        from_host = {**prefix_match(remote_range.public, "src"), **prefix_match(local_range.own, "dst")}
        for name, protocol in _PROTOCOLS.items():
            numbered = match(**from_host, ip_proto=protocol, **{f"{name}_dst": _ANY_NUMBER})
            yield InDirectFrom.UNKNOWN_NUMBER.flow(numbered, apply(NETWORK.set(UNDERLAY), punt_unknown))
        to_agent = match(**from_host, ip_proto=PROTO_UDP, udp_dst=MESSAGE_PORT)
        yield InDirectFrom.MESSAGE.flow(to_agent, apply(NETWORK.set(UNDERLAY), punt_message))


def connection_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that translate one connection to the two hosts' underlay addresses and ports, and back.

    The connection takes the tunnel if the other host did not accept its number. The agent is notified of an
    outbound TCP FIN and of any reset, so that it can release the number sooner.
    """
    connection = lens.direct_connection(id)
    rewrites = (
        None if connection is None or not connection.has_flows else connection_rewrites(lens, connection)
    )
    if connection is None or rewrites is None:
        return
    outbound, inbound = rewrites.outbound, rewrites.inbound
    if connection.is_tunnelled:
        yield InDirect.CONNECTION.flow(match(**outbound.fields), goto(Table.TRANSPORT))
        return
    onward = goto(Table.DIRECT_JOINED)
    yield InDirect.CONNECTION.flow(match(**outbound.fields), apply(outbound.actions))
    yield InDirectFrom.CONNECTION.flow(match(**inbound.fields), instructions(apply(inbound.actions), onward))
    if connection.ends.protocol == "tcp":
        notify_agent = punt(Punt.DIRECT_CLOSING, ETHERNET_HEADER_BYTES, note=id.encode())
        for priority, flag in ((InDirect.CONNECTION_FIN, TCP_FIN), (InDirect.CONNECTION_RESET, TCP_RST)):
            closing = match(**outbound.fields, tcp_flags=(flag, flag))
            yield priority.flow(closing, apply(notify_agent, outbound.actions))
        reset = match(**inbound.fields, tcp_flags=(TCP_RST, TCP_RST))
        yield InDirectFrom.CONNECTION_RESET.flow(
            reset, instructions(apply(inbound.actions, notify_agent), onward)
        )


def connection_rewrites(lens: Lens, connection: DirectConnection) -> Rewrites | None:
    """Return the matches and actions that translate a numbered connection to the underlay and back.

    Return None if an endpoint has gone or moved to another host since the connection began, or if there is no
    direct path between the two hosts.
    """
    ends, version = connection.ends, connection.ends.version
    uplink, remote_link = local_uplink(lens), lens.direct_link(connection.host)
    local, remote = _connection_end(lens, ends.own, version), _connection_end(lens, ends.far, version)
    if uplink is None or remote_link is None or local is None or remote is None:
        return None
    local_range, remote_range, output_actions = (
        uplink.link.range(version),
        remote_link.range(version),
        uplink.output_towards(remote_link, version),
    )
    if local_range is None or remote_range is None or output_actions is None:
        return None
    if local.endpoint.ofport is None or remote.endpoint.host != connection.host:
        return None
    overlay = (local.address, ends.own_port), (remote.address, ends.far_port)
    underlay = (local_range.own, connection.number), (remote_range.public, connection.far_port)
    sent = {
        "in_port": local.endpoint.ofport,
        **NETWORK.is_(remote.network.vni),
        **_five_tuple(ends.protocol, *overlay),
    }
    restored = (
        _set_addresses_and_ports(ends.protocol, *reversed(overlay)),
        set_field("eth_src", mac_number(remote.endpoint.mac)),
        set_field("eth_dst", mac_number(local.endpoint.mac)),
        NETWORK.set(local.network.vni) + SENDER.set(remote.network.vni) + FROM_TUNNEL.set(1),
    )
    return Rewrites(
        Rewrite(sent, _set_addresses_and_ports(ends.protocol, *underlay) + output_actions),
        Rewrite(_five_tuple(ends.protocol, *reversed(underlay)), b"".join(restored)),
        remote.network.vni,
    )


def _connection_end(lens: Lens, id: str, version: int) -> _ConnectionEnd | None:
    """Return an endpoint with its network and its address of an IP version; None if the endpoint is unknown,
    has no such address, or is not in a network with the transport `direct`."""
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return None
    network, address = lens.network(endpoint.network), direct_address(endpoint, version)
    return (
        None
        if network is None or not network.is_direct or address is None
        else _ConnectionEnd(endpoint, network, address)
    )


def _five_tuple(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> dict[str, Value]:
    """Return the keywords of `match` for TCP or UDP packets from one (address, port) to another."""
    ports = {"ip_proto": _PROTOCOLS[protocol], f"{protocol}_src": source[1], f"{protocol}_dst": target[1]}
    return {**prefix_match(source[0], "src"), **prefix_match(target[0], "dst"), **ports}


def _set_addresses_and_ports(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """Return the actions that set a TCP or UDP packet's source and destination, each an (address, port)."""
    ends = (("src", source), ("dst", target))
    return b"".join(
        set_address(end, address) + set_field(f"{protocol}_{end}", port) for end, (address, port) in ends
    )
