"""Connection tracking for filtered ports: flows that all policies share.

    EGRESS, from a filtered port --> its connection, in the port's own zone --> EGRESS_RULES
    RULES: of no connection --> drop; an error about one --> on; a later fragment --> ADMIT, unjudged
    ADMIT: a new connection --> remembered

    from or to a port whose policy judges each packet by itself --> RULES, without a connection
    L2, RESTORE, TRANSPORT, LOCAL: an unjudged fragment --> a connection tracker, until all have come

Later fragments have no port numbers to judge. So each passes a connection tracker once more before it leaves
the switch. The tracker holds fragments until all have arrived: if the first was denied, none leaves. First
fragments take the same path, because a tracker reassembles only fragments that it receives itself. If a
tracker follows anyway (services, SNAT, a filtered receiver), that one is enough.

The tracker remembers a connection by a copy of its packet. The packet itself is not recirculated: Open
vSwitch's own datapath does that 6 times at most (`flows/trace.py`, rule 6).

If the first fragment was denied, the others expire after a while. Open vSwitch's userspace datapath then
appends them to the next packet that passes a tracker, from any sender. So every packet that leaves a tracker
enters a table, which drops expired fragments.

A port's ingress and egress, as its security groups require. Unknown means drop: a filtered port whose
policy is not whole yet, or has no number, passes no packet.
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
from plait.wire.openflow.actions import Bits, apply, clone, ct, goto, instructions, resubmit
from plait.wire.openflow.oxm import Value, match

ZONE_OF_SENDER = Bits("in_port", 0, 16)
ZONE_OF_RECEIVER = Bits(OUT_PORT.field, 0, 16)
"""A port's zone of the connection tracker is its OpenFlow port number."""
ZONE_OF_TRANSLATED = Bits(NAT_ZONE.field, NAT_ZONE.offset, NAT_ZONE.bits)
"""The zone of translated connections: before a policy the sender's, after a policy the receiver's."""

_UNTRACKED = {"ct_state": (0, State.TRACKED)}
OVERDUE = {"ct_state": (State.INVALID, State.TRACKED | State.INVALID)}
"""The state of expired fragments that leave a tracker; no other packet has it."""
_AdmitTable = type[EgressAdmitTable] | type[IngressAdmitTable]
_JUDGED: tuple[tuple[RulesTable, _AdmitTable, Table, Bits], ...] = (
    (EgressRulesTable, EgressAdmitTable, Table.GATEWAY, ZONE_OF_SENDER),
    (IngressRulesTable, IngressAdmitTable, Table.RESTORE, ZONE_OF_RECEIVER),
)

_AFTER_TRACKERS = tuple(
    priority
    for table in DECLARATIONS.values()
    for priority in table.declared
    if isinstance(priority, Priority) and priority.number == EXPIRED_FRAGMENTS
)


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that are the same on every host."""
    yield EgressTable.UNFILTERED.flow(match(**POLICY.is_(0)), goto(Table.GATEWAY))
    to_rules = apply(ct(zone=ZONE_OF_SENDER, table=Table.EGRESS_RULES))
    for eth_type in IP_TYPES:
        yield EgressTable.STATEFUL.flow(match(eth_type=eth_type), to_rules)
    for priority in _AFTER_TRACKERS:
        yield priority.flow(match(**OVERDUE), b"")
    for rules, admit, onward, zone in _JUDGED:
        remember = clone(ct(commit=True, zone=zone))
        yield rules.INVALID.flow(match(**INVALID), b"")
        # PMTU discovery and refusals belong to the connection that they are about.
        yield rules.RELATED.flow(match(**RELATED), goto(onward))
        for eth_type in IP_TYPES:
            yield rules.LATER_FRAGMENT.flow(match(eth_type=eth_type, **LATER_FRAGMENT), ADMIT[rules.table])
            unjudged = instructions(apply(NEEDS_REASSEMBLY.set(1), remember), goto(onward))
            yield admit.FRAGMENT.flow(match(eth_type=eth_type, **FRAGMENT), unjudged)
            alone = match(eth_type=eth_type, **FRAGMENT, **_UNTRACKED)
            yield admit.STATELESS_FRAGMENT.flow(
                alone, instructions(apply(NEEDS_REASSEMBLY.set(1)), goto(onward))
            )
            known = instructions(apply(remember), goto(onward))
            yield admit.NEW.flow(match(eth_type=eth_type, **NEW), known)
    yield from _holding()


def _holding() -> Iterator[Flow]:
    """Fragments wait here for all of their datagram.

    They leave together with the last one, and have done to them what is done to that: so they wait before a
    tunnel's size is checked, before they are copied, and before a ping is answered, which makes another type
    of the first one only. The zone is not the one where their connection was remembered: in that they would
    count as having come twice.
    """
    for eth_type in IP_TYPES:
        unjudged: dict[str, Value] = {"eth_type": eth_type, **NEEDS_REASSEMBLY.is_(1)}
        for priority, which in (
            (L2Table.REASSEMBLE_MULTICAST, MULTICAST),
            (TransportTable.REASSEMBLE, {}),
            (LocalTable.REASSEMBLE, {}),
        ):
            hold = apply(NEEDS_REASSEMBLY.set(0), ct(zone=ZONE_OF_TRANSLATED, table=priority.table))
            yield priority.flow(match(**unjudged, **which), hold)
        # Below the flow for answers of a service's backend: they go through a tracker.
        hold = apply(ct(zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
        yield RestoreTable.REASSEMBLE.flow(match(**unjudged), hold)


class PortFilter(NamedTuple):
    """Numbers of the policy that a port's packets have to pass, and of the domain that it is in; 0: none.

    `is_stateful` False: the policy judges each packet by itself, so none needs the connection tracker.
    """

    policy: int = 0
    domain: int = 0
    is_stateful: bool = True

    @property
    def marks(self) -> bytes:
        """The actions that mark a packet with policy and domain."""
        return POLICY.set(self.policy) + DOMAIN.set(self.domain) if self.policy else b""


UNFILTERED = PortFilter()


def filter_of(lens: Lens, endpoint: ResolvedEndpoint) -> PortFilter | None:
    """Return the filter of a port of this host; None while its policy is not known."""
    if not endpoint.policy:
        return UNFILTERED
    number, domain = lens.policy_number(endpoint.policy), lens.domain(endpoint.network)
    are_known = all(lens.group(group) is not None for group in endpoint.groups)
    if not number or not domain or not are_known:
        return None
    return PortFilter(number, domain, is_stateful(lens, endpoint.groups))


def receiver(ofport: int) -> bytes:
    """Return the actions that name the port of this host that a packet goes to."""
    return OUT_PORT.set(ofport) + NAT_ZONE.set(nat_zone(ofport))


def ingress_policy_actions(ofport: int, of: PortFilter) -> bytes:
    """The actions that send an IP packet to a filtered port: by its connection, if that counts, to its
    policy."""
    tracked = ct(zone=ZONE_OF_RECEIVER, table=Table.INGRESS_RULES)
    return of.marks + receiver(ofport) + (tracked if of.is_stateful else resubmit(Table.UNTRACKED))
