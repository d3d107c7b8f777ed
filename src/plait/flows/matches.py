"""Match fields that several apps need, as keyword arguments of `match`."""

from typing import Literal

from plait.flows.address_numbers import ipv4_number, ipv6_number
from plait.flows.connection import State
from plait.flows.registers import NEXT_HOP, NEXT_HOP_V6
from plait.model.routing.host_uplink import version_of as version_of
from plait.model.security.policy import Protocol
from plait.model.services import ANY_PORT
from plait.wire import internet
from plait.wire.openflow.oxm import Value

Fields = dict[str, Value]

ETH_TYPES = {4: internet.ETH_IPV4, 6: internet.ETH_IPV6}
"""The EtherType of each IP version."""
IP_TYPES = tuple(ETH_TYPES.values())

UNICAST: Fields = {"eth_dst": (0, 1 << 40)}
MULTICAST: Fields = {"eth_dst": (1 << 40, 1 << 40)}
"""The match for frames to a multicast or broadcast MAC."""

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
    4: [ICMPV4 | {"icmpv4_type": icmp_type} for icmp_type in (3, 11, 12)],
    6: [ICMPV6 | {"icmpv6_type": icmp_type} for icmp_type in (1, 2, 3, 4)],
}
"""By IP version, the matches for ICMP errors: destination unreachable, time exceeded, parameter problem, and
in IPv6 also packet too big (RFC 792; RFC 4443, section 2.1)."""

ARP: Fields = {"eth_type": internet.ETH_ARP}
ARP_REQUEST = ARP | {"arp_op": internet.ARP_REQUEST}
ARP_REPLY = ARP | {"arp_op": internet.ARP_REPLY}
ANY_SOLICITATION = ICMPV6 | {"icmpv6_type": internet.ND_NEIGHBOUR_SOLICITATION}
SOLICITATION = ANY_SOLICITATION | {"icmpv6_code": 0, "nw_ttl": 255}
"""The match for valid neighbour solicitations. A solicitation with a hop limit other than 255 came from off
the link and MUST be ignored (RFC 4861, 7.1.1)."""
ADVERTISEMENT = ICMPV6 | {"icmpv6_type": internet.ND_NEIGHBOUR_ADVERTISEMENT}
ROUTER_SOLICITATION = ICMPV6 | {"icmpv6_type": internet.ND_ROUTER_SOLICITATION}
ROUTER_ADVERTISEMENT = ICMPV6 | {"icmpv6_type": internet.ND_ROUTER_ADVERTISEMENT}

IGMP: Fields = {"eth_type": internet.ETH_IPV4, "ip_proto": internet.PROTO_IGMP}
_MLD_REPORTS = internet.MLD_REPORT, internet.MLD_DONE, internet.MLD_V2_REPORT
MEMBERSHIP_REPORTS = IGMP, *(ICMPV6 | {"icmpv6_type": icmp_type} for icmp_type in _MLD_REPORTS)
"""The matches for all IGMP, and for MLD's report and done messages (RFC 2710, RFC 3810)."""

_UDPV4: Fields = {"eth_type": internet.ETH_IPV4, "ip_proto": internet.PROTO_UDP}
TO_DHCP_SERVER = _UDPV4 | {"udp_src": 68, "udp_dst": 67}
FROM_DHCP_SERVER = _UDPV4 | {"udp_src": 67, "udp_dst": 68}


def in_state(state: State) -> Fields:
    """Return the match for tracked packets that have all these bits of `ct_state` set."""
    return {"ct_state": (State.TRACKED | state, State.TRACKED | state)}


NEW, INVALID = in_state(State.NEW), in_state(State.INVALID)
RELATED, CT_REPLY = in_state(State.RELATED), in_state(State.REPLY)


def l4_port_match(protocol: Protocol, end: Literal["src", "dst"], number: int) -> Fields:
    """Return the match for packets with this TCP, UDP or SCTP source or destination port."""
    return {"ip_proto": protocol.number, f"{protocol}_{end}": number}


def balanced_port_match(protocol: Protocol, end: Literal["src", "dst"], number: int) -> Fields:
    """Return the match for a load balancer's L4 port as source or destination; `ANY_PORT` matches all ports
    of the protocol."""
    return {"ip_proto": protocol.number} if number == ANY_PORT else l4_port_match(protocol, end, number)


def request_for(address: str) -> Fields:
    """Return the match for ARP requests or neighbour solicitations for an IP address."""
    if ":" in address:
        return SOLICITATION | {"nd_target": ipv6_number(address)}
    return ARP_REQUEST | {"arp_tpa": ipv4_number(address)}


def next_hop_is(address: str) -> Fields:
    """Return the match for packets that are routed to this next hop."""
    hop = NEXT_HOP_V6.is_(ipv6_number(address)) if ":" in address else NEXT_HOP.is_(ipv4_number(address))
    return {"eth_type": ETH_TYPES[version_of(address)], **hop}


def to_vtep(vtep: str) -> Fields:
    """Return the match for packets whose tunnel destination is this VTEP's address."""
    return {"tun_ipv6_dst": ipv6_number(vtep)} if ":" in vtep else {"tun_dst": ipv4_number(vtep)}


def from_vtep(vtep: str) -> Fields:
    """Return the match for packets whose tunnel source is this VTEP's address."""
    return {"tun_ipv6_src": ipv6_number(vtep)} if ":" in vtep else {"tun_src": ipv4_number(vtep)}
