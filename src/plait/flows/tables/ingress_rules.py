"""Ingress rules: the receiver's host applies the receiver's security groups."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class UntrackedTable(TableDeclaration, table=Table.UNTRACKED):
    """A packet for a port with a stateless security group loses the conntrack state that earlier tables have
    left.
    """

    matches = "ct_state"
    next_tables = (Table.INGRESS_RULES,)
    miss = "clear the conntrack state, and continue to INGRESS_RULES"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""


class IngressRulesTable(TableDeclaration, table=Table.INGRESS_RULES):
    """The security groups of the receiver allow or drop the packet.

    Only IP packets for a filtered local port come here; those of the host services and of service chains skip
    the table. The previous table has set OUT_PORT, POLICY and DOMAIN for the receiver, and has passed
    conntrack in its policy zone. Established connections have no shortcut, so a changed rule also applies to
    them. A packet in its connection's original direction matches the ingress rules. A reply matches the
    egress rules, with addresses and ports reversed. If one of the port's groups is stateless, the packet
    comes from UNTRACKED without conntrack state, and matches the ingress rules even if it is a reply.

    Above the rules are the cases that no rule may override, or that rules can't evaluate: limits, conntrack's
    verdicts, senders whose groups are not known yet, and fragments without ports.
    """

    matches = (
        f"reg0 reg2 reg5 reg8 conj_id ct_state ct_zone eth_dst eth_src ip_frag {PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (Table.INGRESS_ADMIT, Table.RESTORE, Table.ASK, Table.INGRESS_LOG)
    returns = (
        Return(
            Table.INGRESS_RULES,
            "A packet is matched once more after an on-demand lookup. LOOKED_UP_SENDER prevents a second "
            "one.",
        ),
    )
    miss = "drop: no rule of the receiver's security groups allows it"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    INVALID = Priority(6000)
    """A packet that conntrack finds invalid is dropped."""
    RELATED = Priority(5900)
    """An ICMP error about a known connection goes to RESTORE."""
    LATER_FRAGMENT = Priority(5800)
    """A fragment other than the first has no ports to match, and goes to INGRESS_ADMIT, which marks it for
    reassembly."""
    RULE = PriorityRange(10, 2011)
    """A packet that a rule allows goes to INGRESS_ADMIT, and one that it denies is dropped. If a rule of its
    rank logs, the packet first passes INGRESS_LOG. A rule's rank is twice its `--priority` (0 to 1000), plus
    1 if it denies. Its flows have 10 plus that rank. A rule about a group is a conjunction of its members'
    addresses and its protocol and ports."""
    DEFAULT = Priority(5)
    """A packet that no rule matches goes to INGRESS_ADMIT if all of the receiver's groups allow by default,
    and is otherwise dropped and counted. A reply gets the default of its connection's direction. Only the
    packets of a policy that the host has not compiled yet reach the miss."""


class IngressAdmitTable(TableDeclaration, table=Table.INGRESS_ADMIT):
    """An allowed new connection is committed to the receiver's policy zone."""

    matches = f"ct_state ip_frag {PROTOCOL}"
    next_tables = (Table.RESTORE,)
    miss = "continue to RESTORE"

    STATELESS_FRAGMENT = Priority(120)
    """A fragment without conntrack state gets NEEDS_REASSEMBLY, and goes to RESTORE."""
    FRAGMENT = Priority(110)
    """Any other fragment is committed, gets NEEDS_REASSEMBLY, and goes to RESTORE."""
    NEW = Priority(100)
    """A packet of a new connection is committed, and goes to RESTORE."""


class IngressLogTable(TableDeclaration, table=Table.INGRESS_LOG):
    """A subroutine of INGRESS_RULES, which logs a packet under the most specific rule of the deciding rank.

    The rules' own flows can't log, because those of one rank may overlap, and so must have equal actions.
    A rule about a group logs only if its own conjunction has decided, whose id is in DECISION.
    """

    matches = f"reg5 reg6 reg7 ct_state {PROTOCOL} {ADDRESSES} {PORTS}"
    miss = "return to the calling table"

    RULE = PriorityRange(1, 2322)
    """The agent gets a copy of a packet that a logging rule matches; of an allowed stateful connection, only
    of the first. The priority rises with the length of the port prefix, and then with that of the address
    prefix."""
