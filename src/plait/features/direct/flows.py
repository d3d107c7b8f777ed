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
Rule 3: where one of two hosts has a single address, DIRECT and DIRECT_FROM go by `connection_flows.py`.

Routed packets arrive with the MAC of the first router on the receiver's network, whichever router they
passed. The fast path leaves direct packets to the switch, because it learns only from packets of which one
end is unchanged. In the store the network is one of VXLAN with a flag, which older agents ignore.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import NamedTuple

from plait.flows.actions import LARGEST_MTU_BYTES, answer_with, check_mtu, set_address, tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ETH_TYPES, FRAGMENT, REPLY, SOLICITATION, request_for, to_vtep
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, OVERSIZE, RECEIVER_NUMBER, SENDER, SENDER_NUMBER
from plait.model.entities import Network
from plait.model.segments import DirectLink, DirectRange
from plait.model.view.direct import direct_address
from plait.model.view.lens import Lens
from plait.model.view.records import DirectHere, ResolvedEndpoint
from plait.wire.internet import (
    ND_NEIGHBOUR_ADVERTISEMENT,
)
from plait.wire.openflow.actions import (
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


class Here(NamedTuple):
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


def here_of(lens: Lens) -> Here | None:
    """Return this host's part; None if it takes none."""
    direct = lens.direct_here()
    if direct is None or lens.direct_link(lens.here_is()) != direct.link:
        return None
    uplink = lens.uplink_to(direct.link.physical)
    return None if uplink is None else Here(direct, uplink)


def switch(lens: Lens, id: str) -> Iterator[Flow]:
    """This host on its link, and the packets that stay in tunnels."""
    here = here_of(lens)
    if here is None:
        return
    to_ranges = match(**here.from_uplink, eth_dst=mac_number(here.link.mac))
    yield flow(Table.CLASSIFY, 120, to_ranges, goto(Table.DIRECT_FROM))
    yield flow(Table.DIRECT, 300, match(**OVERSIZE.is_(1)), goto(Table.ENCAPSULATE))
    for each in here.link.ranges:
        eth_type = ETH_TYPES[each.version]
        yield _answer(here, each.own)
        if each.gateway:
            yield _from_gateway(each.gateway)
        # Fragments may have to wait for their datagram, in TRANSPORT.
        yield flow(Table.DIRECT_SENDER, 200, match(eth_type=eth_type, **FRAGMENT), _TO_TUNNEL)
        for ttl in _ON_LINK_TTLS:
            yield flow(Table.DIRECT_SENDER, 200, match(eth_type=eth_type, nw_ttl=ttl), _TO_TUNNEL)


def host(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to another host, for each family of which both have a range."""
    here = here_of(lens)
    if here is None or id == lens.here_is():
        return
    living, far = lens.host(id), lens.direct_link(id)
    if living is None or far is None:
        return
    for own, theirs in shared_ranges(here.link, far):
        if not own.numbers_connections(theirs) and (leave := here.leave(far, own.version)) is not None:
            to_host = match(eth_type=ETH_TYPES[own.version], **to_vtep(living.vtep))
            ends = _numbered("src", own, SENDER_NUMBER.field), _numbered("dst", theirs, RECEIVER_NUMBER.field)
            yield flow(Table.DIRECT, 100, to_host, apply(*ends, leave))


def network(lens: Lens, id: str) -> Iterator[Flow]:
    """The networks whose endpoints may send to those of this one, on this host."""
    network = lens.network(id)
    if network is None or not network.is_direct or here_of(lens) is None or not lens.takes_part(id):
        return
    for each in map(lens.network, lens.joined(id)):
        if each is None or not each.is_direct:
            continue
        pair = match(**SENDER.is_(each.vni), **NETWORK.is_(network.vni))
        if each.id == id:
            yield flow(Table.DIRECT_JOINED, 100, pair, goto(Table.L2))
        elif interfaces := lens.interfaces_on(id):
            routed = apply(set_field("eth_src", mac_number(interfaces[0].mac)))
            yield flow(Table.DIRECT_JOINED, 100, pair, instructions(routed, goto(Table.L2)))


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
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


def _own_endpoint(here: Here, network: Network, endpoint: ResolvedEndpoint, ofport: int) -> Iterator[Flow]:
    for own in here.link.ranges:
        if (address := direct_address(endpoint, own.version)) is None:
            continue
        sent = match(in_port=ofport, **prefix_match(address, "src"))
        noted = apply(SENDER_NUMBER.set(endpoint.direct_number))
        yield flow(Table.DIRECT_SENDER, 100, sent, instructions(noted, goto(Table.DIRECT)))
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
        yield flow(Table.DIRECT_TO, 100, to_it, instructions(restored, goto(Table.DIRECT_JOINED)))


def _far_endpoint(lens: Lens, here: Here, network: Network, endpoint: ResolvedEndpoint) -> Iterator[Flow]:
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
        yield flow(Table.L2, 105, to_it, instructions(noted, goto(Table.DIRECT_SENDER)))
        if own.numbers_connections(theirs):
            continue
        from_it = match(**prefix_match(theirs.address(endpoint.direct_number), "src"))
        restored = apply(set_address("src", address), set_field("eth_src", mac), SENDER.set(network.vni))
        yield flow(Table.DIRECT_FROM, 100, from_it, instructions(restored, goto(Table.DIRECT_TO)))


def _numbered(end: str, within: DirectRange, register: str) -> bytes:
    """Return the actions that write the address of a range whose number is in a register."""
    field = f"ipv{within.version}_{end}"
    return set_address(end, within.address(0)) + move(register, field, within.number_bits)


def _answer(here: Here, address: str) -> Flow:
    """The link's router asks for each address; other hosts know the MAC from this host's record."""
    answer = answer_with(mac_number(here.link.mac))
    return flow(Table.CLASSIFY, 130, match(**here.from_uplink, **request_for(address)), answer)


def _from_gateway(gateway: str) -> Flow:
    """The gateway's answer to the agent's question for its MAC."""
    parsed = ip_address(gateway)
    answer = (
        match(**REPLY, arp_spa=int(parsed))
        if parsed.version == 4
        else match(**SOLICITATION | {"icmpv6_type": ND_NEIGHBOUR_ADVERTISEMENT}, nd_target=int(parsed))
    )
    punted = apply(NETWORK.set(UNDERLAY), punt(Punt.DIRECT_GATEWAY, WHOLE_PACKET))
    return flow(Table.DIRECT_FROM, 200, answer, punted)
