"""The transport `direct`: packets cross the underlay without a tunnel, between addresses that stand in for
their endpoints (`model/segments.py`).

    L2              to an endpoint with a number, on a host with a range: note the number
    DIRECT_SENDER   from such an endpoint of this host: note its number, too; all else --> TRANSPORT
    DIRECT          write both underlay addresses and the MACs; out of the uplink

    CLASSIFY        from the uplink, for the MAC of this host's ranges; ARP and ND --> ANSWER
    DIRECT_FROM     from an endpoint that this host knows: restore its address and MAC
    DIRECT_TO       to an endpoint of this host: restore its address, MAC and network
    DIRECT_JOINED   are the two in one network, or in networks that routers join? --> L2

Rule 1: the network keeps its tunnel, for all packets that the other host could not restore.
Rule 2: rules, routers and services see the endpoints' own addresses only, on both hosts.
Rule 3: where one of two hosts has a single address, DIRECT and DIRECT_FROM go by connections' numbers.

Routed packets arrive with the MAC of the first router on the receiver's network, whichever router they
passed. The fast path leaves direct packets to the switch, because it learns only from packets of which one
end is unchanged. In the store the network is one of VXLAN with a flag, which older agents ignore.

The transport `direct` where a host has one address only: each connection gets a number.

    10.0.0.2:40000 -> 10.0.0.3:443    is on the underlay    172.16.0.33:50002 -> 172.16.0.65:50002

    DIRECT        with a number --> rewritten, out; the first packets of TCP and UDP --> the agent
    DIRECT_FROM   with a number --> restored --> DIRECT_JOINED; messages, unknown numbers --> the agent

The agents agree on numbers (`numbering.py`). Other protocols take the tunnel, and so does
a TCP connection that began without a number.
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
from plait.flows.matches import ETH_TYPES, FRAGMENT, REPLY, SOLICITATION, Fields, request_for, to_vtep
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OVERSIZE, RECEIVER_NUMBER, SENDER, SENDER_NUMBER
from plait.model.direct import CONNECTION_NUMBERS, ECHO_PORT, MESSAGE_PORT, DirectConnection
from plait.model.entities import Network
from plait.model.segments import DirectLink, DirectRange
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
"""TTLs of protocols that must not meet a router (RFC 5082). A tunnel hides the underlay's routers."""
_TO_TUNNEL = goto(Table.TRANSPORT)
_PROTOCOLS = {"tcp": PROTO_TCP, "udp": PROTO_UDP}
_FIRST_PACKETS: tuple[dict[str, Value], ...] = (
    {"ip_proto": PROTO_TCP, "tcp_flags": (0, TCP_ACK | TCP_RST)},
    {"ip_proto": PROTO_UDP},
)
_ANY_NUMBER = CONNECTION_NUMBERS[0], 0x10000 - len(CONNECTION_NUMBERS)


class DirectUplink(NamedTuple):
    """This host's link, and the switch's port that connects to it."""

    direct: DirectHere
    uplink: int

    @property
    def link(self) -> DirectLink:
        return self.direct.link

    @property
    def from_uplink(self) -> dict[str, Value]:
        """The keywords of `match` for frames from the link."""
        return {"in_port": self.uplink, "vlan_vid": 0}

    def leave(self, far: DirectLink, version: int) -> bytes | None:
        """Return the actions that send a packet towards another host; None while its MAC is unknown."""
        mac = self.direct.next_mac(far, version)
        if mac is None:
            return None
        macs = set_field("eth_src", mac_number(self.link.mac)) + set_field("eth_dst", mac_number(mac))
        return macs + output(self.uplink)


def here_of(lens: Lens) -> DirectUplink | None:
    """Return this host's part; None if it takes none."""
    direct = lens.direct_here()
    if direct is None or lens.direct_link(lens.here_is()) != direct.link:
        return None
    uplink = lens.uplink_to(direct.link.physical)
    return None if uplink is None else DirectUplink(direct, uplink)


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """This host on its link, and the packets that stay in tunnels."""
    here = here_of(lens)
    if here is None:
        return
    to_ranges = match(**here.from_uplink, eth_dst=mac_number(here.link.mac))
    yield InClassify.FROM_UPLINK.flow(to_ranges, goto(Table.DIRECT_FROM))
    yield InDirect.OVERSIZE.flow(match(**OVERSIZE.is_(1)), goto(Table.ENCAPSULATE))
    for each in here.link.ranges:
        eth_type = ETH_TYPES[each.version]
        yield _answer(here, each.own)
        if each.gateway:
            yield _from_gateway(each.gateway)
        # Fragments may have to wait for their datagram, in TRANSPORT.
        yield InDirectSender.NEEDS_TUNNEL.flow(match(eth_type=eth_type, **FRAGMENT), _TO_TUNNEL)
        for ttl in _ON_LINK_TTLS:
            yield InDirectSender.NEEDS_TUNNEL.flow(match(eth_type=eth_type, nw_ttl=ttl), _TO_TUNNEL)


def host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to another host, for each family of which both have a range."""
    direct = lens.direct_here()
    for own, theirs, to_host, leave in paths_to(lens, id):
        if own.numbers_connections(theirs):
            continue
        yield from _echoes(id, own, theirs)
        if direct is not None and (id, own.version) not in direct.silent:
            ends = _numbered("src", own, SENDER_NUMBER.field), _numbered("dst", theirs, RECEIVER_NUMBER.field)
            yield InDirect.TO_HOST.flow(match(**to_host), apply(*ends, leave))


def _echoes(host: str, own: DirectRange, theirs: DirectRange) -> Iterator[Flow]:
    """Return another host's probes, and hand this host's own to the agent (`probes.py`)."""
    probe = match(**_between("udp", (theirs.own, ECHO_PORT), (own.own, MESSAGE_PORT)))
    turned = _written("udp", (own.own, MESSAGE_PORT), (theirs.own, ECHO_PORT))
    yield InDirectFrom.PROBE.flow(probe, apply(turned, SWAP_MACS, output(IN_PORT)))
    echo = match(**_between("udp", (theirs.own, MESSAGE_PORT), (own.own, ECHO_PORT)))
    punted = punt(Punt.DIRECT_ECHO, WHOLE_PACKET, note=host.encode())
    yield InDirectFrom.PROBE_REPLY.flow(echo, apply(NETWORK.set(UNDERLAY), punted))


def paths_to(lens: Lens, host: str) -> Iterator[tuple[DirectRange, DirectRange, Fields, bytes]]:
    """Yield for each family: both ranges, the match of packets to another host, and their output actions."""
    here = here_of(lens)
    if here is None or host == lens.here_is():
        return
    living, far = lens.host(host), lens.direct_link(host)
    if living is None or far is None:
        return
    for own, theirs in shared_ranges(here.link, far):
        if (leave := here.leave(far, own.version)) is not None:
            yield own, theirs, {"eth_type": ETH_TYPES[own.version], **to_vtep(living.vtep)}, leave


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The networks whose endpoints may send to those of this one, on this host."""
    network = lens.network(id)
    if network is None or not network.is_direct or here_of(lens) is None or not lens.takes_part(id):
        return
    for each in map(lens.network, lens.joined(id)):
        if each is None or not each.is_direct:
            continue
        pair = match(**SENDER.is_(each.vni), **NETWORK.is_(network.vni))
        if each.id == id:
            yield InDirectJoined.JOINED.flow(pair, goto(Table.L2))
        elif interfaces := lens.interfaces_on(id):
            routed = apply(set_field("eth_src", mac_number(interfaces[0].mac)))
            yield InDirectJoined.JOINED.flow(pair, instructions(routed, goto(Table.L2)))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """An endpoint with a number, here or elsewhere."""
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.direct_number:
        return
    network, here = lens.network(endpoint.network), here_of(lens)
    if network is None or not network.is_direct or here is None:
        return
    if endpoint.ofport is not None:
        yield from _own_endpoint(here, network, endpoint, endpoint.ofport)
    else:
        yield from _far_endpoint(lens, here, network, endpoint)


def shared_ranges(link: DirectLink, far: DirectLink) -> Iterator[tuple[DirectRange, DirectRange]]:
    """Yield the ranges of two hosts that are of one family."""
    return ((own, theirs) for own in link.ranges if (theirs := far.range(own.version)) is not None)


def _own_endpoint(
    here: DirectUplink, network: Network, endpoint: ResolvedEndpoint, ofport: int
) -> Iterator[Flow]:
    for own in here.link.ranges:
        if (address := direct_address(endpoint, own.version)) is None:
            continue
        sent = match(in_port=ofport, **prefix_match(address, "src"))
        noted = apply(SENDER_NUMBER.set(endpoint.direct_number))
        yield InDirectSender.SENDER.flow(sent, instructions(noted, goto(Table.DIRECT)))
        if own.is_single:
            continue
        underlay = own.address(endpoint.direct_number)
        yield _answer(here, underlay)
        restored = apply(
            set_address("dst", address),
            set_field("eth_dst", mac_number(endpoint.mac)),
            NETWORK.set(network.vni),
            FROM_TUNNEL.set(1),
        )
        to_it = match(**prefix_match(underlay, "dst"))
        yield InDirectTo.RECEIVER.flow(to_it, instructions(restored, goto(Table.DIRECT_JOINED)))


def _far_endpoint(
    lens: Lens, here: DirectUplink, network: Network, endpoint: ResolvedEndpoint
) -> Iterator[Flow]:
    living, far = lens.host(endpoint.host or ""), lens.direct_link(endpoint.host or "")
    mtu_bytes = lens.mtu_bytes(network)
    if living is None or far is None or mtu_bytes is None:
        return
    mac = mac_number(endpoint.mac)
    for own, theirs in shared_ranges(here.link, far):
        address = direct_address(endpoint, theirs.version)
        if address is None or endpoint.direct_number > theirs.last_number:
            continue
        to_it = match(**NETWORK.is_(network.vni), eth_dst=mac, **prefix_match(address, "dst"))
        noted = apply(
            tunnel_to(living.vtep),
            RECEIVER_NUMBER.set(endpoint.direct_number),
            check_mtu(min(mtu_bytes, LARGEST_MTU_BYTES)),
        )
        yield InL2.REMOTE_ENDPOINT.flow(to_it, instructions(noted, goto(Table.DIRECT_SENDER)))
        if own.numbers_connections(theirs):
            continue
        from_it = match(**prefix_match(theirs.address(endpoint.direct_number), "src"))
        restored = apply(set_address("src", address), set_field("eth_src", mac), SENDER.set(network.vni))
        yield InDirectFrom.SENDER.flow(from_it, instructions(restored, goto(Table.DIRECT_TO)))


def _numbered(end: str, within: DirectRange, register: str) -> bytes:
    """Return the actions that write the address of a range whose number is in a register."""
    field = f"ipv{within.version}_{end}"
    return set_address(end, within.address(0)) + move(register, field, within.number_bits)


def _answer(here: DirectUplink, address: str) -> Flow:
    """The link's router asks for each address; other hosts know the MAC from this host's record."""
    answer = responder_instructions(mac_number(here.link.mac))
    return InClassify.UNDERLAY_REQUEST.flow(match(**here.from_uplink, **request_for(address)), answer)


def _from_gateway(gateway: str) -> Flow:
    """The gateway's answer to the agent's question for its MAC."""
    parsed = ip_address(gateway)
    answer = (
        match(**REPLY, arp_spa=int(parsed))
        if parsed.version == 4
        else match(**SOLICITATION | {"icmpv6_type": ND_NEIGHBOUR_ADVERTISEMENT}, nd_target=int(parsed))
    )
    punted = apply(NETWORK.set(UNDERLAY), punt(Punt.DIRECT_GATEWAY, WHOLE_PACKET))
    return InDirectFrom.GATEWAY_REPLY.flow(answer, punted)


class Rewrite(NamedTuple):
    """The packets of a connection in one direction, and the actions that rewrite them."""

    fields: dict[str, Value]
    actions: bytes


class Rewrites(NamedTuple):
    """Both directions of a connection, as this host sees them, and the VNI of the far endpoint's network."""

    outbound: Rewrite
    inbound: Rewrite
    far_vni: int


class _End(NamedTuple):
    endpoint: ResolvedEndpoint
    network: Network
    address: str


def numbered_host_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The packets to and from another host that the agent gets. Those of strangers never reach it."""
    for own, theirs, to_host, _ in paths_to(lens, id):
        if not own.numbers_connections(theirs):
            continue
        unnumbered = punt(Punt.DIRECT_OPENING, WHOLE_PACKET)
        unknown = punt(Punt.DIRECT_NUMBER, WHOLE_PACKET, note=id.encode())
        message = punt(Punt.DIRECT_MESSAGE, WHOLE_PACKET, note=id.encode())
        for first in _FIRST_PACKETS:
            yield InDirect.NEW_CONNECTION.flow(match(**to_host, **first), apply(unnumbered))
        from_host = {**prefix_match(theirs.public, "src"), **prefix_match(own.own, "dst")}
        for name, protocol in _PROTOCOLS.items():
            numbered = match(**from_host, ip_proto=protocol, **{f"{name}_dst": _ANY_NUMBER})
            yield InDirectFrom.UNKNOWN_NUMBER.flow(numbered, apply(NETWORK.set(UNDERLAY), unknown))
        to_agent = match(**from_host, ip_proto=PROTO_UDP, udp_dst=MESSAGE_PORT)
        yield InDirectFrom.MESSAGE.flow(to_agent, apply(NETWORK.set(UNDERLAY), message))


def connection_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """One connection. The agent is shown its end, to forget it sooner."""
    known = lens.direct_connection(id)
    rewrites = None if known is None or not known.has_flows else rewrites_of(lens, known)
    if known is None or rewrites is None:
        return
    out, back = rewrites.outbound, rewrites.inbound
    if known.is_tunnelled:
        yield InDirect.CONNECTION.flow(match(**out.fields), goto(Table.TRANSPORT))
        return
    onward = goto(Table.DIRECT_JOINED)
    yield InDirect.CONNECTION.flow(match(**out.fields), apply(out.actions))
    yield InDirectFrom.CONNECTION.flow(match(**back.fields), instructions(apply(back.actions), onward))
    if known.ends.protocol == "tcp":
        shown = punt(Punt.DIRECT_CLOSING, ETHERNET_HEADER_BYTES, note=id.encode())
        for priority, flag in ((InDirect.CONNECTION_FIN, TCP_FIN), (InDirect.CONNECTION_RESET, TCP_RST)):
            closing = match(**out.fields, tcp_flags=(flag, flag))
            yield priority.flow(closing, apply(shown, out.actions))
        reset = match(**back.fields, tcp_flags=(TCP_RST, TCP_RST))
        yield InDirectFrom.CONNECTION_RESET.flow(reset, instructions(apply(back.actions, shown), onward))


def rewrites_of(lens: Lens, connection: DirectConnection) -> Rewrites | None:
    """Return the paths of a connection; None unless its endpoints and their hosts are as it began."""
    ends, version = connection.ends, connection.ends.version
    here, link = here_of(lens), lens.direct_link(connection.host)
    own, far = _end(lens, ends.own, version), _end(lens, ends.far, version)
    if here is None or link is None or own is None or far is None:
        return None
    ours, theirs, leave = here.link.range(version), link.range(version), here.leave(link, version)
    if ours is None or theirs is None or leave is None:
        return None
    if own.endpoint.ofport is None or far.endpoint.host != connection.host:
        return None
    inside = (own.address, ends.own_port), (far.address, ends.far_port)
    outside = (ours.own, connection.number), (theirs.public, connection.far_port)
    sent = {
        "in_port": own.endpoint.ofport,
        **NETWORK.is_(far.network.vni),
        **_between(ends.protocol, *inside),
    }
    restored = (
        _written(ends.protocol, *reversed(inside)),
        set_field("eth_src", mac_number(far.endpoint.mac)),
        set_field("eth_dst", mac_number(own.endpoint.mac)),
        NETWORK.set(own.network.vni) + SENDER.set(far.network.vni) + FROM_TUNNEL.set(1),
    )
    return Rewrites(
        Rewrite(sent, _written(ends.protocol, *outside) + leave),
        Rewrite(_between(ends.protocol, *reversed(outside)), b"".join(restored)),
        far.network.vni,
    )


def _end(lens: Lens, id: str, version: int) -> _End | None:
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return None
    network, address = lens.network(endpoint.network), direct_address(endpoint, version)
    return (
        None
        if network is None or not network.is_direct or address is None
        else _End(endpoint, network, address)
    )


def _between(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> dict[str, Value]:
    """Return the keywords of `match` for packets between two addresses with their ports."""
    ports = {"ip_proto": _PROTOCOLS[protocol], f"{protocol}_src": source[1], f"{protocol}_dst": target[1]}
    return {**prefix_match(source[0], "src"), **prefix_match(target[0], "dst"), **ports}


def _written(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """Return the actions that write them."""
    ends = (("src", source), ("dst", target))
    return b"".join(
        set_address(end, address) + set_field(f"{protocol}_{end}", port) for end, (address, port) in ends
    )
