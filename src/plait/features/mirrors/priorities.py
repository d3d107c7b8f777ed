"""The flow priorities of port mirrors, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InClassify(Priorities, table=Table.CLASSIFY):
    REMOTE_COPY = Priority(100)
    """A packet in a tunnel with a mirror's VNI goes to MIRROR."""


class InDeliver(Priorities, table=Table.DELIVER):
    OWN_PACKET = Priority(103)
    """A packet to the mirrored port that it came from, such as its own multicast, is dropped, so that it is
    not copied as received."""
    MIRRORED_PORT = Priority(102)
    """A packet to a mirrored port passes the port's rate limit, is copied to MIRROR, and leaves by the
    port."""


class InMirror(Priorities, table=Table.MIRROR):
    COLLECTOR_TUNNEL = Priority(120)
    """A copy of a host's own tunnel to a collector is dropped, so that copies are not copied again."""
    FOR_TARGET = Priority(110)
    """A copy that is addressed to the target's MAC is dropped, because it would bypass the target's rules."""
    TO_TARGET = Priority(100)
    """Any other copy leaves by the target's port, or by a tunnel to the target's host or to a collector."""


PRIORITIES = (InClassify, InDeliver, InMirror)
