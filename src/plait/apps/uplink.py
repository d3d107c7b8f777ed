"""External neighbours: the flows to them, and their ARP and ND announcements.

RESOLVE   by an uplink: answers, announcements --> the agent
UPLINK    the next hop's MAC is known --> out; unknown --> the agent asks (a miss, see switch.py)

Source: RFC 826; RFC 4861, section 7.2.

An address on a physical network that this host must not answer for (`agent/punts/address_conflicts.py`).

    RESOLVE   a request for it from the wire --> drop
    and while another machine has it:
              an endpoint's request for it --> out, to that machine
              a request from it --> drop, because receivers would learn our MAC

Source: RFC 5227, section 2.4; RFC 4862, section 5.4.5.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address

from plait.apps.physical import to_all
from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.flow import Flow, flow
from plait.flows.matches import ADVERTISEMENT, ARP, REPLY, REQUEST, SOLICITATION, next_hop_is, request_for
from plait.flows.pipeline import WITHHELD_PRIORITY, Table
from plait.flows.punt import Punt, punt
from plait.flows.registers import NETWORK, NEXT_HOP
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import WHOLE_PACKET, apply, output, set_field
from plait.wire.openflow.oxm import decode_match, match

_TO_AGENT = to_agent(Punt.NEIGHBOUR)
_SENT_PRIORITY = 58
"""In RESOLVE: above the egress of endpoints' requests (`physical.py`), below all answers."""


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


def withheld(lens: Lens, id: str) -> Iterator[Flow]:
    """One withheld address. Its flows precede those that answer for it."""
    withheld = lens.withheld(id)
    network = None if withheld is None else lens.network(withheld.network)
    if withheld is None or network is None or (uplink := lens.uplink(network)) is None:
        return
    of_network = NETWORK.is_(network.vni)
    asked = request_for(withheld.address)
    is_v6 = ":" in withheld.address
    sent = SOLICITATION | {"ipv6_src": asked["nd_target"]} if is_v6 else ARP | {"arp_spa": asked["arp_tpa"]}
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY, match(**of_network, **asked, in_port=uplink), b"")
    if withheld.holder is None:
        return
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 1, match(**of_network, **(asked | sent)), b"")
    yield flow(Table.RESOLVE, WITHHELD_PRIORITY - 2, match(**of_network, **asked), apply(output(uplink)))
    yield flow(Table.RESOLVE, _SENT_PRIORITY, match(**of_network, **sent), b"")
