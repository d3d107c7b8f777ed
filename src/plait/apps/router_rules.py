"""Flows that all routers share: unroutable addresses, expired TTLs, MTU errors, and pings of a router.

    ROUTE       from or to a link-local or multicast address --> drop   RFC 4291, 2.5.6; RFC 3927, 7
                a TTL of 0 or 1 --> ICMP error to the sender            RFC 792; RFC 8200, 3
    NEIGHBOUR   larger than the next network's MTU --> ICMP error to the sender
    ENTER_FIT   from an external network, too large or with a TTL of 0 or 1 --> ICMP error to the sender
    LOCAL       an echo request --> rewritten into its reply            RFC 1812, 4.3.3.6; RFC 4443, 4.2
    LARGE_ECHO  an echo request that may not fit into one packet --> the agent replies

LARGE_ECHO exists because Linux's conntrack reassembles the fragments of a ping. Open vSwitch would send the
reply in one piece, which is too large for any device.

The agent decides whether an ICMP error may be sent, and sets its source and destination.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.flows.actions import SWAP_MACS, check_mtu, to_agent
from plait.flows.address_numbers import prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, ICMP, LATER_FRAGMENT, UNFRAGMENTED, in_state
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt
from plait.flows.registers import NEXT_HOP_V6, OVERSIZE, SCRATCH
from plait.flows.tables.dnat import EnterFitTable
from plait.flows.tables.routing import LargeEchoTable, LocalTable, NeighbourTable, NextHopTable, RouteTable
from plait.wire.internet import (
    ECHO_REPLY,
    ECHO_REPLY_V6,
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_FRAGMENT,
    PROTO_ICMPV6,
)
from plait.wire.offender import QUOTED_V4_BYTES, QUOTED_V6_BYTES
from plait.wire.openflow.actions import IN_PORT, apply, goto, instructions, move, output, resubmit, set_field
from plait.wire.openflow.oxm import match

HAIRPIN_IN_PORT = 0
"""The `in_port` for packets that must be able to return where they came from; no real port has this number.

The main case is a hairpin: an endpoint's outgoing packet to an external address of its own host, such as a
floating IP, re-enters the pipeline as if it came from the external network.
"""

QUOTED_BYTES = {
    ETH_IPV4: ETHERNET_HEADER_BYTES + QUOTED_V4_BYTES,
    ETH_IPV6: ETHERNET_HEADER_BYTES + QUOTED_V6_BYTES,
}
"""The number of bytes of a frame that the agent needs to quote it in an ICMP error, by Ethernet type."""

_NOT_ROUTED = (
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "255.255.255.255/32",
    "::/128",
    "::1/128",
    "fe80::/10",
    "ff00::/8",
)
"""The prefixes that a router forwards neither from nor to. Source: RFC 6890."""

_ECHO_TTL = 64
_MAX_ECHO_BYTES = 1280
"""The largest ping of a router that flows answer if it has passed conntrack; the agent answers larger ones.

Conntrack may have reassembled the ping, and flows can't fragment the reply. So the limit is IPv6's minimum
MTU (RFC 8200, 5).
"""


class RoutePriorities(NamedTuple):
    """The table and priority for each of the two kinds of flows of a route.

    `prefix` is for the flow that matches the destination prefix, usually in ROUTE. `link` is for the flows of
    an ECMP route that apply the next hop that the hash has selected, usually in NEXT_HOP.
    """

    prefix: Priority
    link: Priority


def route_priorities(bits: int, *, is_learned: bool = False) -> RoutePriorities:
    """Return the flow priorities of a route with the prefix length `bits`, in the routing and the ECMP table.

    The longest prefix wins. At equal length, a static or connected route wins over one from BGP
    (`is_learned`).
    """
    offset = 2 * bits + (not is_learned)
    return RoutePriorities(RouteTable.PREFIX.at(offset), NextHopTable.PREFIX.at(offset))


NO_ROUTE, NO_HOST, NO_PORT = (
    to_agent(reason, max(QUOTED_BYTES.values())) for reason in (Punt.NO_ROUTE, Punt.NO_HOST, Punt.NO_PORT)
)
"""The instructions that make the agent send an ICMP error: no route, host unreachable, or port closed."""


def shared_router_flows() -> Iterator[Flow]:
    """Yield the flows that all routers share.

    They drop packets from or to unroutable addresses, send packets with an expired TTL or above the MTU to
    the agent for an ICMP error, and answer pings of a router's address.
    """
    yield from _unroutable_flows()
    yield from _icmp_error_flows()
    yield from _echo_reply_flows(4)
    yield from _echo_reply_flows(6)


def _unroutable_flows() -> Iterator[Flow]:
    """Yield the flows that drop packets from or to loopback, link-local and other unroutable addresses."""
    for prefix in _NOT_ROUTED:
        for end in ("src", "dst"):
            yield RouteTable.NOT_ROUTED.flow(match(**prefix_match(prefix, end)), b"")


def _icmp_error_flows() -> Iterator[Flow]:
    """Yield the flows that send a routed packet to the agent for an ICMP error about its TTL or its size.

    They match a TTL of 0 or 1 in ROUTE and ENTER_FIT. In NEIGHBOUR and ENTER_FIT they match the flag
    OVERSIZE: the packet exceeds the MTU of the network that it enters.
    """
    for eth_type, quoted_bytes in QUOTED_BYTES.items():
        expired = to_agent(Punt.TTL_EXPIRED, quoted_bytes)
        for ttl in (0, 1):
            yield RouteTable.TTL_EXPIRED.flow(match(eth_type=eth_type, nw_ttl=ttl), expired)
            yield EnterFitTable.TTL_EXPIRED.flow(match(eth_type=eth_type, nw_ttl=ttl), expired)
        oversize = match(**OVERSIZE.is_(1), eth_type=eth_type)
        too_big = to_agent(Punt.TOO_BIG, quoted_bytes)
        yield NeighbourTable.OVERSIZE.flow(oversize, too_big)
        yield EnterFitTable.OVERSIZE.flow(oversize, too_big)


def _echo_reply_flows(version: int) -> Iterator[Flow]:
    """Yield the flows that answer IPv4 or IPv6 pings of a router's address, by rewriting them into replies.

    Conntrack may have reassembled a ping, and flows can't fragment the reply, so the agent answers if such a
    ping is too large. Other ICMP packets to the router are dropped.
    """
    icmp, request = ICMP[version], ECHO_REQUESTS[version]
    source, destination = f"ipv{version}_src", f"ipv{version}_dst"
    # An echo reply needs no next hop, so NEXT_HOP_V6 is free for swapping the addresses.
    spare, bits, reply_type = (SCRATCH, 32, ECHO_REPLY) if version == 4 else (NEXT_HOP_V6, 128, ECHO_REPLY_V6)
    swap_addresses = (
        SWAP_MACS,
        move(source, spare.field, bits),
        move(destination, source, bits),
        move(spare.field, destination, bits),
        set_field("nw_ttl", _ECHO_TTL),
    )
    send_reply = apply(*swap_addresses, set_field(f"icmpv{version}_type", reply_type), output(IN_PORT))
    yield LocalTable.PING.flow(match(**request), send_reply)
    tracked = match(**request, **UNFRAGMENTED, **in_state(State.TRACKED))
    yield LocalTable.TRACKED_PING.flow(
        tracked, instructions(apply(check_mtu(_MAX_ECHO_BYTES)), goto(Table.LARGE_ECHO))
    )
    yield LargeEchoTable.PING.flow(match(**icmp), send_reply)
    yield LargeEchoTable.OVERSIZE.flow(match(**icmp, **OVERSIZE.is_(1)), to_agent(Punt.LARGE_ECHO))
    # A later fragment has no ICMP type to change, so only its addresses are swapped. In IPv6, Open vSwitch
    # does not even see its protocol, so conntrack has to take that from the first fragment.
    later_fragment = icmp | LATER_FRAGMENT
    if version == 6:
        is_valid = (State.TRACKED, State.TRACKED | State.INVALID)
        later_fragment |= {"ip_proto": PROTO_FRAGMENT, "ct_state": is_valid, "ct_nw_proto": PROTO_ICMPV6}
    yield LocalTable.LATER_FRAGMENT.flow(match(**later_fragment), apply(*swap_addresses, output(IN_PORT)))
    yield LocalTable.OTHER_ICMP.flow(match(**icmp), b"")
    # A hairpinned request has no input port, so its reply goes to OUTSIDE, like any outgoing packet.
    to_outside = resubmit(Table.OUTSIDE)
    hairpin_reply = apply(*swap_addresses, set_field(f"icmpv{version}_type", reply_type), to_outside)
    yield LocalTable.HAIRPIN_PING.flow(match(**request, in_port=HAIRPIN_IN_PORT), hairpin_reply)
    yield LocalTable.HAIRPIN_LATER_FRAGMENT.flow(
        match(**later_fragment, in_port=HAIRPIN_IN_PORT), apply(*swap_addresses, to_outside)
    )
