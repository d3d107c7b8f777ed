"""The flow priorities of on-demand lookup, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InChainEnd(Priorities, table=Table.CHAIN_END):
    LOOKUP = Priority(10)
    """A packet to an unknown endpoint waits in ASK while the agent looks it up, gets LOOKED_UP, and passes
    this table again."""


class InResolve(Priorities, table=Table.RESOLVE):
    SKIP_LOOKUP = Priority(59)
    """A request for an address that the agent has already looked up gets LOOKED_UP, and passes this table
    again."""
    LOOKUP = Priority(58)
    """An unanswered request waits in ASK while the agent looks up the address, gets LOOKED_UP, and passes
    this table again."""


class InService(Priorities, table=Table.SERVICE):
    LOOKUP = Priority(150)
    """A packet to a service with unknown backends waits in ASK while the agent looks them up, gets LOOKED_UP,
    and passes this table again."""


class InEgressRules(Priorities, table=Table.EGRESS_RULES):
    SKIP_LOOKUP = Priority(5851)
    """A packet to a known endpoint, or to an address without an owner, gets LOOKED_UP_RECEIVER, and passes
    this table again."""
    LOOKUP = Priority(5850)
    """A packet to an unknown endpoint waits in ASK while the agent looks up its groups, gets
    LOOKED_UP_RECEIVER, and passes this table again."""


class InNeighbour(Priorities, table=Table.NEIGHBOUR):
    SKIP_LOOKUP = Priority(11)
    """A packet whose next hop the agent has already looked up gets LOOKED_UP, and passes this table again."""
    LOOKUP = Priority(10)
    """A packet to an unknown next hop waits in ASK while the agent looks it up, gets LOOKED_UP, and passes
    this table again."""


class InL2(Priorities, table=Table.L2):
    HINT = Priority(12)
    """A tunnelled hint, by which another host names a sender whose packets are about to arrive, goes to the
    agent, which looks that sender up."""
    SKIP_LOOKUP = Priority(11)
    """A frame to a MAC that the agent has already looked up gets LOOKED_UP, and passes this table again."""
    LOOKUP = Priority(10)
    """Unicast to an unknown MAC, unless from a tunnel, waits in ASK while the agent looks it up, gets
    LOOKED_UP, and passes this table again."""


class InIngressRules(Priorities, table=Table.INGRESS_RULES):
    SKIP_LOOKUP = Priority(5851)
    """A packet from a known endpoint, or from an address without an owner, gets LOOKED_UP_SENDER, and passes
    this table again."""
    LOOKUP = Priority(5850)
    """A packet from an unknown endpoint waits in ASK while the agent looks up its groups, gets
    LOOKED_UP_SENDER, and passes this table again."""


class InAsk(Priorities, table=Table.ASK):
    WAIT = Priority(100)
    """Any other packet passes one of 16 shared meters, and is paused for the agent."""


PRIORITIES = (InChainEnd, InResolve, InService, InEgressRules, InNeighbour, InL2, InIngressRules, InAsk)
