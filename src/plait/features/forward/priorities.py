"""The flow priorities of `plait forward`, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InResolve(Priorities, table=Table.RESOLVE):
    REPLY = Priority(81)
    """An endpoint's reply in a connection of `plait forward` gets the endpoint's alias as its source, and
    goes by DELIVER to the host services."""


PRIORITIES = (InResolve,)
