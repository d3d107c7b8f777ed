"""Egress rules: the sender's host applies the sender's security groups."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class EgressTable(TableDeclaration, table=Table.EGRESS):
    """A packet of a filtered port is looked up in conntrack, in the port's policy zone.

    Other senders skip the rules.
    """

    matches = f"reg5 {PROTOCOL}"
    next_tables = (Table.EGRESS_RULES, Table.GATEWAY)
    miss = "drop: the sender is filtered, and this belongs to no connection"

    UNFILTERED = Priority(100)
    """A packet of a port without security groups (POLICY is 0) goes to GATEWAY."""
    STATELESS = Priority(60)
    """An IP packet of a port with a stateless security group goes to EGRESS_RULES without conntrack state."""
    STATEFUL = Priority(50)
    """Any other IP packet passes conntrack to EGRESS_RULES."""


class EgressRulesTable(TableDeclaration, table=Table.EGRESS_RULES):
    """The security groups of the sender, whose number is in POLICY, allow or drop the packet.

    Established connections have no shortcut, so a changed rule also applies to them. A packet in its
    connection's original direction matches the egress rules. A reply matches the ingress rules, with
    addresses and ports reversed.
    """

    matches = (
        f"reg0 reg2 reg5 reg8 conj_id ct_state ct_zone eth_dst eth_src ip_frag {PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (Table.EGRESS_ADMIT, Table.GATEWAY, Table.ASK, Table.EGRESS_LOG)
    returns = (
        Return(
            Table.EGRESS_RULES,
            "A packet is matched once more after an on-demand lookup. LOOKED_UP_RECEIVER prevents a "
            "second one.",
        ),
    )
    miss = "drop: no rule of the sender's security groups allows it"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    INVALID = Priority(6000)
    """A packet that conntrack finds invalid is dropped."""
    RELATED = Priority(5900)
    """An ICMP error about a known connection goes to GATEWAY."""
    LATER_FRAGMENT = Priority(5800)
    """A fragment other than the first has no ports to match, and goes to EGRESS_ADMIT, which marks it for
    reassembly."""
    RULE = PriorityRange(10, 2011)
    """A packet that a rule allows goes to EGRESS_ADMIT, and one that it denies is dropped. If a rule of its
    rank logs, the packet first passes EGRESS_LOG. A rule's rank is twice its `--priority` (0 to 1000), plus 1
    if it denies. Its flows have 10 plus that rank. A rule about a group is a conjunction of its members'
    addresses and its protocol and ports."""
    DEFAULT = Priority(5)
    """A packet that no rule matches goes to EGRESS_ADMIT if all of the sender's groups allow by default, and
    is otherwise dropped and counted. A reply gets the default of its connection's direction. Only the packets
    of a policy that the host has not compiled yet reach the miss."""


class EgressAdmitTable(TableDeclaration, table=Table.EGRESS_ADMIT):
    """An allowed new connection is committed to the sender's policy zone."""

    matches = f"ct_state ip_frag {PROTOCOL}"
    next_tables = (Table.GATEWAY,)
    miss = "continue to GATEWAY"

    STATELESS_FRAGMENT = Priority(120)
    """A fragment without conntrack state gets NEEDS_REASSEMBLY, and goes to GATEWAY."""
    FRAGMENT = Priority(110)
    """Any other fragment is committed, gets NEEDS_REASSEMBLY, and goes to GATEWAY."""
    NEW = Priority(100)
    """A packet of a new connection is committed, and goes to GATEWAY."""


class EgressLogTable(TableDeclaration, table=Table.EGRESS_LOG):
    """A subroutine of EGRESS_RULES, which logs a packet under the most specific rule of the deciding rank.

    The rules' own flows can't log, because those of one rank may overlap, and so must have equal actions.
    A rule about a group logs only if its own conjunction has decided, whose id is in DECISION.
    """

    matches = f"reg5 reg6 reg7 ct_state {PROTOCOL} {ADDRESSES} {PORTS}"
    miss = "return to the calling table"

    RULE = PriorityRange(1, 2322)
    """The agent gets a copy of a packet that a logging rule matches; of an allowed stateful connection, only
    of the first. The priority rises with the length of the port prefix, and then with that of the address
    prefix."""
