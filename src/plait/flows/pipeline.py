"""THE tables, in the order in which a packet meets them. Nothing else in Plait knows a table's number.

    CLASSIFY --from a port--> PORT_SECURITY --> RESOLVE --ARP, ND--> ANSWER --ND--> ANSWER_ND --> back out
        |                                          |
        |                                          +--pings of the gateway--> LOCAL --> back out
        |                                          +--DHCP, RS, reports of groups--> the agent
        |                                          +--ARP, ND without an answer--> the agent
        +--from a host that is watched--> PEERS    |
        +--from the host's services--> HOST        +--names, HTTP, answers to health checks------> DELIVER
        |                                |         |
        |                                v         |
        |                             DELIVER      |
        |                                          v
        |             SERVICE --to a service's address--> conntrack --> BACKEND --> SLOT (--> OTHER_BACKEND)
        |                |                                               |           |
        |             EGRESS <----------------------------------------HAIRPIN <------+
        |                |
        |                +--has a policy--> conntrack --> EGRESS_RULES --> EGRESS_ADMIT
        |                |                                                        |
        |                +------------------------- GATEWAY <---------------------+
        |                                              |
        |             NEIGHBOUR <-- NEXT_HOP <-- ROUTE <--to a router's MAC
        |                 v                       |    |
        |                 |                       +----|--its own address--> LOCAL
        |                 |                       |    |
        |                 |                       +----+--out--> EXIT --> conntrack --> EXIT_NEW
        |                 |                                                                |
        |                 |          out of the host's uplink <-- UPLINK <-- OUTSIDE <-- LEAVE
        |                 |                                                     |
        +--from an uplink-|--> PORT_SECURITY --> ENTER <--to an address here----+
        |                 |                        |
        |                 |                    ENTER_FIT --whose?--> conntrack --> ENTER_BACKEND
        |                 |                        |                                     |
        +--from a tunnel-> L2                      +--> conntrack <----------------------+
                           |                                |
                           |                                +--> INGRESS_RULES, or RESTORE
                           |
                           +--here, has a policy--> conntrack --> INGRESS_RULES --> INGRESS_ADMIT
                           |                                                             v
                           +--here, has none----------------------------------------> RESTORE
                           |                                                             |
                           |                     DELIVER <--a service's backend's replies+
                           +--on another host--> TRANSPORT --> ENCAPSULATE

Where a port's rules judge each packet by itself, no connection tracker comes before them: EGRESS continues in
EGRESS_RULES, and UNTRACKED in INGRESS_RULES.

SERVICE puts a backend's address in place of a service's, RESTORE the service's in place of the backend's:
both on the client's host, in the zone that the client's port has for translated connections. A client that is
its own backend gets its packets back from HAIRPIN, and what it answers from BACKEND. EXIT and ENTER
do the same with addresses of external networks, on the host of the endpoint. A backend's TCP passes HANDSHAKE
between RESTORE and DELIVER, and its resets REFUSAL (`apps/service_connections.py`).
The agent gets packets that a router can't forward (ROUTE, NEIGHBOUR, LOCAL) or that are too large for their
next link (EXIT, NEIGHBOUR, ENTER_FIT, ENCAPSULATE), and informs the sender. A route with one next hop goes
to NEIGHBOUR at once.
Tunnels from a confined host pass SCREEN after CLASSIFY (`apps/screen.py`).
Packets of racks and other clusters pass the tables named BORDER (`features/border/flows.py`).
RESOLVE sends ARP and ND on to L2 where ports have unknown addresses (`apps/flooding.py`).
L2 sends packets of a service chain to CHAIN, and on to a function's port. They return as new packets, which
PORT_SECURITY sends to CHAIN again, or to CHAIN_END and L2.
In networks with the transport `direct`, DIRECT_SENDER and DIRECT come before TRANSPORT, and DIRECT_FROM to
DIRECT_JOINED come between CLASSIFY and L2 (`features/direct/flows.py`).
A packet goes down only, so no loop is possible. Fragments alone come back, once each: to the table where
they waited for their datagram, and to CLASSIFY or ENTER once their port is known. Packets between a
published port and a backend by address go from a tracker back to LEAVE, with a lower TTL. The reply to a
ping that came back in goes from LOCAL to OUTSIDE. Gaps between the numbers are reserved for future tables.
A new connection directly to a backend may meet HAIRPIN three times (`apps/direct_connections.py`).
A guest's DNS query that the resolver returns goes from HOST to CLASSIFY, once (`apps/guest_dns.py`).
The tables from OBSERVE to MIRROR see only copies, and are empty unless the host is observed
(`apps/observing.py`) or takes part in a mirror (`features/mirrors/flows.py`).
Where endpoints are asked for, a packet may wait in ASK, and then meets its table once more
(`features/on_demand/flows.py`). Packets for the agent pass SHARE, which is empty unless a port floods
(`features/port_limits/flows.py`).
A service with affinity consults AFFINITY, whose flows the switch adds in REMEMBER (`apps/affinity.py`).
Where plugins have rules for a port, its packets pass PLUGIN_EGRESS before SERVICE, and DELIVER gets them back
once from PLUGIN_INGRESS (`features/plugins/flows.py`).
"""

from collections.abc import Mapping
from enum import IntEnum, unique
from typing import Final

import msgspec


@unique
class Table(IntEnum):
    """Table numbers; the order is the pipeline's."""

    CLASSIFY = 0
    SCREEN = 1
    PEERS = 2
    HOST = 3
    BORDER = 4
    PORT_SECURITY = 5
    CHAIN_END = 6
    DIRECT_FROM = 7
    DIRECT_TO = 8
    DIRECT_JOINED = 9
    RESOLVE = 10
    ANSWER = 11
    ANSWER_ND = 12
    PLUGIN_EGRESS = 13
    BORDER_TO = 14
    SERVICE = 15
    BACKEND = 16
    SLOT = 17
    OTHER_BACKEND = 18
    HAIRPIN = 19
    EGRESS = 20
    EGRESS_RULES = 21
    EGRESS_ADMIT = 22
    BORDER_BACKEND = 23
    BORDER_SLOT = 24
    GATEWAY = 25
    ROUTE = 26
    NEXT_HOP = 27
    BORDER_FLOOD = 28
    EXIT = 30
    EXIT_NEW = 31
    LEAVE = 32
    OUTSIDE = 33
    UPLINK = 34
    ENTER = 35
    ENTER_FIT = 36
    ENTER_BACKEND = 37
    ENTER_SLOT = 38
    ENTER_OTHER_SLOT = 39
    NEIGHBOUR = 40
    LOCAL = 41
    LARGE_ECHO = 42
    L2 = 45
    COPIES = 46
    CHAIN = 48
    UNTRACKED = 49
    INGRESS_RULES = 50
    INGRESS_ADMIT = 51
    RESTORE = 52
    DIRECT_SENDER = 53
    DIRECT = 54
    TRANSPORT = 55
    ENCAPSULATE = 56
    HANDSHAKE = 57
    REFUSAL = 58
    DELIVER = 60
    PLUGIN_INGRESS = 61
    OBSERVE = 70
    OBSERVED_SENDER = 71
    OBSERVED_DOMAIN = 72
    OBSERVED_PROJECT = 73
    OBSERVED_SOURCE = 74
    OBSERVED_DESTINATION = 75
    OBSERVED_ENDPOINT = 76
    OBSERVED_TRAFFIC = 77
    SAMPLE = 78
    MIRROR = 90
    ASK = 100
    SHARE = 110
    AFFINITY = 120
    REMEMBER = 121


USUALLY_EMPTY: Final = (
    *(Table.SCREEN, Table.BORDER, Table.BORDER_TO),
    *(Table.BORDER_BACKEND, Table.BORDER_SLOT, Table.BORDER_FLOOD),
)
"""The tables that most hosts don't use, and that therefore have no flow for a miss."""

UNFOLLOWED: Final = (Table.MIRROR,)
"""The tables of copies that neither traces nor observations follow."""

ASIDE: Final = (Table.SHARE, Table.AFFINITY, Table.REMEMBER)
"""The tables that a packet visits on its path. Traces skip them, because they depend on earlier packets."""

DECIDING: Final = frozenset(
    (
        *(Table.SERVICE, Table.BACKEND, Table.GATEWAY, Table.ROUTE, Table.NEXT_HOP),
        *(Table.EGRESS, Table.EGRESS_RULES, Table.INGRESS_RULES, Table.CHAIN),
        *(Table.PLUGIN_EGRESS, Table.PLUGIN_INGRESS),
    )
)
"""Tables where a new flow may take over packets that others have let pass."""

FIRST: Final = 65000
"""The priority of flows that drop fragments which waited for others in vain; nothing else has it."""

CROWDED_PRIORITY: Final = 63000
"""The priority of flows that drop the new connections of a port that holds too many; nothing else has it."""

GUARD_PRIORITY: Final = 62000
"""In EXIT_NEW: the priority of flows that drop connections which the host uplink forbids."""

CONFINED_PRIORITY: Final = 61000
"""In EXIT and L2: the priority of flows that drop a device's packets to the outside and to hosts."""

COUNTED_PRIORITY: Final = 1
"""The priority of flows that drop what a miss would drop, and count it by port."""

SPOOFED_PRIORITY: Final = 149
"""In ENTER: the priority of flows that drop packets from outside whose source is behind their router."""

WITHHELD_PRIORITY: Final = 127
"""In RESOLVE: the priority of flows that drop requests for an address which another machine may have."""


class ChainRefusal(IntEnum):
    """The values of the register STEP that CHAIN drops."""

    NOT_JOINED = 1
    NOT_CHAINED = 2


REFUSALS: Final[Mapping[int, Mapping[object, str]]] = {
    Table.CHAIN: {
        ChainRefusal.NOT_JOINED: "no router joins the receiver's network with those of its chain's functions",
        ChainRefusal.NOT_CHAINED: "the port belongs to a function, and takes only the packets of its chain",
    }
}
"""The tables that drop packets by their value of STEP, with the reason that each value stands for."""


class Declaration(msgspec.Struct, frozen=True):
    """A table's purpose, the fields it may match, its next tables, and what happens on a miss."""

    table: Table
    purpose: str
    matches: frozenset[str]
    leads_to: tuple[Table, ...]
    miss: str


def _declare(table: Table, purpose: str, matches: str, leads_to: tuple[Table, ...], miss: str) -> Declaration:
    return Declaration(table, purpose, frozenset(matches.split()), leads_to, miss)


_IP_FIELDS = "eth_type ip_proto"
_ADDRESSES = "ipv4_src ipv4_dst ipv6_src ipv6_dst"
_PORTS = "tcp_src tcp_dst udp_src udp_dst sctp_src sctp_dst icmpv4_type icmpv4_code icmpv6_type icmpv6_code"
_RULE_FIELDS = (
    f"ct_state ct_zone conj_id reg0 reg2 reg5 reg8 eth_src eth_dst ip_frag {_ADDRESSES} {_PORTS} {_IP_FIELDS}"
)
_OBSERVED_FIELDS = (
    f"in_port reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa nd_target {_ADDRESSES} {_PORTS} {_IP_FIELDS}"
)

PIPELINE: tuple[Declaration, ...] = (
    _declare(
        Table.CLASSIFY,
        "which network is it in, and did it come from an endpoint or from another host?",
        "in_port vlan_vid tun_id tun_src eth_src eth_dst arp_op arp_tpa icmpv6_type icmpv6_code nw_ttl"
        f" tun_ipv6_src nd_target ipv6_dst udp_src udp_dst {_IP_FIELDS}",
        (
            *(Table.PEERS, Table.HOST, Table.PORT_SECURITY, Table.ROUTE, Table.EXIT, Table.ENTER, Table.L2),
            *(Table.DIRECT_FROM, Table.ANSWER, Table.MIRROR, Table.SCREEN, Table.BORDER),
        ),
        "drop: an unknown port, or a network that has no part here",
    ),
    _declare(
        Table.SCREEN,
        "may the confined host that it came from send this?",
        f"tun_src tun_id vlan_vid eth_dst ip_frag tcp_flags {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.PEERS, Table.EXIT, Table.L2),
        "drop: the sender's host is confined, and has no right to send it",
    ),
    _declare(
        Table.PEERS,
        "which other host sends this BFD packet?",
        "tun_src tun_ipv6_src",
        (),
        "drop: a host that this one does not watch",
    ),
    _declare(
        Table.HOST,
        "from the host's own services (names, HTTP, health checks): to which endpoint?",
        "ct_state reg15 ip_frag in_port arp_op arp_tpa nd_target icmpv6_type tcp_flags"
        f" {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (
            *(Table.CLASSIFY, Table.HOST, Table.ANSWER, Table.LEAVE),
            *(Table.UNTRACKED, Table.INGRESS_RULES, Table.DELIVER),
        ),
        "drop: no endpoint of this host has the address",
    ),
    _declare(
        Table.BORDER,
        "may a machine beyond the cluster's border send this?",
        f"reg0 eth_src eth_dst arp_op arp_spa arp_tpa nd_target nw_ttl {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.ANSWER, Table.BORDER_TO, Table.L2),
        "drop: it has a source of this cluster, or is of a kind that does not cross the border",
    ),
    _declare(
        Table.PORT_SECURITY,
        "does the endpoint send as itself?",
        f"in_port eth_src eth_dst arp_op arp_sha arp_spa arp_tpa udp_src udp_dst"
        f" icmpv4_type icmpv6_type nd_target {_ADDRESSES} {_IP_FIELDS}",
        (Table.CHAIN_END, Table.RESOLVE, Table.ENTER, Table.L2, Table.CHAIN),
        "drop: not the port's own addresses",
    ),
    _declare(
        Table.CHAIN_END,
        "back from the last function of a chain: to which endpoint?",
        f"reg2 reg10 {_ADDRESSES} {_IP_FIELDS}",
        (Table.CHAIN_END, Table.L2, Table.ASK),
        "drop: no endpoint at the end of its chain has the address",
    ),
    _declare(
        Table.DIRECT_FROM,
        "without a tunnel: from which endpoint of another host?",
        f"arp_op arp_spa nd_target nw_ttl tcp_flags {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.DIRECT_TO, Table.DIRECT_JOINED),
        "drop: its source stands for no endpoint that this host knows",
    ),
    _declare(
        Table.DIRECT_TO,
        "without a tunnel: to which endpoint of this host?",
        f"{_ADDRESSES} {_IP_FIELDS}",
        (Table.DIRECT_JOINED,),
        "drop: its destination stands for no endpoint of this host",
    ),
    _declare(
        Table.DIRECT_JOINED,
        "are both in one network, or in networks that routers join?",
        "reg0 reg10",
        (Table.L2,),
        "drop: nothing joins the networks of sender and receiver",
    ),
    _declare(
        Table.RESOLVE,
        "which endpoint has this address? ARP, ND, IGMP, MLD, DHCP and pings of the gateway stop here",
        "reg0 reg2 reg5 in_port arp_op arp_spa arp_tpa arp_sha icmpv4_type icmpv6_type icmpv6_code nw_ttl"
        f" reg15 nd_target eth_src eth_dst ip_frag tcp_dst udp_src udp_dst {_ADDRESSES} {_IP_FIELDS}",
        (
            *(Table.RESOLVE, Table.ANSWER, Table.PLUGIN_EGRESS, Table.SERVICE),
            *(Table.DELIVER, Table.LOCAL, Table.L2, Table.ASK, Table.BORDER_FLOOD),
        ),
        "on to SERVICE; but ARP, ND and router discovery without an answer end here",
    ),
    _declare(
        Table.ANSWER,
        "turn a question about an address into its answer",
        f"ipv6_src icmpv6_type {_IP_FIELDS}",
        (Table.ANSWER_ND,),
        "drop",
    ),
    _declare(
        Table.ANSWER_ND,
        "fill in what only an advertisement has",
        f"reg9 ipv6_dst icmpv6_type {_IP_FIELDS}",
        (),
        "drop",
    ),
    _declare(
        Table.PLUGIN_EGRESS,
        "do the host's plugins let the endpoint send this?",
        f"in_port reg4 ip_frag {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.PLUGIN_EGRESS, Table.SERVICE),
        "drop: the plugin's flows are incomplete",
    ),
    _declare(
        Table.BORDER_TO,
        "from beyond the border: to which endpoint, service or subnet?",
        f"reg0 reg2 eth_dst arp_op icmpv6_type {_ADDRESSES} {_IP_FIELDS}",
        (Table.BORDER_BACKEND, Table.ROUTE, Table.LOCAL, Table.L2, Table.DELIVER),
        "drop: its receiver is not shared, or not on this host",
    ),
    _declare(
        Table.SERVICE,
        "is it for a service? Then by its connection",
        f"reg0 reg2 reg11 in_port ip_frag tcp_flags {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.SERVICE, Table.BACKEND, Table.HAIRPIN, Table.EGRESS, Table.ASK),
        "on to EGRESS: it is for no service",
    ),
    _declare(
        Table.BACKEND,
        "has its connection a backend? A new one gets a slot of the service's",
        f"ct_state ct_zone ct_nw_proto ip_frag reg3 reg10 reg11 {_PORTS} {_IP_FIELDS}",
        (Table.SLOT, Table.HAIRPIN, Table.LOCAL, Table.DELIVER),
        "drop: it belongs to no connection",
    ),
    # Two tables, because a hash writes its choice into a register: only the next table can match that.
    _declare(
        Table.SLOT,
        "which backend has the slot?",
        f"reg10 reg11 {_IP_FIELDS}",
        (Table.OTHER_BACKEND, Table.HAIRPIN),
        "drop: the service has no backend",
    ),
    _declare(
        Table.OTHER_BACKEND,
        "which other backend, in place of one that takes no new connections?",
        f"reg10 reg11 {_IP_FIELDS}",
        (Table.HAIRPIN,),
        "drop: the service has no backend",
    ),
    _declare(
        Table.HAIRPIN,
        "is the client its own backend? Then back to it",
        f"ct_state in_port reg10 {_ADDRESSES} {_IP_FIELDS}",
        (Table.HAIRPIN, Table.EGRESS, Table.DELIVER),
        "on to EGRESS: the backend is another endpoint",
    ),
    _declare(
        Table.EGRESS,
        "is the sender filtered? Then by its connection",
        f"reg5 {_IP_FIELDS}",
        (Table.EGRESS_RULES, Table.GATEWAY),
        "drop: the sender is filtered, and this belongs to no connection",
    ),
    _declare(
        Table.EGRESS_RULES,
        "may the sender send this, and may it answer this?",
        _RULE_FIELDS,
        (Table.EGRESS_RULES, Table.EGRESS_ADMIT, Table.GATEWAY, Table.ASK),
        "drop: no rule of the sender's security groups allows it",
    ),
    _declare(
        Table.EGRESS_ADMIT,
        "remember a new connection of the sender's",
        f"ct_state ip_frag {_IP_FIELDS}",
        (Table.GATEWAY,),
        "on to GATEWAY: the connection is known",
    ),
    _declare(
        Table.BORDER_BACKEND,
        "has a foreign client's connection a backend? A new one gets a slot",
        f"ct_state reg0 {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.BORDER_SLOT, Table.NEIGHBOUR),
        "drop: the service has no backend for this port on this host",
    ),
    _declare(
        Table.BORDER_SLOT,
        "to which of this host's backends?",
        "reg10 reg11 eth_type",
        (Table.NEIGHBOUR,),
        "drop: the service has no backend",
    ),
    _declare(
        Table.GATEWAY,
        "is it for a router?",
        f"ct_state reg0 eth_dst nw_ttl {_ADDRESSES} {_IP_FIELDS}",
        (Table.ROUTE, Table.ENTER, Table.NEIGHBOUR, Table.L2),
        "on to L2: it stays in its network",
    ),
    _declare(
        Table.ROUTE,
        "where to by the router's routes? A used-up TTL ends here",
        f"reg0 reg2 reg9 nw_ttl {_ADDRESSES} icmpv4_type icmpv6_type {_IP_FIELDS}",
        (Table.NEXT_HOP, Table.EXIT, Table.NEIGHBOUR, Table.LOCAL, Table.TRANSPORT),
        "the sender gets an ICMP error: no route",
    ),
    _declare(
        Table.NEXT_HOP,
        "which of the route's next hops?",
        f"reg9 reg11 {_ADDRESSES} {_IP_FIELDS}",
        (Table.NEIGHBOUR, Table.TRANSPORT),
        "drop: the next hop is unknown",
    ),
    _declare(
        Table.BORDER_FLOOD,
        "copy a request without an answer to the foreign VTEPs, within the port's limit",
        "in_port",
        (),
        "drop: its network has no foreign VTEP",
    ),
    _declare(
        Table.EXIT,
        "out of its networks, or back from another host: by its connection",
        f"reg0 reg2 reg9 metadata in_port tun_id eth_dst ip_frag tcp_flags"
        f" {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.EXIT_NEW, Table.LEAVE, Table.OUTSIDE, Table.ENTER, Table.ENTER_BACKEND, Table.TRANSPORT),
        "drop: this host has no egress to the external network",
    ),
    _declare(
        Table.EXIT_NEW,
        "replies to what entered by another host; the SNAT address of a new connection",
        "ct_state ct_zone ct_label ct_mark reg0 reg2 reg9 reg10 in_port ip_frag tcp_flags "
        f"{_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.LEAVE, Table.TRANSPORT),
        "drop: it belongs to no connection",
    ),
    _declare(
        Table.LEAVE,
        "with which source address? A packet leaves only with its sender's external address",
        f"ct_state ct_mark reg0 reg9 in_port tcp_flags icmpv4_type icmpv6_type {_ADDRESSES} {_IP_FIELDS}",
        (Table.OUTSIDE,),
        "drop: its address is none that it could have outside",
    ),
    _declare(
        Table.OUTSIDE,
        "where to on the external network? Back in, if the address is here",
        f"reg0 reg9 metadata eth_dst {_ADDRESSES} {_IP_FIELDS}",
        (Table.UPLINK, Table.ENTER),
        "drop: the external network has no route to the destination",
    ),
    _declare(
        Table.UPLINK,
        "out of the host's uplink, to the MAC of the next hop",
        f"reg0 reg2 reg10 reg12 reg13 reg14 reg15 {_IP_FIELDS}",
        (Table.ENTER,),
        "the agent resolves the next hop",
    ),
    _declare(
        Table.ENTER,
        "to which endpoint, by its external address?",
        f"reg0 reg2 reg11 ip_frag eth_src eth_dst {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.ENTER, Table.ENTER_FIT, Table.LOCAL, Table.L2),
        "drop: no endpoint here has the address",
    ),
    _declare(
        Table.ENTER_FIT,
        "does it fit, and has it hops left? Then it gets the address that its receiver has inside",
        f"ct_state ct_nw_proto reg0 reg2 reg11 nw_ttl eth_src eth_dst {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.ENTER_BACKEND, Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT),
        "drop: no endpoint here has the address",
    ),
    _declare(
        Table.ENTER_BACKEND,
        "to which endpoint, now that the connection is known?",
        "ct_state ct_nw_proto ct_mark ct_label reg0 reg2 reg9 reg10 reg11 ip_frag eth_dst tcp_flags"
        f" {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (
            *(Table.LEAVE, Table.ENTER, Table.LOCAL, Table.ENTER_SLOT, Table.NEIGHBOUR),
            *(Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT, Table.DELIVER),
        ),
        "drop: the connection belongs to no endpoint",
    ),
    _declare(
        Table.ENTER_SLOT,
        "to which backend of a published service, or to which next hop? To the one in the connection's slot",
        f"ct_mark ct_label reg0 reg9 reg10 reg11 eth_dst ip_frag {_ADDRESSES} {_IP_FIELDS}",
        (
            *(Table.LEAVE, Table.ENTER_OTHER_SLOT, Table.NEIGHBOUR),
            *(Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT),
        ),
        "drop: the service has no backend",
    ),
    _declare(
        Table.ENTER_OTHER_SLOT,
        "to which other one, in place of one that takes no new connections?",
        f"reg10 reg11 {_IP_FIELDS}",
        (Table.LEAVE, Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT),
        "drop: the service has no backend",
    ),
    _declare(
        Table.NEIGHBOUR,
        "which MAC has the next hop?",
        f"ct_state reg0 reg2 reg9 reg10 reg12 reg13 reg14 reg15 metadata {_IP_FIELDS}",
        (Table.NEIGHBOUR, Table.L2, Table.ASK),
        "the sender gets an ICMP error: no endpoint has the address",
    ),
    _declare(
        Table.LOCAL,
        "for the router itself: it answers pings, and has nothing else to offer",
        f"ct_state reg2 in_port ip_frag icmpv4_type icmpv6_type {_IP_FIELDS}",
        (Table.LOCAL, Table.LARGE_ECHO, Table.OUTSIDE),
        "the sender gets an ICMP error: the port is closed",
    ),
    _declare(
        Table.LARGE_ECHO,
        "does the answer to a ping fit into one packet?",
        f"reg2 {_IP_FIELDS}",
        (),
        "drop: it is no ping",
    ),
    _declare(
        Table.L2,
        "where does the destination MAC live?",
        f"ct_state conj_id reg0 reg2 reg5 reg9 in_port eth_src eth_dst {_ADDRESSES} ip_frag"
        f" arp_op nw_ttl {_PORTS} {_IP_FIELDS}",
        (
            *(Table.L2, Table.COPIES, Table.CHAIN, Table.DIRECT_SENDER, Table.TRANSPORT, Table.ASK),
            *(Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.DELIVER),
        ),
        "drop: unknown unicast, broadcast and multicast without subscribers",
    ),
    _declare(
        Table.COPIES,
        "to which of a multicast group's many subscribers? A part of them at a time",
        f"reg0 reg2 reg9 reg11 arp_op icmpv6_type icmpv6_code nw_ttl {_ADDRESSES} {_IP_FIELDS}",
        (Table.TRANSPORT, Table.UNTRACKED, Table.INGRESS_RULES, Table.DELIVER),
        "drop: this part of the group's subscribers is gone",
    ),
    _declare(
        Table.CHAIN,
        "to which member of its chain's next function?",
        "reg10 reg11",
        (Table.RESTORE, Table.TRANSPORT),
        "drop: a function of its chain has no living member",
    ),
    _declare(
        Table.UNTRACKED,
        "to a receiver whose rules judge each packet by itself: forget its connection",
        "ct_state",
        (Table.INGRESS_RULES,),
        "on to INGRESS_RULES",
    ),
    _declare(
        Table.INGRESS_RULES,
        "may the receiver receive this, and is this its answer?",
        _RULE_FIELDS,
        (Table.INGRESS_RULES, Table.INGRESS_ADMIT, Table.RESTORE, Table.ASK),
        "drop: no rule of the receiver's security groups allows it",
    ),
    _declare(
        Table.INGRESS_ADMIT,
        "remember a new connection of the receiver's",
        f"ct_state ip_frag {_IP_FIELDS}",
        (Table.RESTORE,),
        "on to RESTORE: the connection is known",
    ),
    _declare(
        Table.RESTORE,
        "is it from a backend? Then the receiver may have asked the service",
        f"ct_state reg1 reg2 ip_frag {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.HANDSHAKE, Table.DELIVER),
        "on to DELIVER",
    ),
    _declare(
        Table.DIRECT_SENDER,
        "to an endpoint with an underlay address: has the sender one, too?",
        f"in_port ip_frag nw_ttl {_ADDRESSES} {_IP_FIELDS}",
        (Table.DIRECT, Table.TRANSPORT),
        "on to TRANSPORT: it takes the tunnel",
    ),
    _declare(
        Table.DIRECT,
        "out to the other host without a tunnel, between the underlay addresses of both",
        f"in_port reg0 reg2 tun_dst tun_ipv6_dst tcp_flags {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.TRANSPORT, Table.ENCAPSULATE),
        "on to TRANSPORT: no MAC is known for that host's range, or the packet can have no number",
    ),
    _declare(
        Table.TRANSPORT,
        "by which tunnel, and does it fit?",
        f"ct_state reg0 reg2 reg3 ipv4_src ipv6_src {_IP_FIELDS}",
        (Table.TRANSPORT, Table.ENCAPSULATE),
        "drop: the network's transport is not ready",
    ),
    _declare(
        Table.ENCAPSULATE,
        "out to the other host; the sender of a packet that is too large gets an ICMP error",
        "ct_state in_port reg2 reg3 tun_dst tun_ipv6_dst eth_type",
        (),
        "output to the tunnel",
    ),
    _declare(
        Table.HANDSHAKE,
        "does a backend accept or reset a TCP connection?",
        f"tcp_flags {_IP_FIELDS}",
        (Table.REFUSAL, Table.DELIVER),
        "drop: it is not IP",
    ),
    _declare(
        Table.REFUSAL,
        "is the reset a backend's refusal of a new connection? Then the agent gets it",
        "ct_state ct_mark",
        (Table.DELIVER,),
        "on to DELIVER",
    ),
    _declare(
        Table.DELIVER,
        "out to the endpoint, as fast as it may be",
        "ct_state in_port reg1 reg2 metadata eth_type",
        (Table.PLUGIN_INGRESS, Table.MIRROR),
        "output to the port",
    ),
    _declare(
        Table.PLUGIN_INGRESS,
        "do the host's plugins let the endpoint receive this?",
        f"in_port reg1 reg4 ip_frag {_ADDRESSES} {_PORTS} {_IP_FIELDS}",
        (Table.PLUGIN_INGRESS, Table.DELIVER),
        "drop: the plugin's flows are incomplete",
    ),
    _declare(
        Table.OBSERVE,
        "show the copy of a packet to each observation",
        "ct_state reg4 eth_dst",
        (Table.OBSERVED_SENDER, Table.OBSERVED_DOMAIN, Table.OBSERVED_PROJECT, Table.OBSERVED_TRAFFIC),
        "not observed",
    ),
    _declare(Table.OBSERVED_SENDER, "is it from a port of this host?", "in_port", (), "from elsewhere"),
    _declare(Table.OBSERVED_DOMAIN, "in which domain are its addresses?", "reg0", (), "in none"),
    *(
        _declare(
            table,
            f"is it of the observation's {what}?",
            _OBSERVED_FIELDS,
            (Table(table + 1),),
            "not observed",
        )
        for table, what in (
            (Table.OBSERVED_PROJECT, "project"),
            (Table.OBSERVED_SOURCE, "sources"),
            (Table.OBSERVED_DESTINATION, "destinations"),
            (Table.OBSERVED_ENDPOINT, "endpoints"),
            (Table.OBSERVED_TRAFFIC, "protocol and ports"),
        )
    ),
    _declare(
        Table.SAMPLE,
        "count a drop by its cause; the agent gets a sample",
        f"ct_state reg4 reg6 reg7 reg11 tcp_flags {_IP_FIELDS}",
        (),
        "not observed",
    ),
    _declare(
        Table.MIRROR,
        "where does a mirror's copy go?",
        f"reg0 reg2 eth_dst ipv4_src ipv6_src udp_dst {_IP_FIELDS}",
        (),
        "drop: the mirror's target is not there",
    ),
    _declare(Table.ASK, "wait until the agent has asked for an unknown endpoint", "in_port reg2", (), "on"),
    _declare(Table.SHARE, "is a flooding port's packet within its share?", "in_port reg2", (), "on"),
    _declare(Table.AFFINITY, "which slot did this client have?", "reg4 eth_type ipv4_src ipv6_src", (), "on"),
    _declare(Table.REMEMBER, "add a client's new slot to AFFINITY", "reg4 eth_type", (), "on"),
)

DECLARATIONS: dict[int, Declaration] = {declaration.table: declaration for declaration in PIPELINE}


def table_name(number: int) -> str:
    """The table's name in lower case; a number that is not ours as it is."""
    return Table(number).name.lower() if number in DECLARATIONS else str(number)
