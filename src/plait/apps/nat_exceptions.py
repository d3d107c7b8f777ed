"""Packets that the connection tracker can't translate alone: fragments, pings, and "packet too big" errors.

Datagrams that come in fragments to an address of this host: only the first fragment has ports.

ENTER          a fragment --> as what may be an answer: ENTER_FIT --> conntrack, until all have come
ENTER_BACKEND  an answer              --> the endpoint that asked
               a ping                 --> LOCAL
               a request, put together --> ENTER. A Linux kernel's tracker makes one packet of the fragments
               a request, in fragments --> the agent, which writes their port into LINK --> ENTER. Open
                                         vSwitch's own tracker lets them out as they came

Pings that leave with an address that many share, although another endpoint's have the same number.

LEAVE           not translated: the number is taken        --> the agent gives it another --> conntrack, LEAVE
ENTER_BACKEND   the answer to such a one                   --> the agent gives it back --> ENTER_BACKEND

Small containers number their pings by process, and begin at 1 all of them.

Keep the MTU in IPv6 "packet too big" errors through translations.

Open vSwitch's userspace tracker mistakes the MTU for the checksum of the quoted UDP packet, and changes it
with the addresses (`conntrack.c`, 3.1). So the agent notes the MTU before the first translation, and writes
it back after the last:

ENTER          to an address that is translated here --> conntrack, as it is --> ENTER_FIT
ENTER_FIT      about a connection of UDP --> the agent, which notes the MTU --> ENTER_FIT
NEIGHBOUR      at a gateway host, whose last translation is done --> the agent --> NEIGHBOUR
DELIVER        at the endpoint --> the agent --> DELIVER
EXIT           from an endpoint that forwards --> the agent --> EXIT; at its gateway host once more
OUTSIDE        translated --> the agent --> OUTSIDE

Errors about TCP, the most frequent ones, don't pass through the agent on ingress.
"""

from collections.abc import Iterator, Mapping

from plait.flows.actions import to_agent
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import ALIASES_V4, ALIASES_V6
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, FRAGMENT, ICMPV4, ICMPV6, NEW, RELATED, UNFRAGMENTED
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt
from plait.flows.registers import FROM_TUNNEL, HAS_ICMP_MTU, ICMP_MTU, LINK, NETWORK, ROUTER
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.output import DeliverTable
from plait.flows.tables.routing import NeighbourTable
from plait.flows.tables.snat import ExitTable, LeaveTable, OutsideTable
from plait.model.entities import Network
from plait.model.routers import Router
from plait.wire.internet import (
    ECHO_REPLY,
    ECHO_REPLY_V6,
    ETH_IPV4,
    PROTO_ICMP,
    PROTO_ICMPV6,
    PROTO_UDP,
    TOO_BIG_V6,
)
from plait.wire.openflow.actions import apply, ct, goto, instructions, resubmit
from plait.wire.openflow.oxm import Value, match

_IS_WAITING = 1
"""In LINK, where nothing or a port stands otherwise: it came as a fragment, and its port is not known."""
RENUMBERED = 1 << 17
"""In the mark of a ping's connection, whose lower half is the number that it had."""
_ANSWERS = {4: ICMPV4 | {"icmpv4_type": ECHO_REPLY}, 6: ICMPV6 | {"icmpv6_type": ECHO_REPLY_V6}}
_TOO_BIG = ICMPV6 | {"icmpv6_type": TOO_BIG_V6}
_NOTE = to_agent(Punt.MTU_NOTE)


def link_of(protocol: int, port: int) -> int:
    """Return the value of LINK for fragments to a port of TCP or UDP."""
    return protocol << 16 | port


def fragments_entering(to: Mapping[str, Value], fits: bytes, *, is_published: bool = False) -> Iterator[Flow]:
    """Yield the flows for fragments to one of this host's addresses; `fits` is what ENTER does with others.

    `is_published`: whether ports of the address may be forwarded to endpoints.
    """
    waiting = instructions(apply(fits, LINK.set(_IS_WAITING)), goto(Table.ENTER_FIT))
    yield EnterTable.FRAGMENT.flow(match(**{**to, **FRAGMENT, **LINK.is_(0)}), waiting)
    request = {**to, **LINK.is_(_IS_WAITING), **NEW}
    protocol = PROTO_ICMP if to["eth_type"] == ETH_IPV4 else PROTO_ICMPV6
    yield EnterBackendTable.FRAGMENTED_PING.flow(match(**request, ct_nw_proto=protocol), goto(Table.LOCAL))
    if is_published:
        again = apply(LINK.set(0), resubmit(Table.ENTER))
        yield EnterBackendTable.REASSEMBLED_REQUEST.flow(match(**request, **UNFRAGMENTED), again)
        asked = to_agent(Punt.FRAGMENT)
        yield EnterBackendTable.FRAGMENTED_REQUEST.flow(match(**request, **FRAGMENT), asked)


def pings_of_host(external: Network, version: int) -> Iterator[Flow]:
    """For the host's address of a family on an external network."""
    aliases = prefix_match(str(ALIASES_V6 if version == 6 else ALIASES_V4), "src")
    yield from _renumbered(
        NETWORK.is_(external.vni),
        aliases,
        version,
        collision=LeaveTable.HOST_PING_COLLISION,
        reply=EnterBackendTable.HOST_PING_REPLY,
    )


def pings_of_router(external: Network, router: Router, version: int) -> Iterator[Flow]:
    """For a router's address of a family, at a gateway host."""
    here = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni)}
    yield from _renumbered(
        here,
        {},
        version,
        collision=LeaveTable.ROUTER_PING_COLLISION,
        reply=EnterBackendTable.ROUTER_PING_REPLY,
    )


def _renumbered(
    here: Mapping[str, Value],
    untranslated: Mapping[str, Value],
    version: int,
    *,
    collision: Priority,
    reply: Priority,
) -> Iterator[Flow]:
    taken = match(**{**here, **untranslated, **ECHO_REQUESTS[version]})
    yield collision.flow(taken, to_agent(Punt.ECHO_TAKEN))
    answer = match(**{**here, **_ANSWERS[version]}, ct_mark=(RENUMBERED, RENUMBERED))
    yield reply.flow(answer, to_agent(Punt.ECHO_ANSWERED))


def mtu_flows() -> Iterator[Flow]:
    """Yield the flows that every host has."""
    yield EnterFitTable.SAVE_MTU.flow(match(**_TOO_BIG, **RELATED, ct_nw_proto=PROTO_UDP), _NOTE)
    yield mtu_exiting(FROM_TUNNEL.is_(0))
    put_back = to_agent(Punt.MTU_RESTORE)
    for priority in (OutsideTable.RESTORE_MTU, NeighbourTable.RESTORE_MTU, DeliverTable.RESTORE_MTU):
        yield priority.flow(match(metadata=(HAS_ICMP_MTU, HAS_ICMP_MTU)), put_back)


def mtu_exiting(sender: Mapping[str, Value]) -> Flow:
    """EXIT's flow for errors that a sender's endpoint sends, before they are translated here."""
    return ExitTable.SAVE_MTU.flow(match(**sender, **_TOO_BIG, **ICMP_MTU.is_(0)), _NOTE)


def mtu_entering(
    receiver: Mapping[str, Value], zone: int, actions: bytes = b"", *, is_published: bool = False
) -> Iterator[Flow]:
    """ENTER's flow for errors to an address that is translated in `zone`; `actions` are what others meet."""
    if receiver.get("eth_type") != ETH_IPV4:
        looked_up = apply(actions, ct(zone=zone, table=Table.ENTER_FIT))
        # An error about a published port still has the address of the host that received it.
        priority = EnterTable.PUBLISHED_TOO_BIG if is_published else EnterTable.TOO_BIG
        yield priority.flow(match(**{**receiver, **_TOO_BIG}), looked_up)
