"""Flows that every switch has: table misses, answers to ARP and ND, and the output to tunnels.

Flows that all routers share are in `router_rules.py`.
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
    FROM_DHCP_SERVER,
    ICMPV4,
    ICMPV6,
    MEMBERSHIP_REPORTS,
    REQUEST,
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
    """The same on every host."""
    yield from METERS
    yield FORK
    yield from _FLOWS


def _misses() -> Iterator[Flow]:
    """Explicit, so that drops are counted by table."""
    leads_on = {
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
            yield flow(table, MISS, match(), leads_on.get(table, b""))


OF_ROUTERS_ONLY: tuple[Fields, ...] = (
    ICMPV4 | {"icmpv4_type": REDIRECT},
    ICMPV6 | {"icmpv6_type": ND_REDIRECT},
    ROUTER_ADVERTISEMENT,
    ADVERTISEMENT,
    FROM_DHCP_SERVER,
    {"eth_type": ETH_IPV6, "ip_proto": PROTO_UDP, "udp_src": 547, "udp_dst": 546},
)


def _refused_of_endpoints() -> Iterator[Flow]:
    """Drop packets that only a router or a DHCP server may send.

    Neighbour advertisements are all dropped: solicitations are answered on the sender's host.
    An address pair may cover the gateway, whose ICMP redirects other endpoints would follow (RFC 1122,
    3.3.1.2). Source: RFC 6105 (RA guard), RFC 7610 (DHCPv6 shield).
    """
    for refused in OF_ROUTERS_ONLY:
        yield PortSecurityTable.ROUTER_ONLY.flow(match(**refused), b"")


def _unanswered() -> Iterator[Flow]:
    """A request for an unknown address stops in RESOLVE.

    It may have come too early: the agent asks again for own endpoints, once there is an answer.
    """
    # Only own ports have a zone, and it ends as the port's number does.
    end_of_zone = nat_zone(len(METERS_OF_ASKERS) - 1)
    for port, meter in enumerate(METERS_OF_ASKERS, start=1):
        asker = NAT_ZONE.is_(nat_zone(port), end_of_zone)
        ask_again = apply(punt(Punt.UNANSWERED, DISCOVERY_BYTES, meter=meter))
        for question in (REQUEST, SOLICITATION):
            yield ResolveTable.UNANSWERED.flow(match(**asker, **question), ask_again)
    for question in (ARP, ANY_SOLICITATION, ROUTER_SOLICITATION):
        yield ResolveTable.OTHER_DISCOVERY.flow(match(**question), b"")
    # Docker 28 announces each container of a plugin's network as 0.0.0.0. That asks for nothing.
    yield ResolveTable.REQUEST_FOR_ZERO.flow(match(**REQUEST, arp_tpa=0), b"")


def _arp_reply() -> Flow:
    """Turn a request around (RFC 826). RESOLVE has put the MAC asked for into eth_dst."""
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


def _solicitations_turned() -> Iterator[Flow]:
    """A solicitation from :: is answered to all nodes. Source: RFC 4861, 7.2.4."""
    to_sender = SWAP_MACS + move("ipv6_src", "ipv6_dst", 128)
    to_all = move("eth_dst", "eth_src", 48) + set_field("eth_dst", ALL_NODES_MAC)
    to_all += set_field("ipv6_dst", ALL_NODES)
    advertised = move("nd_target", "ipv6_src", 128) + set_field("icmpv6_type", ND_NEIGHBOUR_ADVERTISEMENT)
    for priority, sender, addressed in (
        (AnswerTable.SOLICITATION, {}, to_sender),
        (AnswerTable.DAD_SOLICITATION, {"ipv6_src": 0}, to_all),
    ):
        turned = instructions(apply(addressed, advertised), goto(Table.ANSWER_ND))
        yield priority.flow(match(**ANY_SOLICITATION, **sender), turned)


def _advertisements() -> Iterator[Flow]:
    """Set the flags of an advertisement; one to all nodes is unsolicited (RFC 4861, 7.2.4)."""
    not_a_router = ROUTER.is_(0)
    # Without the router flag, neighbours remove the router from their default routers (RFC 4861, 7.2.5).
    for priority, more, flags in (
        (AnswerNdTable.SOLICITED_ROUTER, {}, _FROM_ROUTER | _SOLICITED | _OVERRIDE),
        (AnswerNdTable.SOLICITED, not_a_router, _SOLICITED | _OVERRIDE),
        (AnswerNdTable.UNSOLICITED_ROUTER, {"ipv6_dst": ALL_NODES}, _FROM_ROUTER | _OVERRIDE),
        (AnswerNdTable.UNSOLICITED, {**not_a_router, "ipv6_dst": ALL_NODES}, _OVERRIDE),
    ):
        yield priority.flow(
            match(**ADVERTISEMENT, **more),
            apply(
                *_written("nd_reserved", 32, flags),
                *_written("nd_options_type", 8, _TARGET_LINK_LAYER_ADDRESS),
                move("eth_src", "nd_tll", 48),
                output(IN_PORT),
            ),
        )


def _written(field: str, bits: int, value: int) -> tuple[bytes, bytes]:
    """Write a field of neighbour discovery that Linux kernels can't write.

    Open vSwitch refuses `set_field` of it on the kernel's datapath, but carries out `move` itself there.
    """
    return set_field(SCRATCH.field, value), move(SCRATCH.field, field, bits)


def _no_way_out() -> Iterator[Flow]:
    """Drop packets from a tunnel that would enter another one, and packets larger than the network's MTU.

    The sender of a packet that is too large gets an error, as from a router, so that path MTU discovery works
    where an MTU was set wrong.
    """
    yield TransportTable.SPLIT_HORIZON.flow(match(**FROM_TUNNEL.is_(1)), b"")
    yield EncapsulateTable.OVERSIZE.flow(match(**OVERSIZE.is_(1)), b"")
    for eth_type, quoted_bytes in router_rules.QUOTED_BYTES.items():
        oversize = match(**OVERSIZE.is_(1), eth_type=eth_type)
        yield EncapsulateTable.OVERSIZE_IP.flow(oversize, to_agent(Punt.TOO_BIG, quoted_bytes))


_FLOWS: tuple[Flow, ...] = (
    *_misses(),
    *_refused_of_endpoints(),
    *_unanswered(),
    *(
        ResolveTable.MEMBERSHIP_REPORT.flow(match(**each), to_agent(Punt.MEMBERSHIP))
        for each in MEMBERSHIP_REPORTS
    ),
    _arp_reply(),
    *_solicitations_turned(),
    *_advertisements(),
    *_no_way_out(),
    *router_rules.flows(),
    *nat_exceptions.mtu_flows(),
)
