"""Turns rules into matches, in the table of their direction and, mirrored, in the other one.

A packet in its connection's original direction meets the rules of its own direction. One that comes back
meets, mirrored, those that the connection came in by: so each packet is judged by the rules as they stand
now.

    egress rule    EGRESS_RULES, ct -rpl: to the other side, to its port     --> EGRESS_ADMIT
                   INGRESS_RULES, ct +rpl: from the other side, from its port --> INGRESS_ADMIT
    ingress rule   the same with the tables exchanged

A packet without a connection (`Group.stateful`) meets the rules of its own direction alone.
"""

import msgspec

from plait.flows.address_numbers import prefix_match
from plait.flows.connection import State
from plait.flows.matches import ANSWERING, ETH_TYPES, Fields
from plait.flows.pipeline import Table
from plait.model.policy import Direction, Protocol
from plait.model.slots import Slot
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6
from plait.wire.openflow.actions import goto

DEFAULT_PRIORITY = 5
_FIRST_RULE_PRIORITY = 10

_ANSWERS = {4: {8: 0, 13: 14, 15: 16, 17: 18}, 6: {128: 129, 139: 140}}
"""The ICMP type that answers each type of request (RFC 792, RFC 950, RFC 4443, RFC 4620)."""

ONWARD: Fields = {"ct_state": (0, State.REPLY)}
"""Matches packets in their connection's original direction, and those that have none."""
FIRST: Fields = {"ct_state": (State.TRACKED | State.NEW, State.TRACKED | State.REPLY | State.NEW)}
NOT_FIRST: Fields = {"ct_state": (State.TRACKED, State.TRACKED | State.REPLY | State.NEW)}
"""Match the first packet of a connection, and the later ones in the same direction."""

ADMIT = {Table.EGRESS_RULES: goto(Table.EGRESS_ADMIT), Table.INGRESS_RULES: goto(Table.INGRESS_ADMIT)}
"""The instructions that admit a packet, by the table that decides."""


class RuleSide(msgspec.Struct, frozen=True):
    """Where a rule is looked up: a table, and a direction of a connection."""

    table: Table
    is_onward: bool

    @property
    def way(self) -> Fields:
        return ONWARD if self.is_onward else ANSWERING


_SIDES = {
    Direction.EGRESS: (RuleSide(Table.EGRESS_RULES, True), RuleSide(Table.INGRESS_RULES, False)),
    Direction.INGRESS: (RuleSide(Table.INGRESS_RULES, True), RuleSide(Table.EGRESS_RULES, False)),
}


def sides(direction: Direction) -> tuple[RuleSide, RuleSide]:
    """The two places where rules of a direction are looked up: onward and back."""
    return _SIDES[direction]


def priority_of(rank: int) -> int:
    """The OpenFlow priority of a rule's rank: what allows and what denies never share one."""
    return _FIRST_RULE_PRIORITY + rank


def traffic(slot: Slot, side: RuleSide) -> Fields | None:
    """Return a piece of traffic as `side` sees it; None for the reply to ICMP that has none."""
    fields: Fields = {"eth_type": ETH_TYPES[slot.family]}
    match slot.protocol:
        case Protocol.ANY:
            return fields
        case Protocol.ICMP:
            return _icmp(slot, side, fields)
    fields["ip_proto"] = slot.protocol.number
    if slot.ports is not None:
        fields[f"{slot.protocol}_{'dst' if side.is_onward else 'src'}"] = slot.ports
    return fields


def _icmp(slot: Slot, side: RuleSide, fields: Fields) -> Fields | None:
    name = "icmpv4" if slot.family == 4 else "icmpv6"
    fields["ip_proto"] = PROTO_ICMP if slot.family == 4 else PROTO_ICMPV6
    if slot.icmp_type is None:
        return fields
    if not side.is_onward:
        answer = _ANSWERS[slot.family].get(slot.icmp_type)
        if answer is None or slot.icmp_code not in (None, 0):
            return None
        fields[f"{name}_type"] = answer
    else:
        fields[f"{name}_type"] = slot.icmp_type
    if slot.icmp_code is not None:
        fields[f"{name}_code"] = slot.icmp_code
    return fields


def from_or_to(table: Table, prefix: str) -> Fields:
    """Packets whose other side, seen from the port that `table` judges for, is in a prefix or an address."""
    return {**prefix_match(prefix, "dst" if table is Table.EGRESS_RULES else "src")}
