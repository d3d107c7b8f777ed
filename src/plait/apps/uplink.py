"""External neighbours: the flows to them, and their ARP and ND announcements.

RESOLVE   by an uplink: answers, announcements --> the agent
UPLINK    the next hop's MAC is known --> out; unknown --> the agent asks (a miss, see switch.py)

Source: RFC 826; RFC 4861, section 7.2.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address

from plait.apps.physical import to_all
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.flow import Flow, flow
from plait.flows.matches import ADVERTISEMENT, REPLY, REQUEST, next_hop_is
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, punt
from plait.flows.registers import NETWORK, NEXT_HOP
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import WHOLE_PACKET, apply, output, set_field
from plait.wire.openflow.oxm import decode_match, match

_TO_AGENT = to_agent(Punt.NEIGHBOUR)


def network(lens: Lens, id: str) -> Iterator[Flow]:
    """An external network that this host has an uplink to: neighbours' announcements go to the agent."""
    network = lens.network(id)
    if network is None or (uplink := lens.uplink(network)) is None:
        return
    from_outside = {**NETWORK.is_(network.vni), "in_port": uplink}
    yield flow(Table.RESOLVE, 200, match(**from_outside, **REPLY), _TO_AGENT)
    # RFC 4861, 7.1.2: one with another hop limit came from off the link and MUST be ignored.
    yield flow(Table.RESOLVE, 200, match(**from_outside, **ADVERTISEMENT, nw_ttl=255), _TO_AGENT)


def neighbour(lens: Lens, id: str) -> Iterator[Flow]:
    """A neighbour whose MAC is known: packets go there, and it may announce another one."""
    known = lens.neighbour(id)
    network = lens.network(known.network) if known is not None else None
    if known is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    if ":" not in known.address:
        number = ipv4_number(known.address)
        asks_for_itself = {**REQUEST, "arp_spa": number, "arp_tpa": number}
        from_outside = {**NETWORK.is_(network.vni), "in_port": uplink}
        announced = apply(punt(Punt.NEIGHBOUR, WHOLE_PACKET), to_all(lens, network))
        yield flow(Table.RESOLVE, 200, match(**from_outside, **asks_for_itself), announced)
    out = apply(set_field("eth_dst", mac_number(known.mac)), output(uplink))
    yield flow(Table.UPLINK, 100, match(**NETWORK.is_(network.vni), **next_hop_is(known.address)), out)


def neighbour_of(match: bytes) -> tuple[int, str] | None:
    """VNI and address of the neighbour that a flow of UPLINK sends to; None if there is none."""
    found = decode_match(match)
    vni, hop = found.get(NETWORK.field), found.get(NEXT_HOP.field)
    parts = [found.get(part, 0) for part in ("reg12", "reg13", "reg14", "reg15")]
    numbers = [part for part in parts if isinstance(part, int)]
    if not isinstance(vni, int) or len(numbers) != len(parts):
        return None
    if isinstance(hop, int):
        return vni, str(IPv4Address(hop))
    if not any(numbers):
        return None
    return vni, str(IPv6Address(b"".join(part.to_bytes(4, "big") for part in numbers)))
