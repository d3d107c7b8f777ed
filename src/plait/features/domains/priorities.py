"""The flow priorities of rules about domains, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InEgressRules(Priorities, table=Table.EGRESS_RULES):
    NARROW_CACHE = Priority(5000)
    """These flows exist for their mask, which makes the datapath cache a drop for one address, and not for a
    whole prefix. Otherwise the first packet to a newly resolved DNS name of a rule would be lost. They drop
    packets to 127.0.0.0, 255.0.0.0, :: and 8000::, which nobody has."""


class InIngressRules(Priorities, table=Table.INGRESS_RULES):
    NARROW_CACHE = Priority(5000)
    """Replies from 127.0.0.0, 255.0.0.0, :: and 8000::, which nobody has, are dropped. These flows exist for
    their mask, which makes the datapath cache a drop for one address only, so that a newly resolved DNS name
    of a rule loses no reply."""


PRIORITIES = (InEgressRules, InIngressRules)
