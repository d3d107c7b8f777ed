"""Taps: while a host is observed, each flow that decides shows its packets to the table OBSERVE first.

    actions of a flow   -->   clone(set TAP and CAUSE, resubmit OBSERVE), the same actions

Rule 1: a tap changes neither the match of its flow nor the packet, so no verdict and no counter changes.
Rule 2: a drop is recognised by the flow's instructions, so apps know nothing of taps and can't forget one.
"""

from enum import IntFlag
from functools import lru_cache
from hashlib import blake2b

import msgspec

from plait.apps.security_groups import decision
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.pipeline import UNFOLLOWED, Table
from plait.flows.priority import EXPIRED_FRAGMENTS
from plait.flows.punt import Punt
from plait.flows.reasons import asks_for_own_address
from plait.flows.registers import CAUSE, OVERSIZE, TAP
from plait.flows.tables.admission import PortSecurityTable
from plait.model.observation import Cause, Reason
from plait.model.policy import Direction, Rule
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.wire.openflow.actions import clone, decode_instructions, goto, resubmit
from plait.wire.openflow.instructions import with_first_action
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.parsed import Action, ApplyActions, Controller, GotoTable, Output, OutputReg


class Tap(IntFlag):
    """The bits of the register TAP; its lowest 8 are the table of the tapped flow."""

    DROP = 1 << 8
    ALLOW = 1 << 9
    STEP = 1 << 10
    """The flow decides nothing; only probes report it."""
    AT_RECEIVER = 1 << 11
    """OUT_PORT is the port that the decision is made for. Otherwise that is the port where it came in."""
    FROM_PORT = 1 << 12
    """A port of this host sent it, whichever source address it has. OBSERVED_SENDER sets this bit."""
    COPIED = 1 << 13
    """A multicast packet is one of many copies here."""


_OF_PUNT: dict[int, Reason] = {
    Punt.TOO_BIG: Reason.TOO_BIG,
    Punt.TTL_EXPIRED: Reason.TTL_EXPIRED,
    Punt.NO_ROUTE: Reason.NO_ROUTE,
    Punt.NO_HOST: Reason.UNKNOWN_ADDRESS,
    Punt.NO_PORT: Reason.PORT_CLOSED,
    Punt.UNANSWERED: Reason.UNKNOWN_ADDRESS,
    Punt.REFUSED: Reason.PORT_SECURITY,
    Punt.SCREENED: Reason.NOT_ADMITTED,
}
"""Packets that the agent receives, but neither serves nor forwards."""
_TABLES_OF = {
    Reason.NOT_ADMITTED: (
        *(Table.CLASSIFY, Table.BORDER, Table.BORDER_TO),
        *(Table.DIRECT_FROM, Table.DIRECT_TO, Table.DIRECT_JOINED),
    ),
    Reason.PORT_SECURITY: (Table.PORT_SECURITY,),
    Reason.UNKNOWN_ADDRESS: (Table.RESOLVE, Table.ENTER, Table.ENTER_FIT),
    Reason.NO_CONNECTION: (
        *(Table.BACKEND, Table.EGRESS, Table.EGRESS_RULES),
        *(Table.EXIT_NEW, Table.ENTER_BACKEND, Table.INGRESS_RULES),
    ),
    Reason.NO_BACKEND: (Table.SLOT, Table.OTHER_BACKEND, Table.ENTER_SLOT, Table.ENTER_OTHER_SLOT),
    Reason.CHAIN: (Table.CHAIN, Table.CHAIN_END),
    Reason.NO_ROUTE: (Table.ROUTE, Table.NEXT_HOP),
    Reason.NO_WAY_OUT: (Table.EXIT, Table.LEAVE, Table.OUTSIDE),
    Reason.PORT_CLOSED: (Table.LOCAL, Table.LARGE_ECHO),
    Reason.UNKNOWN_DESTINATION: (Table.L2, Table.COPIES),
    Reason.NO_TUNNEL: (Table.TRANSPORT, Table.ENCAPSULATE),
    Reason.LOOP: (Table.DELIVER,),
}
_OF_TABLE: dict[int, Reason] = {table: reason for reason, tables in _TABLES_OF.items() for table in tables}
_OF_OUTPUT: dict[int, Reason] = {
    Table.ENCAPSULATE: Reason.TUNNELLED,
    Table.DIRECT: Reason.SENT_DIRECTLY,
    Table.UPLINK: Reason.LEFT,
    Table.L2: Reason.LEFT,
    Table.LOCAL: Reason.ANSWERED,
    Table.LARGE_ECHO: Reason.ANSWERED,
    Table.DELIVER: Reason.DELIVERED,
}
_RULES = (Table.EGRESS_RULES, Table.INGRESS_RULES)
_AT_RECEIVER = (Table.INGRESS_RULES, Table.RESTORE, Table.DELIVER, Table.PLUGIN_INGRESS)

DROPS: tuple[Cause, ...] = tuple(
    map(Cause, (Reason.OTHER, *_TABLES_OF, Reason.NO_IPV6_ADDRESS, Reason.TOO_BIG, Reason.TTL_EXPIRED))
)
"""All causes of drops besides rules and defaults."""


def cause_of(rule: Rule) -> Cause:
    """Return the cause of a rule's verdicts."""
    return Cause(Reason.RULE, rule.direction, rule.group, rule.name)


def number_of(cause: Cause) -> int:
    """Return the value of the register CAUSE: a digest of 64 bits, so that nothing is allocated."""
    return int.from_bytes(blake2b(msgspec.json.encode(cause), digest_size=8).digest(), "big")


def tapped(lens: Lens, owner: Key, flow: Flow, wanted: Tap) -> bytes:
    """Return the instructions of a flow of `owner`, with a tap if it is of a `wanted` kind."""
    found = _classify(lens, owner, flow)
    if found is None or not found[0] & wanted:
        return flow.instructions
    bits, cause = found
    if flow.table in _AT_RECEIVER:
        bits |= Tap.AT_RECEIVER
    if flow.table > Table.L2:
        bits |= Tap.COPIED
    tap = clone(TAP.set(int(bits) | flow.table), CAUSE.set(number_of(cause)), resubmit(Table.OBSERVE))
    return with_first_action(tap, flow.instructions)


def _classify(lens: Lens, owner: Key, flow: Flow) -> tuple[Tap, Cause] | None:
    # Expired fragments leave a tracker with the registers of any other packet, even another project's.
    if flow.priority == EXPIRED_FRAGMENTS or flow.table >= Table.OBSERVE:
        return None
    last = _last_action(flow.instructions)
    if flow.table in _RULES and (cause := _of_policy(lens, owner, flow)) is not None:
        return Tap.ALLOW if isinstance(last, GotoTable) else Tap.DROP, cause
    if (reason := _of_drop(flow, last)) is not None:
        return Tap.DROP, Cause(reason)
    if flow.table == Table.EGRESS and flow.instructions == goto(Table.GATEWAY):
        return Tap.ALLOW, Cause(Reason.NO_GROUP, Direction.EGRESS)
    if flow.table == Table.RESTORE:
        # Packets to ports in groups pass here, too: the agent leaves those out.
        return Tap.ALLOW, Cause(Reason.NO_GROUP, Direction.INGRESS)
    if flow.table in (Table.CLASSIFY, Table.SCREEN, Table.DIRECT_JOINED) and isinstance(last, GotoTable):
        # A direct packet counts as received when it has its endpoints' addresses again.
        is_unknown = last.table in (Table.SCREEN, Table.DIRECT_FROM, *UNFOLLOWED)
        return None if is_unknown else (Tap.STEP, Cause(Reason.RECEIVED))
    if flow.table == Table.UPLINK or (flow.table in _OF_OUTPUT and isinstance(last, Output | OutputReg)):
        return Tap.STEP, Cause(_OF_OUTPUT[flow.table])
    return None


@lru_cache(maxsize=256)
def _last_action(instructions: bytes) -> Action | GotoTable | None:
    for part in reversed(decode_instructions(instructions)):
        if isinstance(part, GotoTable):
            return part
        if isinstance(part, ApplyActions) and part.actions:
            return part.actions[-1]
    return None


def _of_policy(lens: Lens, owner: Key, flow: Flow) -> Cause | None:
    if owner.kind == "rule" and (rule := lens.rule(owner.id)) is not None:
        return cause_of(rule)
    if owner.kind != "policy":
        return None
    state = decode_match(flow.match)["ct_state"]
    is_answer = isinstance(state, tuple) and bool(state[0] & State.REPLY)
    direction = Direction.INGRESS if (flow.table == Table.INGRESS_RULES) != is_answer else Direction.EGRESS
    _, group = decision([lens.group(id) for id in owner.id.split(",")], direction)
    return Cause(Reason.DEFAULT, direction, group)


def _of_drop(flow: Flow, last: Action | GotoTable | None) -> Reason | None:
    if isinstance(last, Controller):
        return _OF_PUNT.get(last.userdata[0])
    if last is not None or asks_for_own_address(flow):
        return None
    if flow.table == Table.PORT_SECURITY and flow.priority == PortSecurityTable.NO_IPV6.number:
        return Reason.NO_IPV6_ADDRESS
    if flow.table == Table.ENCAPSULATE and OVERSIZE.field in decode_match(flow.match):
        return Reason.TOO_BIG
    return _OF_TABLE.get(flow.table, Reason.OTHER)
