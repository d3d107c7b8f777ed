"""The flow priorities of per-port limits, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority

_LIMIT_REACHED = "the port holds too many connections, and opens no more"


class InBackend(Priorities, table=Table.BACKEND):
    CONNECTION_LIMIT = Priority(63000, reason=_LIMIT_REACHED)
    """A new connection in the NAT zone of a port that has reached its connection limit is dropped."""


class InEgressRules(Priorities, table=Table.EGRESS_RULES):
    CONNECTION_LIMIT = Priority(63000, reason=_LIMIT_REACHED)
    """A new connection of a sender that has reached its connection limit is dropped."""


class InExitNew(Priorities, table=Table.EXIT_NEW):
    CONNECTION_LIMIT = Priority(63000, reason=_LIMIT_REACHED)
    """A new connection of a sender that has reached its connection limit is dropped."""


class InIngressRules(Priorities, table=Table.INGRESS_RULES):
    CONNECTION_LIMIT = Priority(63000, reason=_LIMIT_REACHED)
    """A new connection to a receiver that has reached its connection limit is dropped."""


class InAsk(Priorities, table=Table.ASK):
    THROTTLED_PORT = Priority(110)
    """A packet of a flooding port passes that port's own meter, and is paused for the agent."""


class InShare(Priorities, table=Table.SHARE):
    THROTTLED_PORT = Priority(100)
    """A packet of a port that floods the agent passes that port's own meter, which drops the excess."""


PRIORITIES = (InBackend, InEgressRules, InExitNew, InIngressRules, InAsk, InShare)
