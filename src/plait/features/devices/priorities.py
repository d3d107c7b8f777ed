"""The flow priorities of WireGuard devices, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority

CONFINED = "a device reaches no host, and nothing outside of Plait"


class InExit(Priorities, table=Table.EXIT):
    DEVICE = Priority(61000, reason=CONFINED)
    """A packet of a WireGuard device, such as a laptop, is dropped."""


class InL2(Priorities, table=Table.L2):
    DEVICE = Priority(61000, reason=CONFINED)
    """A WireGuard device's packet to a host's own port, or in a physical network, is dropped."""


PRIORITIES = (InExit, InL2)
