"""The flow priorities of rules about domains, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InEgressRules(Priorities, table=Table.EGRESS_RULES):
    NARROW_CACHE = Priority(5000)
    """Packets to four unroutable addresses are dropped; the flow's mask makes the datapath cache verdicts for
    single addresses."""


class InIngressRules(Priorities, table=Table.INGRESS_RULES):
    NARROW_CACHE = Priority(5000)
    """Replies from four unroutable addresses are dropped; the flow's mask makes the datapath cache verdicts
    for single addresses."""


PRIORITIES = (InEgressRules, InIngressRules)
