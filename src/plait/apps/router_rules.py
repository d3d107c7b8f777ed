"""Flows that all routers share: packets that are not routed, expired TTLs, and pings of a router.

ROUTE      link-local and multicast addresses --> drop        RFC 4291, 2.5.6; RFC 3927, 7
           TTL of 0 or 1 --> ICMP error to the sender         RFC 792; RFC 8200, 3
NEIGHBOUR  too large for the next network --> ICMP error to the sender
ENTER_FIT  the same of what comes from outside, and of its TTL
LOCAL      echo request --> turned around into its reply      RFC 1812, 4.3.3.6; RFC 4443, 4.2
LARGE_ECHO larger than one packet --> the agent answers

A Linux kernel's connection tracker reassembles the fragments of a ping. Open vSwitch would send the answer in
one piece, which is too large for any device.

The agent decides whether an error may be sent, and sets its sender and receiver.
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
)
from plait.wire.offender import QUOTED_V4_BYTES, QUOTED_V6_BYTES
from plait.wire.openflow.actions import IN_PORT, apply, goto, instructions, move, output, resubmit, set_field
from plait.wire.openflow.oxm import match

CAME_BACK_IN = 0
"""The port of packets to an external address of this host from this host."""

QUOTED_BYTES = {
    ETH_IPV4: ETHERNET_HEADER_BYTES + QUOTED_V4_BYTES,
    ETH_IPV6: ETHERNET_HEADER_BYTES + QUOTED_V6_BYTES,
}
"""How much of a frame an error about it can quote, by Ethernet type."""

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
"""As source and as destination. Source: RFC 6890."""

_ECHO_TTL = 64
_FITS_BYTES = 1280
"""A packet that fits into every network with IPv6 (RFC 8200, section 5)."""


class RoutePriorities(NamedTuple):
    """The priorities of a route: in the table that matches its prefix, and in the one that picks its link."""

    prefix: Priority
    link: Priority


def route_priorities(bits: int, *, is_learned: bool = False) -> RoutePriorities:
    """Return a route's priorities in ROUTE and NEXT_HOP: longer prefixes first, then static before BGP."""
    offset = 2 * bits + (not is_learned)
    return RoutePriorities(RouteTable.PREFIX.at(offset), NextHopTable.PREFIX.at(offset))


NO_ROUTE, NO_HOST, NO_PORT = (
    to_agent(reason, max(QUOTED_BYTES.values())) for reason in (Punt.NO_ROUTE, Punt.NO_HOST, Punt.NO_PORT)
)
"""The instructions by which the sender gets an ICMP error: for the route, its next hop, or a closed port."""


def flows() -> Iterator[Flow]:
    """All of it, for the switch to have once."""
    yield from _not_routed()
    yield from _errors_to_senders()
    yield from _echo(4)
    yield from _echo(6)


def _not_routed() -> Iterator[Flow]:
    for prefix in _NOT_ROUTED:
        for end in ("src", "dst"):
            yield RouteTable.NOT_ROUTED.flow(match(**prefix_match(prefix, end)), b"")


def _errors_to_senders() -> Iterator[Flow]:
    for eth_type, quoted_bytes in QUOTED_BYTES.items():
        expired = to_agent(Punt.TTL_EXPIRED, quoted_bytes)
        for ttl in (0, 1):
            yield RouteTable.TTL_EXPIRED.flow(match(eth_type=eth_type, nw_ttl=ttl), expired)
            yield EnterFitTable.TTL_EXPIRED.flow(match(eth_type=eth_type, nw_ttl=ttl), expired)
        oversize = match(**OVERSIZE.is_(1), eth_type=eth_type)
        too_big = to_agent(Punt.TOO_BIG, quoted_bytes)
        yield NeighbourTable.OVERSIZE.flow(oversize, too_big)
        yield EnterFitTable.OVERSIZE.flow(oversize, too_big)


def _echo(version: int) -> Iterator[Flow]:
    """Answer a ping. Check its size only behind a tracker, and only if it is not a fragment."""
    icmp, request = ICMP[version], ECHO_REQUESTS[version]
    source, destination = f"ipv{version}_src", f"ipv{version}_dst"
    # The packet goes to no next hop, so that register is free.
    spare, bits, reply = (SCRATCH, 32, ECHO_REPLY) if version == 4 else (NEXT_HOP_V6, 128, ECHO_REPLY_V6)
    turn_around = (
        SWAP_MACS,
        move(source, spare.field, bits),
        move(destination, source, bits),
        move(spare.field, destination, bits),
        set_field("nw_ttl", _ECHO_TTL),
    )
    answer = apply(*turn_around, set_field(f"icmpv{version}_type", reply), output(IN_PORT))
    yield LocalTable.PING.flow(match(**request), answer)
    tracked = match(**request, **UNFRAGMENTED, **in_state(State.TRACKED))
    yield LocalTable.TRACKED_PING.flow(
        tracked, instructions(apply(check_mtu(_FITS_BYTES)), goto(Table.LARGE_ECHO))
    )
    yield LargeEchoTable.PING.flow(match(**icmp), answer)
    yield LargeEchoTable.OVERSIZE.flow(match(**icmp, **OVERSIZE.is_(1)), to_agent(Punt.LARGE_ECHO))
    # A later fragment has no type to be changed: it follows its first one. In IPv6, Open vSwitch does not
    # even see its protocol, because its next header is the fragment header.
    later = icmp | LATER_FRAGMENT | ({"ip_proto": PROTO_FRAGMENT} if version == 6 else {})
    yield LocalTable.LATER_FRAGMENT.flow(match(**later), apply(*turn_around, output(IN_PORT)))
    yield LocalTable.OTHER_ICMP.flow(match(**icmp), b"")
    # A request that came back in has no port to return by: its reply takes the way of any packet out.
    out = resubmit(Table.OUTSIDE)
    as_reply = apply(*turn_around, set_field(f"icmpv{version}_type", reply), out)
    yield LocalTable.HAIRPIN_PING.flow(match(**request, in_port=CAME_BACK_IN), as_reply)
    yield LocalTable.HAIRPIN_LATER_FRAGMENT.flow(
        match(**later, in_port=CAME_BACK_IN), apply(*turn_around, out)
    )
