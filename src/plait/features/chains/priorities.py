"""The flow priorities of service chains, table by table."""

from plait.flows.pipeline import REFUSALS, ChainRefusal, Table
from plait.flows.priority import Priorities, Priority, PriorityRange


class InPortSecurity(Priorities, table=Table.PORT_SECURITY):
    CHAINED_MAC = Priority(330, reason="only tunnels may bring a frame with the chains' source MAC")
    """A frame with the chains' source MAC is dropped, because only tunnels may bring one."""
    OPEN_PROBE = Priority(307)
    """A probe that returns from a function's port without port security goes to the agent."""
    OPEN_OWN_ADDRESS = Priority(306)
    """A packet from such a port's own address goes to RESOLVE, as from any endpoint."""
    OPEN_FORWARDED = Priority(305)
    """Any other IP unicast from such a port continues in its chain, to CHAIN or CHAIN_END."""
    PROBE = Priority(98)
    """A probe that returns from a function's port goes to the agent."""
    FORWARDED = Priority(96)
    """IP unicast that a function sends from any address but the port's own, even from an address pair,
    continues in its chain, to CHAIN or CHAIN_END."""


class InChainEnd(Priorities, table=Table.CHAIN_END):
    RECEIVER = Priority(100)
    """A packet to an endpoint's address gets that endpoint's NETWORK and MAC, and goes to L2."""


class InL2(Priorities, table=Table.L2):
    DISCOVERY = Priority(21000)
    """Unicast ND from an IPv6 classifier's port without port security loses its input port, and passes this
    table again, so that it enters no chain."""
    CLASSIFIER = PriorityRange(1000, 20999)
    """A packet that a chain's groups or classifiers match gets STEP and a hash, and goes to CHAIN. STEP is a
    reason for refusal if no router joins the functions' networks with that of a classifier's sender, or of a
    group's receiver. The priority is 1000 plus twice the distance of the chain's position from 10,000, plus 1
    for a request."""
    TO_MEMBER = Priority(210)
    """A frame with the chains' source MAC to a function's local port goes to RESTORE, past the port's
    rules."""
    MEMBER_DISCOVERY = Priority(205)
    """ARP and ND to a routing function's port without port security go to RESTORE."""
    NOT_CHAINED = Priority(200)
    """Any other frame to a function's port goes to CHAIN, which drops it, so that no sender skips a
    function."""


class InChain(Priorities, table=Table.CHAIN):
    UNJOINED_TARGET = Priority(110, reason=REFUSALS[Table.CHAIN][ChainRefusal.NOT_JOINED])
    """A packet that has just entered the chain is dropped if it is for a classifier's target whose network no
    router joins with the functions'."""
    FIRST_CHOICE = Priority(100)
    """A packet goes to the healthy member in the slot FIRST_CHOICE."""
    REFUSED = Priority(100)
    """A packet whose STEP is a reason for refusal is dropped."""
    SECOND_CHOICE = Priority(99)
    """A packet whose first slot has no healthy member goes to the member that SECOND_CHOICE selects."""


PRIORITIES = (InPortSecurity, InChainEnd, InL2, InChain)
