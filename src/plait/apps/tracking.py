"""Conntrack for ports with security groups (filtered ports): the flows before and after the rules.

Each such port has its own conntrack zone for the connections that its groups allow: its policy zone.
`*` stands for EGRESS (from the port) or INGRESS (to the port).

    EGRESS    a packet of a filtered port --> conntrack, in the port's policy zone --> EGRESS_RULES
    *_RULES   invalid --> drop
              an ICMP error about a known connection --> allowed
              a later fragment --> *_ADMIT, without a rule lookup
    *_ADMIT   a new connection --> committed

    a packet from or to a port with a stateless group --> *_RULES, without conntrack state
    L2, RESTORE, TRANSPORT, LOCAL: a fragment that has passed *_ADMIT --> conntrack, until all have arrived

Later fragments have no L4 ports for a rule to match. So each passes conntrack once more before it leaves
the switch. Conntrack holds fragments until all have arrived: if the first was denied, none leaves. First
fragments take the same path, because conntrack reassembles only fragments that it receives itself. If the
packet passes conntrack later anyway (for a service, SNAT or a filtered receiver), that pass is enough.

A connection is committed with a clone of its packet. The packet itself is not recirculated, because Open
vSwitch's userspace datapath recirculates a packet 6 times at most (`flows/trace.py`, rule 6).

If the first fragment was denied, the others expire after a while. Open vSwitch's userspace datapath then
appends them to the next packet that passes conntrack, from any sender. So every packet that leaves conntrack
enters a table, which drops expired fragments.

`PortFilter` gives the other apps what they need to apply a port's security groups. Filtering fails closed: a
filtered port passes no packet while one of its groups is unknown, or its policy has no number yet.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.security_groups import ADMIT, RulesTable, is_stateful
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.matches import FRAGMENT, INVALID, IP_TYPES, LATER_FRAGMENT, MULTICAST, NEW, RELATED
from plait.flows.pipeline import Table
from plait.flows.priority import EXPIRED_FRAGMENTS, Priority
from plait.flows.registers import DOMAIN, NAT_ZONE, NEEDS_REASSEMBLY, OUT_PORT, POLICY
from plait.flows.tables import DECLARATIONS
from plait.flows.tables.egress_rules import EgressAdmitTable, EgressRulesTable, EgressTable
from plait.flows.tables.ingress_rules import IngressAdmitTable, IngressRulesTable
from plait.flows.tables.output import RestoreTable, TransportTable
from plait.flows.tables.routing import LocalTable
from plait.flows.tables.switching import L2Table
from plait.flows.zones import nat_zone
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.actions import Bits, apply, clone, ct, goto, instructions, resubmit
from plait.wire.openflow.oxm import Value, match

ZONE_OF_SENDER = Bits("in_port", 0, 16)
"""The `ct` zone operand for the sender's policy zone: the OpenFlow number of the input port."""
ZONE_OF_RECEIVER = Bits(OUT_PORT.field, 0, 16)
"""The `ct` zone operand for the receiver's policy zone: the OpenFlow port number in OUT_PORT."""
ZONE_OF_NAT = Bits(NAT_ZONE.field, NAT_ZONE.offset, NAT_ZONE.bits)
"""The `ct` zone operand for a local port's NAT entries, which is read from the register NAT_ZONE.

The register has the sending port's zone until a local receiving port is chosen, and then that port's.
"""

_UNTRACKED = {"ct_state": (0, State.TRACKED)}
EXPIRED_FRAGMENT_MATCH = {"ct_state": (State.INVALID, State.TRACKED | State.INVALID)}
"""The match (`ct_state=+inv-trk`) for IP fragments whose reassembly has timed out, which are dropped.

The userspace datapath releases them along with the next packet that passes conntrack.
"""
_AdmitTable = type[EgressAdmitTable] | type[IngressAdmitTable]
_FILTER_STAGES: tuple[tuple[RulesTable, _AdmitTable, Table, Bits], ...] = (
    (EgressRulesTable, EgressAdmitTable, Table.GATEWAY, ZONE_OF_SENDER),
    (IngressRulesTable, IngressAdmitTable, Table.RESTORE, ZONE_OF_RECEIVER),
)
"""The egress and the ingress stage of security groups.

Each has the table of the rules, the table that commits allowed connections, the table in which allowed
packets continue, and the conntrack zone.
"""

_EXPIRED_FRAGMENT_PRIORITIES = tuple(
    priority
    for table in DECLARATIONS.values()
    for priority in table.declared
    if isinstance(priority, Priority) and priority.number == EXPIRED_FRAGMENTS
)
"""For each table that follows a `ct` action: the priority that drops fragments whose reassembly timed out."""


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the conntrack flows that make security groups stateful, which are the same on every host.

    They send the IP packets of ports with security groups through conntrack, drop invalid packets and
    timed-out fragments, allow ICMP errors about known connections, and commit allowed connections. Fragments
    are held until their datagram is whole, because only the first has L4 ports for the rules to match.
    """
    yield EgressTable.UNFILTERED.flow(match(**POLICY.is_(0)), goto(Table.GATEWAY))
    to_rules = apply(ct(zone=ZONE_OF_SENDER, table=Table.EGRESS_RULES))
    for eth_type in IP_TYPES:
        yield EgressTable.STATEFUL.flow(match(eth_type=eth_type), to_rules)
    for priority in _EXPIRED_FRAGMENT_PRIORITIES:
        yield priority.flow(match(**EXPIRED_FRAGMENT_MATCH), b"")
    for rules, admit, next_table, zone in _FILTER_STAGES:
        commit = clone(ct(commit=True, zone=zone))
        yield rules.INVALID.flow(match(**INVALID), b"")
        # ICMP errors (PMTU discovery, a closed port) belong to the connection that they quote.
        yield rules.RELATED.flow(match(**RELATED), goto(next_table))
        for eth_type in IP_TYPES:
            yield rules.LATER_FRAGMENT.flow(match(eth_type=eth_type, **LATER_FRAGMENT), ADMIT[rules.table])
            commit_fragment = instructions(apply(NEEDS_REASSEMBLY.set(1), commit), goto(next_table))
            yield admit.FRAGMENT.flow(match(eth_type=eth_type, **FRAGMENT), commit_fragment)
            stateless_fragment = match(eth_type=eth_type, **FRAGMENT, **_UNTRACKED)
            yield admit.STATELESS_FRAGMENT.flow(
                stateless_fragment, instructions(apply(NEEDS_REASSEMBLY.set(1)), goto(next_table))
            )
            commit_new = instructions(apply(commit), goto(next_table))
            yield admit.NEW.flow(match(eth_type=eth_type, **NEW), commit_new)
    yield from _reassembly_flows()


def _reassembly_flows() -> Iterator[Flow]:
    """Yield the flows that hold IP fragments in conntrack, so that none leaves if a rule denies the first.

    They match the flag NEEDS_REASSEMBLY, which fragments get after the rules. Conntrack releases all
    fragments with the last one, and they all get that fragment's actions. So they wait before the tunnel's
    MTU check, before multicast replication, before output to a local port, and before a ping is answered,
    which changes the ICMP type only in the first fragment.

    They wait in the NAT zone of the local receiver if one is chosen, and else in the sender's. The policy
    zone has already seen them, and would count them as duplicates.
    """
    for eth_type in IP_TYPES:
        needs_reassembly: dict[str, Value] = {"eth_type": eth_type, **NEEDS_REASSEMBLY.is_(1)}
        for priority, destination in (
            (L2Table.REASSEMBLE_MULTICAST, MULTICAST),
            (TransportTable.REASSEMBLE, {}),
            (LocalTable.REASSEMBLE, {}),
        ):
            reassemble = apply(NEEDS_REASSEMBLY.set(0), ct(zone=ZONE_OF_NAT, table=priority.table))
            yield priority.flow(match(**needs_reassembly, **destination), reassemble)
        # This priority is below those for a backend's replies, which pass conntrack anyway.
        reassemble = apply(ct(zone=ZONE_OF_NAT, table=Table.DELIVER))
        yield RestoreTable.REASSEMBLE.flow(match(**needs_reassembly), reassemble)
    yield LocalTable.UNTRACKED_FRAGMENT.flow(
        match(eth_type=ETH_IPV6, **FRAGMENT, **_UNTRACKED), apply(ct(zone=ZONE_OF_NAT, table=Table.LOCAL))
    )


class PortFilter(NamedTuple):
    """The values that a flow needs to apply a local port's security groups to a packet.

    `policy` is the number of the port's policy (its combination of groups); 0 means that it has no groups.
    `domain` is the VNI of the routing domain in which addresses are matched against the members of remote
    groups; with 0, no address counts as a member. `is_stateful` is false if one of the groups is stateless,
    so that packets skip conntrack.
    """

    policy: int = 0
    domain: int = 0
    is_stateful: bool = True

    @property
    def marks(self) -> bytes:
        """Return the actions that select a port's security group rules; empty if it has no groups.

        They load POLICY with the number of the port's policy, and DOMAIN with the VNI of its routing domain.
        """
        return POLICY.set(self.policy) + DOMAIN.set(self.domain) if self.policy else b""


UNFILTERED = PortFilter()


def filter_of(lens: Lens, endpoint: ResolvedEndpoint) -> PortFilter | None:
    """Return the register values that select a local endpoint's security group rules.

    Return `UNFILTERED` if it has no groups. Return None while one of its groups or its routing domain is
    unknown, or its policy has no number yet; the port must then pass no packet.
    """
    if not endpoint.policy:
        return UNFILTERED
    policy_number, domain = lens.policy_number(endpoint.policy), lens.domain(endpoint.network)
    are_known = all(lens.group(group) is not None for group in endpoint.groups)
    if not policy_number or not domain or not are_known:
        return None
    return PortFilter(policy_number, domain, is_stateful(lens, endpoint.groups))


def receiver_actions(ofport: int) -> bytes:
    """Return the actions that select the local port `ofport` as a packet's receiver, without sending it yet.

    They store the port in OUT_PORT, and the conntrack zone of its NAT entries in NAT_ZONE.
    """
    return OUT_PORT.set(ofport) + NAT_ZONE.set(nat_zone(ofport))


def ingress_policy_actions(ofport: int, port_filter: PortFilter) -> bytes:
    """Return the actions that send an IP packet to the ingress security group rules of the port `ofport`.

    They make that port the receiver, and select the rules by `port_filter`, which should be that of a
    filtered port. The packet first passes conntrack in the port's policy zone, unless one of the groups is
    stateless.
    """
    to_conntrack = ct(zone=ZONE_OF_RECEIVER, table=Table.INGRESS_RULES)
    return (
        port_filter.marks
        + receiver_actions(ofport)
        + (to_conntrack if port_filter.is_stateful else resubmit(Table.UNTRACKED))
    )
