"""The priority of its flows."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InPortSecurity(Priorities, table=Table.PORT_SECURITY):
    BLOCKED = Priority(400, reason="the address is blocked")
    """A local port's packet to a blocked address of its network is dropped."""


PRIORITIES = (InPortSecurity,)
