"""The static flows of every switch: table misses, the ARP and ND responder, and guards of ports and tunnels.

The static flows that all routers share are defined in `router_rules.py`.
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
    """Yield the static flows, the meters and the multicast group that are identical on every host."""
    yield from METERS
    yield FORK
    yield from _STATIC_FLOWS


def _table_miss_flows() -> Iterator[Flow]:
    """Yield the table-miss flows, which drop a packet unless the table has another default action.

    The drops are explicit flows, so that each table counts its own. The tables in USUALLY_EMPTY, and those
    from OBSERVE on, get no such flow.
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
"""Matches for what no endpoint may send: ICMP redirects, ND advertisements, and DHCP and DHCPv6 replies."""


def _router_guard_flows() -> Iterator[Flow]:
    """Yield the PORT_SECURITY flows that drop an endpoint's packets if only a router or server may send them.

    These are router advertisements (RA guard, RFC 6105), DHCP replies (DHCPv6 shield, RFC 7610), ICMP
    redirects and neighbour advertisements. Endpoints need not send the last, because each solicitation is
    answered on its sender's host. Redirects are dropped because an address pair may cover the gateway's
    address, and other endpoints would follow them (RFC 1122, 3.3.1.2).
    """
    for fields in ROUTER_ONLY_MATCHES:
        yield PortSecurityTable.ROUTER_ONLY.flow(match(**fields), b"")


def _unanswered_request_flows() -> Iterator[Flow]:
    """Yield the RESOLVE flows for the ARP and ND packets that no responder flow has answered.

    A local port's request goes to the agent, through one of the meters that the ports share. The request may
    have come before the address's flow, so the agent resubmits it once that flow exists. All other ARP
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
    """Yield the flows that turn a neighbour solicitation into an advertisement, and send it to ANSWER_ND.

    A solicitation from :: (duplicate address detection) is answered to all nodes, and any other one to its
    sender. Source: RFC 4861, 7.2.4.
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
    """Yield the ANSWER_ND flows that complete a neighbour advertisement, and output it to the input port.

    They set its flags and its target link-layer address option. An advertisement to all nodes does not get
    the Solicited flag (RFC 4861, 7.2.4).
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
    """Return the actions that write `value` into an ND field that the Linux kernel can't write.

    The value is moved there from SCRATCH. With the kernel datapath, Open vSwitch refuses a `set_field` of
    such a field, but executes a `move` into it in userspace.
    """
    return set_field(SCRATCH.field, value), move(SCRATCH.field, field, bits)


def _tunnel_guard_flows() -> Iterator[Flow]:
    """Yield the flows that keep a packet out of a tunnel if it came from one, or exceeds the network's MTU.

    An oversized IP packet goes to the agent, which sends an ICMP error as a router would, so that path MTU
    discovery works where an MTU is misconfigured. The other packets are dropped.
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
