"""Parts of matches that several apps need, as keywords of `match`."""

from typing import Literal

from plait.flows.address_numbers import ipv4_number, ipv6_number
from plait.flows.connection import State
from plait.flows.registers import NEXT_HOP, NEXT_HOP_V6
from plait.model.policy import Protocol
from plait.model.services import ANY_PORT
from plait.wire import internet
from plait.wire.openflow.oxm import Value

Fields = dict[str, Value]

ETH_TYPES = {4: internet.ETH_IPV4, 6: internet.ETH_IPV6}
"""By IP version."""
IP_TYPES = tuple(ETH_TYPES.values())

UNICAST: Fields = {"eth_dst": (0, 1 << 40)}
MULTICAST: Fields = {"eth_dst": (1 << 40, 1 << 40)}
"""Broadcast is included."""

UNFRAGMENTED: Fields = {"ip_frag": 0}
FRAGMENT: Fields = {"ip_frag": (1, 1)}
LATER_FRAGMENT: Fields = {"ip_frag": (2, 2)}

SYN: Fields = {"tcp_flags": (internet.TCP_SYN, internet.TCP_SYN | internet.TCP_RST | internet.TCP_ACK)}

ICMPV4: Fields = {"eth_type": internet.ETH_IPV4, "ip_proto": internet.PROTO_ICMP}
ICMPV6: Fields = {"eth_type": internet.ETH_IPV6, "ip_proto": internet.PROTO_ICMPV6}
ICMP = {4: ICMPV4, 6: ICMPV6}
ECHO_REQUESTS = {
    4: ICMPV4 | {"icmpv4_type": internet.ECHO_REQUEST},
    6: ICMPV6 | {"icmpv6_type": internet.ECHO_REQUEST_V6},
}
ICMP_ERRORS = {
    4: [ICMPV4 | {"icmpv4_type": each} for each in (3, 11, 12)],
    6: [ICMPV6 | {"icmpv6_type": each} for each in (1, 2, 3, 4)],
}
"""Unreachable, time exceeded, parameter problem; the same and too big (RFC 792; RFC 4443, section 2.1)."""

ARP: Fields = {"eth_type": internet.ETH_ARP}
REQUEST = ARP | {"arp_op": internet.ARP_REQUEST}
REPLY = ARP | {"arp_op": internet.ARP_REPLY}
ANY_SOLICITATION = ICMPV6 | {"icmpv6_type": internet.ND_NEIGHBOUR_SOLICITATION}
SOLICITATION = ANY_SOLICITATION | {"icmpv6_code": 0, "nw_ttl": 255}
"""RFC 4861, 7.1.1: a solicitation with another hop limit came from off the link and MUST be ignored."""
ADVERTISEMENT = ICMPV6 | {"icmpv6_type": internet.ND_NEIGHBOUR_ADVERTISEMENT}
ROUTER_SOLICITATION = ICMPV6 | {"icmpv6_type": internet.ND_ROUTER_SOLICITATION}
ROUTER_ADVERTISEMENT = ICMPV6 | {"icmpv6_type": internet.ND_ROUTER_ADVERTISEMENT}

IGMP: Fields = {"eth_type": internet.ETH_IPV4, "ip_proto": internet.PROTO_IGMP}
_MLD_REPORTS = internet.MLD_REPORT, internet.MLD_DONE, internet.MLD_V2_REPORT
MEMBERSHIP_REPORTS = IGMP, *(ICMPV6 | {"icmpv6_type": each} for each in _MLD_REPORTS)
"""Source: RFC 2710 and RFC 3810 for MLD."""

_UDPV4: Fields = {"eth_type": internet.ETH_IPV4, "ip_proto": internet.PROTO_UDP}
TO_DHCP_SERVER = _UDPV4 | {"udp_src": 68, "udp_dst": 67}
FROM_DHCP_SERVER = _UDPV4 | {"udp_src": 67, "udp_dst": 68}


def in_state(state: State) -> Fields:
    """Match the packets in which a connection tracker has set these bits."""
    return {"ct_state": (State.TRACKED | state, State.TRACKED | state)}


NEW, INVALID = in_state(State.NEW), in_state(State.INVALID)
RELATED, CT_REPLY = in_state(State.RELATED), in_state(State.REPLY)


def version_of(address: str) -> int:
    """Return the IP version of an address or prefix."""
    return 6 if ":" in address else 4


def at_port(protocol: Protocol, end: Literal["src", "dst"], number: int) -> Fields:
    """Match the packets from or to a port of TCP, UDP or SCTP."""
    return {"ip_proto": protocol.number, f"{protocol}_{end}": number}


def at_balanced_port(protocol: Protocol, end: Literal["src", "dst"], number: int) -> Fields:
    """As `at_port`, but `ANY_PORT` matches all ports."""
    return {"ip_proto": protocol.number} if number == ANY_PORT else at_port(protocol, end, number)


def request_for(address: str) -> Fields:
    """Match the ARP requests or neighbour solicitations for an address."""
    if ":" in address:
        return SOLICITATION | {"nd_target": ipv6_number(address)}
    return REQUEST | {"arp_tpa": ipv4_number(address)}


def next_hop_is(address: str) -> Fields:
    """Match the packets that are routed to this next hop."""
    hop = NEXT_HOP_V6.is_(ipv6_number(address)) if ":" in address else NEXT_HOP.is_(ipv4_number(address))
    return {"eth_type": ETH_TYPES[version_of(address)], **hop}


def to_vtep(vtep: str) -> Fields:
    """Match the packets that are sent to this underlay address."""
    return {"tun_ipv6_dst": ipv6_number(vtep)} if ":" in vtep else {"tun_dst": ipv4_number(vtep)}


def from_vtep(vtep: str) -> Fields:
    """Match the packets that came from this underlay address."""
    return {"tun_ipv6_src": ipv6_number(vtep)} if ":" in vtep else {"tun_src": ipv4_number(vtep)}
