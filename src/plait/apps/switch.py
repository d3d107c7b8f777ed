"""The flows that every switch has, whatever its networks and ports.

They handle table misses, build ARP and ND replies, drop the packets of endpoints that pose as routers or DHCP
servers, and keep looping or oversized packets out of tunnels. The flows that all routers share are defined in
`router_rules.py`.
"""

from collections.abc import Iterator

from plait.apps import nat_exceptions, router_rules
from plait.apps.assignment import DISCOVERY_BYTES
from plait.apps.multicast import FORK
from plait.flows.actions import SWAP_MACS, to_agent
from plait.flows.address_numbers import ALL_NODES, ALL_NODES_MAC
from plait.flows.flow import Flow, Group, Meter, flow
from plait.flows.matches import (
    ADVERTISEMENT,
    ANY_SOLICITATION,
    ARP,
    ARP_REQUEST,
    FROM_DHCP_SERVER,
    ICMPV4,
    ICMPV6,
    MEMBERSHIP_REPORTS,
    ROUTER_ADVERTISEMENT,
    ROUTER_SOLICITATION,
    SOLICITATION,
    Fields,
)
from plait.flows.pipeline import USUALLY_EMPTY, Table
from plait.flows.priority import MISS
from plait.flows.punt import METERS, METERS_OF_ASKERS, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NAT_ZONE, OUT_PORT, OVERSIZE, ROUTER, SCRATCH, TUNNEL_PORT
from plait.flows.tables.admission import PortSecurityTable
from plait.flows.tables.local_replies import AnswerNdTable, AnswerTable, ResolveTable
from plait.flows.tables.output import EncapsulateTable, TransportTable
from plait.flows.zones import nat_zone
from plait.model.view.lens import Lens
from plait.wire.internet import (
    ARP_REPLY,
    ETH_IPV6,
    ND_NEIGHBOUR_ADVERTISEMENT,
    ND_REDIRECT,
    PROTO_UDP,
    REDIRECT,
)
from plait.wire.openflow.actions import (
    IN_PORT,
    apply,
    ct_clear,
    goto,
    instructions,
    move,
    output,
    output_reg,
    set_field,
)
from plait.wire.openflow.oxm import match

_FROM_ROUTER, _SOLICITED, _OVERRIDE = 0x80000000, 0x40000000, 0x20000000
_TARGET_LINK_LAYER_ADDRESS = 2


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Group | Meter]:
    """Yield the flows, meters and group that every switch needs, whatever networks and ports it has.

    The flows handle table misses, build ARP and ND replies, send IGMP and MLD reports to the agent, drop
    rogue router and DHCP server packets, and keep looping or oversized packets out of tunnels. They include
    the routers' ICMP handling. The meters rate-limit DNS queries and packets to the agent. The group
    recirculates copies of multicast packets.
    """
    yield from METERS
    yield FORK
    yield from _STATIC_FLOWS


def _table_miss_flows() -> Iterator[Flow]:
    """Yield the table-miss flows, which drop a packet unless its table is in `miss_instructions`.

    There, a miss in ROUTE, NEIGHBOUR, LOCAL or UPLINK goes to the agent, one in DELIVER or ENCAPSULATE is
    output, and the others continue in the next table. Drops are explicit flows, so that each table counts its
    own. Tables that most hosts don't use (USUALLY_EMPTY) and the auxiliary tables after the forwarding
    pipeline (from OBSERVE on) get no table-miss flow.
    """
    miss_instructions = {
        Table.ROUTE: router_rules.NO_ROUTE,
        Table.NEIGHBOUR: router_rules.NO_HOST,
        Table.LOCAL: router_rules.NO_PORT,
        Table.RESOLVE: goto(Table.SERVICE),
        Table.SERVICE: goto(Table.EGRESS),
        Table.HAIRPIN: goto(Table.EGRESS),
        Table.EGRESS_ADMIT: goto(Table.GATEWAY),
        Table.GATEWAY: goto(Table.L2),
        Table.UNTRACKED: instructions(apply(ct_clear()), goto(Table.INGRESS_RULES)),
        Table.INGRESS_ADMIT: goto(Table.RESTORE),
        Table.RESTORE: goto(Table.DELIVER),
        Table.REFUSAL: goto(Table.DELIVER),
        Table.DIRECT_SENDER: goto(Table.TRANSPORT),
        Table.DIRECT: goto(Table.TRANSPORT),
        Table.UPLINK: to_agent(Punt.UPLINK),
        Table.ENCAPSULATE: apply(output_reg(TUNNEL_PORT.field, 0, 16)),
        Table.DELIVER: apply(output_reg(OUT_PORT.field, 0, 16)),
    }
    for table in Table:
        if table < Table.OBSERVE and table not in USUALLY_EMPTY:
            yield flow(table, MISS, match(), miss_instructions.get(table, b""))


ROUTER_ONLY_MATCHES: tuple[Fields, ...] = (
    ICMPV4 | {"icmpv4_type": REDIRECT},
    ICMPV6 | {"icmpv6_type": ND_REDIRECT},
    ROUTER_ADVERTISEMENT,
    ADVERTISEMENT,
    FROM_DHCP_SERVER,
    {"eth_type": ETH_IPV6, "ip_proto": PROTO_UDP, "udp_src": 547, "udp_dst": 546},
)
"""Matches for the packets that port security drops because only a router or server may send them.

These are ICMP redirects, router and neighbour advertisements, and DHCP and DHCPv6 replies.
"""


def _router_guard_flows() -> Iterator[Flow]:
    """Yield the port security flows that keep an endpoint from posing as a router or a DHCP server.

    They drop router advertisements (RA guard, RFC 6105), DHCP replies (DHCPv6 shield, RFC 7610), ICMP
    redirects and neighbour advertisements. Endpoints need not send the last, because the switch answers
    solicitations for them. Redirects are dropped because an allowed address pair may include the gateway's
    address, and other endpoints would follow them (RFC 1122, 3.3.1.2).
    """
    for fields in ROUTER_ONLY_MATCHES:
        yield PortSecurityTable.ROUTER_ONLY.flow(match(**fields), b"")


def _unanswered_request_flows() -> Iterator[Flow]:
    """Yield the flows for the ARP packets and IPv6 solicitations that no responder flow has answered.

    A local port's ARP request or neighbour solicitation goes to the agent, rate-limited. It may have arrived
    before the responder flow for its target, so the agent resubmits it once that flow exists. All other ARP
    packets and solicitations are dropped.
    """
    # Only local ports have a NAT zone. Its lowest bits are those of the port's number, and select the meter.
    zone_mask = nat_zone(len(METERS_OF_ASKERS) - 1)
    for port, meter in enumerate(METERS_OF_ASKERS, start=1):
        from_local_ports = NAT_ZONE.is_(nat_zone(port), zone_mask)
        report = apply(punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=meter))
        for request in (ARP_REQUEST, SOLICITATION):
            yield ResolveTable.UNANSWERED.flow(match(**from_local_ports, **request), report)
    for request in (ARP, ANY_SOLICITATION, ROUTER_SOLICITATION):
        yield ResolveTable.OTHER_DISCOVERY.flow(match(**request), b"")
    # Docker 28 announces each container of a plugin's network as 0.0.0.0, which needs no reply.
    yield ResolveTable.REQUEST_FOR_ZERO.flow(match(**ARP_REQUEST, arp_tpa=0), b"")


def _arp_reply_flow() -> Flow:
    """Return the flow that turns an ARP request into its reply (RFC 826), and outputs it to the input port.

    The previous table, such as RESOLVE, has written the requested MAC into `eth_dst`.
    """
    return AnswerTable.ARP.flow(
        match(**ARP),
        apply(
            move("arp_sha", "arp_tha", 48),
            move("eth_dst", "arp_sha", 48),
            move("arp_tha", "eth_dst", 48),
            move("arp_sha", "eth_src", 48),
            move("arp_spa", SCRATCH.field, 32),
            move("arp_tpa", "arp_spa", 32),
            move(SCRATCH.field, "arp_tpa", 32),
            set_field("arp_op", ARP_REPLY),
            output(IN_PORT),
        ),
    )


def _nd_reply_flows() -> Iterator[Flow]:
    """Yield the flows that rewrite an IPv6 neighbour solicitation into the advertisement that answers it.

    The previous table, such as RESOLVE, has written the requested MAC into `eth_dst`. A solicitation from ::
    (duplicate address detection) is answered to all nodes, and any other one to its sender. The next table,
    ANSWER_ND, sets the flags and outputs the packet. Source: RFC 4861, 7.2.4.
    """
    to_sender = SWAP_MACS + move("ipv6_src", "ipv6_dst", 128)
    to_all_nodes = move("eth_dst", "eth_src", 48) + set_field("eth_dst", ALL_NODES_MAC)
    to_all_nodes += set_field("ipv6_dst", ALL_NODES)
    as_advertisement = move("nd_target", "ipv6_src", 128) + set_field(
        "icmpv6_type", ND_NEIGHBOUR_ADVERTISEMENT
    )
    for priority, source, addressing in (
        (AnswerTable.SOLICITATION, {}, to_sender),
        (AnswerTable.DAD_SOLICITATION, {"ipv6_src": 0}, to_all_nodes),
    ):
        reply = instructions(apply(addressing, as_advertisement), goto(Table.ANSWER_ND))
        yield priority.flow(match(**ANY_SOLICITATION, **source), reply)


def _advertisement_flag_flows() -> Iterator[Flow]:
    """Yield the flows that finish the ND responder's neighbour advertisement, and output it to `in_port`.

    They set its Router, Solicited and Override flags and its target link-layer address option. An
    advertisement to all nodes does not get the Solicited flag (RFC 4861, 7.2.4).
    """
    not_a_router = ROUTER.is_(0)
    # Without the router flag, neighbours remove the router from their default routers (RFC 4861, 7.2.5).
    for priority, fields, flags in (
        (AnswerNdTable.SOLICITED_ROUTER, {}, _FROM_ROUTER | _SOLICITED | _OVERRIDE),
        (AnswerNdTable.SOLICITED, not_a_router, _SOLICITED | _OVERRIDE),
        (AnswerNdTable.UNSOLICITED_ROUTER, {"ipv6_dst": ALL_NODES}, _FROM_ROUTER | _OVERRIDE),
        (AnswerNdTable.UNSOLICITED, {**not_a_router, "ipv6_dst": ALL_NODES}, _OVERRIDE),
    ):
        yield priority.flow(
            match(**ADVERTISEMENT, **fields),
            apply(
                *_set_nd_field("nd_reserved", 32, flags),
                *_set_nd_field("nd_options_type", 8, _TARGET_LINK_LAYER_ADDRESS),
                move("eth_src", "nd_tll", 48),
                output(IN_PORT),
            ),
        )


def _set_nd_field(field: str, bits: int, value: int) -> tuple[bytes, bytes]:
    """Return the actions that write `value` into an IPv6 ND field that the kernel datapath can't set.

    Open vSwitch refuses a `set_field` of such a field, but executes a `move` into it in userspace. So the
    actions load a scratch register, and move `bits` bits from there.
    """
    return set_field(SCRATCH.field, value), move(SCRATCH.field, field, bits)


def _tunnel_guard_flows() -> Iterator[Flow]:
    """Yield the flows that keep a packet out of a tunnel if it came from one, or exceeds the network's MTU.

    A packet from a tunnel is dropped, and so is an oversized one that is not IP. An oversized IP packet goes
    to the agent, which sends an ICMP error as a router would, so that path MTU discovery works where an MTU
    is misconfigured.
    """
    yield TransportTable.SPLIT_HORIZON.flow(match(**FROM_TUNNEL.is_(1)), b"")
    yield EncapsulateTable.OVERSIZE.flow(match(**OVERSIZE.is_(1)), b"")
    for eth_type, quoted_bytes in router_rules.QUOTED_BYTES.items():
        oversize = match(**OVERSIZE.is_(1), eth_type=eth_type)
        yield EncapsulateTable.OVERSIZE_IP.flow(oversize, to_agent(Punt.TOO_BIG, quoted_bytes))


_STATIC_FLOWS: tuple[Flow, ...] = (
    *_table_miss_flows(),
    *_router_guard_flows(),
    *_unanswered_request_flows(),
    *(
        ResolveTable.MEMBERSHIP_REPORT.flow(match(**report), to_agent(Punt.MEMBERSHIP))
        for report in MEMBERSHIP_REPORTS
    ),
    _arp_reply_flow(),
    *_nd_reply_flows(),
    *_advertisement_flag_flows(),
    *_tunnel_guard_flows(),
    *router_rules.shared_router_flows(),
    *nat_exceptions.mtu_flows(),
)
