"""Copies of packets for `plait observe`, which reports the packets that the switch drops or allows.

While the command runs, each flow that drops, allows or outputs packets gets a tap: a first action that copies
the packet to the table OBSERVE. The registers TAP and CAUSE record the flow's decision and its cause.

    actions of a flow   -->   clone(set TAP and CAUSE, resubmit OBSERVE), the same actions

Rule 1: a tap changes neither the match of its flow nor the packet, so no verdict and no counter changes.
Rule 2: a drop is recognised by the flow's instructions, so the modules that build flows need no code for
taps, and no drop can be missed.
"""

from enum import IntFlag
from functools import lru_cache
from hashlib import blake2b

import msgspec

from plait.apps.security_groups import default_verdict
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.pipeline import UNFOLLOWED, Table
from plait.flows.priority import EXPIRED_FRAGMENTS
from plait.flows.punt import Punt
from plait.flows.reasons import asks_for_own_address
from plait.flows.registers import CAUSE, OVERSIZE, TAP
from plait.flows.tables.admission import PortSecurityTable
from plait.model.health.observation import Cause, Reason
from plait.model.security.policy import Direction, Rule
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.wire.openflow.actions import clone, decode_instructions, goto, resubmit
from plait.wire.openflow.instructions import with_first_action
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.parsed import Action, ApplyActions, Controller, GotoTable, Output, OutputReg


class Tap(IntFlag):
    """The flags that record what a flow did with a packet that it copied for `plait observe`.

    The copy carries them in the register TAP, whose lowest 8 bits are the number of the flow's table.
    """

    DROP = 1 << 8
    ALLOW = 1 << 9
    STEP = 1 << 10
    """The flow received or output the packet, and made no decision to drop or allow it.
    Only live traces, which follow one injected packet, report such steps."""
    AT_RECEIVER = 1 << 11
    """The packet was dropped or allowed at its destination port, whose number is in the register OUT_PORT.
    Without this flag, the decision is attributed to the input port."""
    FROM_PORT = 1 << 12
    """The packet came from a local endpoint's port, so source filters match it by that port and not by its
    address, which may be spoofed. The table OBSERVED_SENDER sets this flag."""
    COPIED = 1 << 13
    """The packet, unicast or multicast, was observed after L2, which replicates multicast for each receiver.
    OBSERVE ignores multicast packets with this flag, because observing hundreds of replicas would exceed the
    switch's limits for one packet. It keeps those from INGRESS_RULES that have passed conntrack."""


_REASON_BY_PUNT: dict[int, Reason] = {
    Punt.TOO_BIG: Reason.TOO_BIG,
    Punt.TTL_EXPIRED: Reason.TTL_EXPIRED,
    Punt.NO_ROUTE: Reason.NO_ROUTE,
    Punt.NO_HOST: Reason.UNKNOWN_ADDRESS,
    Punt.NO_PORT: Reason.PORT_CLOSED,
    Punt.UNANSWERED: Reason.UNKNOWN_ADDRESS,
    Punt.REFUSED: Reason.PORT_SECURITY,
    Punt.SCREENED: Reason.NOT_ADMITTED,
    Punt.UNKNOWN_VTEP: Reason.NOT_ADMITTED,
}
"""The drop reason that `plait observe` reports for packets that a flow sends to the agent instead of
forwarding them, such as those with an expired TTL. Requests that the agent serves, such as DHCP, are not
drops and have no entry."""
_TABLES_BY_DROP_REASON = {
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
_DROP_REASON_BY_TABLE: dict[int, Reason] = {
    table: reason for reason, tables in _TABLES_BY_DROP_REASON.items() for table in tables
}
_OUTPUT_REASON_BY_TABLE: dict[int, Reason] = {
    Table.ENCAPSULATE: Reason.TUNNELLED,
    Table.DIRECT: Reason.SENT_DIRECTLY,
    Table.UPLINK: Reason.LEFT,
    Table.L2: Reason.LEFT,
    Table.LOCAL: Reason.ANSWERED,
    Table.LARGE_ECHO: Reason.ANSWERED,
    Table.DELIVER: Reason.DELIVERED,
}
_RULE_TABLES = (Table.EGRESS_RULES, Table.INGRESS_RULES)
_RECEIVER_TABLES = (Table.INGRESS_RULES, Table.RESTORE, Table.DELIVER, Table.PLUGIN_INGRESS)

DROP_CAUSES: tuple[Cause, ...] = tuple(
    map(
        Cause,
        (Reason.OTHER, *_TABLES_BY_DROP_REASON, Reason.NO_IPV6_ADDRESS, Reason.TOO_BIG, Reason.TTL_EXPIRED),
    )
)
"""The causes of drops that `plait observe` reports, except security groups' rules and default actions."""


def rule_cause(rule: Rule) -> Cause:
    """Return the cause that `plait observe` reports when a security group rule allows or drops a packet."""
    return Cause(Reason.RULE, rule.direction, rule.group, rule.name)


def cause_digest(cause: Cause) -> int:
    """Return the 64-bit hash that identifies why a packet was dropped or allowed, for the register CAUSE.

    With a hash, no numbers need to be allocated to causes.
    """
    return int.from_bytes(blake2b(msgspec.json.encode(cause), digest_size=8).digest(), "big")


def tapped_instructions(lens: Lens, owner: Key, flow: Flow, wanted: Tap) -> bytes:
    """Return a flow's instructions, with a first action that copies the packet for `plait observe`.

    The copy goes to the table OBSERVE, with the flow's decision and its cause in registers. `wanted` selects
    the flows that copy: those that drop, that allow, or that receive or output (`Tap.STEP`). Other flows'
    instructions stay unchanged. `owner` is the object that the flow was compiled for, such as a rule.
    """
    classified = _classify(lens, owner, flow)
    if classified is None or not classified[0] & wanted:
        return flow.instructions
    bits, cause = classified
    if flow.table in _RECEIVER_TABLES:
        bits |= Tap.AT_RECEIVER
    if flow.table > Table.L2:
        bits |= Tap.COPIED
    tap = clone(TAP.set(int(bits) | flow.table), CAUSE.set(cause_digest(cause)), resubmit(Table.OBSERVE))
    return with_first_action(tap, flow.instructions)


def _classify(lens: Lens, owner: Key, flow: Flow) -> tuple[Tap, Cause] | None:
    """Return what a flow does with its packets and why, as `plait observe` reports it.

    The flag is `Tap.DROP`, `Tap.ALLOW`, or `Tap.STEP` for a flow that receives or outputs packets. Return
    None for any other flow. `owner` is the object that the flow was compiled for, such as a security group
    rule.
    """
    # Expired fragments leave conntrack with the registers of any other packet, even another project's.
    if flow.priority == EXPIRED_FRAGMENTS or flow.table >= Table.OBSERVE:
        return None
    last_action = _last_action(flow.instructions)
    if flow.table in _RULE_TABLES and (cause := _policy_cause(lens, owner, flow)) is not None:
        return Tap.ALLOW if isinstance(last_action, GotoTable) else Tap.DROP, cause
    if (reason := _drop_reason(flow, last_action)) is not None:
        return Tap.DROP, Cause(reason)
    if flow.table == Table.EGRESS and flow.instructions == goto(Table.GATEWAY):
        return Tap.ALLOW, Cause(Reason.NO_GROUP, Direction.EGRESS)
    if flow.table == Table.RESTORE:
        # Packets to ports with security groups pass RESTORE, too: the agent discards those samples.
        return Tap.ALLOW, Cause(Reason.NO_GROUP, Direction.INGRESS)
    if flow.table in (Table.CLASSIFY, Table.SCREEN, Table.DIRECT_JOINED) and isinstance(
        last_action, GotoTable
    ):
        # A packet sent without a tunnel counts as received once its endpoints' addresses are restored.
        is_unknown = last_action.table in (Table.SCREEN, Table.TUNNEL_SENDERS, Table.DIRECT_FROM, *UNFOLLOWED)
        return None if is_unknown else (Tap.STEP, Cause(Reason.RECEIVED))
    if flow.table == Table.UPLINK or (
        flow.table in _OUTPUT_REASON_BY_TABLE and isinstance(last_action, Output | OutputReg)
    ):
        return Tap.STEP, Cause(_OUTPUT_REASON_BY_TABLE[flow.table])
    return None


@lru_cache(maxsize=256)
def _last_action(instructions: bytes) -> Action | GotoTable | None:
    """Return the final action or `goto_table` of encoded instructions, or None if they have neither."""
    for instruction in reversed(decode_instructions(instructions)):
        if isinstance(instruction, GotoTable):
            return instruction
        if isinstance(instruction, ApplyActions) and instruction.actions:
            return instruction.actions[-1]
    return None


def _policy_cause(lens: Lens, owner: Key, flow: Flow) -> Cause | None:
    """Return the security group rule or default action that a flow implements, as a cause to report.

    `owner` is the object that the flow was compiled for. If it is a rule, the cause is that rule. If it is a
    policy, the cause is the default action of the deciding group. For any other owner, return None.
    """
    if owner.kind == "rule" and (rule := lens.rule(owner.id)) is not None:
        return rule_cause(rule)
    if owner.kind != "policy":
        return None
    state = decode_match(flow.match)["ct_state"]
    is_reply = isinstance(state, tuple) and bool(state[0] & State.REPLY)
    direction = Direction.INGRESS if (flow.table == Table.INGRESS_RULES) != is_reply else Direction.EGRESS
    _, group = default_verdict([lens.group(id) for id in owner.id.split(",")], direction)
    return Cause(Reason.DEFAULT, direction, group)


def _drop_reason(flow: Flow, last_action: Action | GotoTable | None) -> Reason | None:
    """Return the reason for which a flow drops its packets, or None if it does not drop them.

    `last_action` is the flow's final action or `goto_table`; None means that it has neither, and so drops. A
    packet that goes to the agent counts as dropped if `_REASON_BY_PUNT` lists the reason. Also return None
    for the drop of an ARP or ND packet by which an endpoint probes or announces its own address, because the
    endpoint expects no reply.
    """
    if isinstance(last_action, Controller):
        return _REASON_BY_PUNT.get(last_action.userdata[0])
    if last_action is not None or asks_for_own_address(flow):
        return None
    if flow.table == Table.PORT_SECURITY and flow.priority == PortSecurityTable.NO_IPV6.number:
        return Reason.NO_IPV6_ADDRESS
    if flow.table == Table.ENCAPSULATE and OVERSIZE.field in decode_match(flow.match):
        return Reason.TOO_BIG
    return _DROP_REASON_BY_TABLE.get(flow.table, Reason.OTHER)
