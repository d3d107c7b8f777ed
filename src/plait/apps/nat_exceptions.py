"""Packets that conntrack can't translate alone: fragments, pings, and "packet too big" errors.

Fragments to an external address of this host need reassembly, because only the first fragment has L4 ports.
Each line below gives an OpenFlow table, the packets that it matches, and where they go.

ENTER          a fragment, which may be a reply --> ENTER_FIT --> conntrack, until all fragments have arrived
ENTER_BACKEND  a reply                 --> the endpoint that opened the connection
               a ping                  --> LOCAL
               a reassembled request   --> ENTER. The Linux kernel's conntrack joins the fragments
               a request in fragments  --> the agent, which puts their port in a register --> ENTER. Open
                                           vSwitch's userspace conntrack releases the fragments unchanged

A request is a datagram that opens a connection, which may be to a published port.

Pings collide if two endpoints share a SNAT address and use the same ICMP identifier. That is common, because
small containers use the process id as the identifier, and their process ids all begin at 1.

LEAVE          untranslated, as its identifier is in use --> the agent changes it --> conntrack, LEAVE
ENTER_BACKEND  the reply to such a ping --> the agent restores the identifier --> ENTER_BACKEND

The MTU in an ICMPv6 "packet too big" must survive NAT. Open vSwitch's userspace conntrack mistakes the MTU
for the checksum of the quoted UDP packet, and changes it with the addresses (`conntrack.c`, 3.1). So the
agent saves the MTU before the first translation, and restores it after the last:

ENTER          to an address that this host translates --> conntrack, without NAT --> ENTER_FIT
ENTER_FIT      about a UDP connection --> the agent saves the MTU --> ENTER_FIT
NEIGHBOUR      on a gateway host, after its last translation --> the agent restores the MTU --> NEIGHBOUR
DELIVER        at the endpoint --> the agent restores the MTU --> DELIVER
EXIT           sent by a local endpoint --> the agent saves the MTU --> EXIT; again on its gateway host
OUTSIDE        after translation --> the agent restores the MTU --> OUTSIDE

Errors about TCP, the most frequent ones, don't pass through the agent on ingress.
"""

from collections.abc import Iterator, Mapping

from plait.flows.actions import to_agent
from plait.flows.address_numbers import prefix_match
from plait.flows.alias import ALIASES_V4, ALIASES_V6
from plait.flows.flow import Flow
from plait.flows.matches import ECHO_REQUESTS, FRAGMENT, ICMPV4, ICMPV6, NEW, RELATED, UNFRAGMENTED
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import FROM_TUNNEL, HAS_ICMP_MTU, ICMP_MTU, LINK, NETWORK, ROUTER
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.output import DeliverTable
from plait.flows.tables.routing import NeighbourTable
from plait.flows.tables.snat import ExitTable, LeaveTable, OutsideTable
from plait.model.entities import Network
from plait.model.routing.routers import Router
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

_PORT_UNKNOWN = 1
"""The value of the register LINK for an incoming IP fragment whose L4 destination port is not known yet.

LINK is 0 when the fragment arrives, and again after the kernel has reassembled a request. If conntrack
releases the fragments unchanged, the agent sets LINK to their protocol and port (`fragment_link`).
"""
RENUMBERED = 1 << 17
"""The `ct_mark` bit of a ping whose ICMP identifier the agent has changed, to avoid a collision in SNAT.

The low 16 bits of `ct_mark` hold the original identifier, which the reply gets back.
"""
_ECHO_REPLIES = {4: ICMPV4 | {"icmpv4_type": ECHO_REPLY}, 6: ICMPV6 | {"icmpv6_type": ECHO_REPLY_V6}}
_TOO_BIG = ICMPV6 | {"icmpv6_type": TOO_BIG_V6}
_SAVE_MTU = to_agent(Punt.MTU_NOTE)


def fragment_link(protocol: int, port: int) -> int:
    """Return a fragment's IP protocol and L4 destination port, packed into one value for the register LINK.

    Flows match that register, because they can't match the L4 ports of a fragment.
    """
    return protocol << 16 | port


def ingress_fragment_flows(
    to_address: Mapping[str, Value], mtu_check: bytes, *, is_published: bool = False
) -> Iterator[Flow]:
    """Yield the flows that reassemble in conntrack the IP fragments sent to an address that endpoints share.

    Only the L4 port selects the endpoint, and only the first fragment has it. `to_address` matches the
    external address, and `mtu_check` holds the actions that check a packet's size. A fragmented ping goes to
    LOCAL, which answers it. With `is_published`, the address may have published ports: a datagram that opens
    a connection, other than a ping, then returns to ENTER once its destination port is known.
    """
    to_reassembly = instructions(apply(mtu_check, LINK.set(_PORT_UNKNOWN)), goto(Table.ENTER_FIT))
    yield EnterTable.FRAGMENT.flow(match(**{**to_address, **FRAGMENT, **LINK.is_(0)}), to_reassembly)
    request = {**to_address, **LINK.is_(_PORT_UNKNOWN), **NEW}
    protocol = PROTO_ICMP if to_address["eth_type"] == ETH_IPV4 else PROTO_ICMPV6
    yield EnterBackendTable.FRAGMENTED_PING.flow(match(**request, ct_nw_proto=protocol), goto(Table.LOCAL))
    if is_published:
        reenter = apply(LINK.set(0), resubmit(Table.ENTER))
        yield EnterBackendTable.REASSEMBLED_REQUEST.flow(match(**request, **UNFRAGMENTED), reenter)
        punt = to_agent(Punt.FRAGMENT)
        yield EnterBackendTable.FRAGMENTED_REQUEST.flow(match(**request, **FRAGMENT), punt)


def ping_collision_flows(external: Network, version: int, router: Router | None = None) -> Iterator[Flow]:
    """Yield the flows that let two endpoints ping with one ICMP identifier from one SNAT address.

    They match pings of IP version `version` on the external network `external`: from this host's SNAT
    address, or from that of `router` on its gateway host. Conntrack can't translate the second ping, which
    reaches LEAVE with its former source: an alias in the host's case, and any address in the router's. It
    goes to the agent for another identifier, and its reply goes there to get the original back.
    """
    scope = NETWORK.is_(external.vni)
    if router is None:
        untranslated = prefix_match(str(ALIASES_V6 if version == 6 else ALIASES_V4), "src")
        collision, reply = LeaveTable.HOST_PING_COLLISION, EnterBackendTable.HOST_PING_REPLY
    else:
        scope, untranslated = scope | ROUTER.is_(router.vni), {}
        collision, reply = LeaveTable.ROUTER_PING_COLLISION, EnterBackendTable.ROUTER_PING_REPLY
    collided = match(**{**scope, **untranslated, **ECHO_REQUESTS[version]})
    yield collision.flow(collided, to_agent(Punt.ECHO_TAKEN))
    renumbered_reply = match(**{**scope, **_ECHO_REPLIES[version]}, ct_mark=(RENUMBERED, RENUMBERED))
    yield reply.flow(renumbered_reply, to_agent(Punt.ECHO_ANSWERED))


def mtu_flows() -> Iterator[Flow]:
    """Yield the flows that protect the MTU field of ICMPv6 "packet too big" errors from NAT.

    Open vSwitch's userspace conntrack corrupts that field if the error quotes a UDP packet. So the error goes
    to the agent, which saves the MTU in ICMP_MTU: in ENTER_FIT if it concerns a UDP connection, and in EXIT
    if a local endpoint sent it. In OUTSIDE, NEIGHBOUR and DELIVER, a packet with a saved MTU goes to the
    agent again, which restores the field.
    """
    yield EnterFitTable.SAVE_MTU.flow(match(**_TOO_BIG, **RELATED, ct_nw_proto=PROTO_UDP), _SAVE_MTU)
    yield egress_too_big_flow(FROM_TUNNEL.is_(0))
    restore_mtu = to_agent(Punt.MTU_RESTORE)
    for priority in (OutsideTable.RESTORE_MTU, NeighbourTable.RESTORE_MTU, DeliverTable.RESTORE_MTU):
        yield priority.flow(match(metadata=(HAS_ICMP_MTU, HAS_ICMP_MTU)), restore_mtu)


def egress_too_big_flow(sender: Mapping[str, Value]) -> Flow:
    """Return the flow that sends an outgoing ICMPv6 "packet too big" to the agent, which saves its MTU field.

    NAT in userspace conntrack can corrupt that field, so the agent restores it afterwards. `sender` matches
    where the error comes from: a local endpoint, or a tunnel to this gateway host.
    """
    return ExitTable.SAVE_MTU.flow(match(**sender, **_TOO_BIG, **ICMP_MTU.is_(0)), _SAVE_MTU)


def ingress_too_big_flows(
    receiver: Mapping[str, Value], zone: int, actions: bytes = b"", *, is_published: bool = False
) -> Iterator[Flow]:
    """Yield the flow that looks up an incoming ICMPv6 "packet too big" in conntrack before NAT is applied.

    The error passes conntrack to ENTER_FIT. If it concerns UDP, it goes from there to the agent, which saves
    the MTU field that NAT can corrupt. `receiver` matches an external address that is translated in the
    conntrack zone `zone`; IPv4 gets no flow. `actions` run first, as for other packets to that address.
    `is_published` selects the flow priority for a published port.
    """
    if receiver.get("eth_type") != ETH_IPV4:
        conntrack_lookup = apply(actions, ct(zone=zone, table=Table.ENTER_FIT))
        # An error about a published port still has the address of the host that received it.
        priority = EnterTable.PUBLISHED_TOO_BIG if is_published else EnterTable.TOO_BIG
        yield priority.flow(match(**{**receiver, **_TOO_BIG}), conntrack_lookup)
