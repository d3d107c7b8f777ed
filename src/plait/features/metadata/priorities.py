"""The flow priorities of the metadata service, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InHost(Priorities, table=Table.HOST):
    RESET = Priority(110)
    """A TCP reset from the metadata port is dropped, so that the guest retries while no agent listens."""


class InResolve(Priorities, table=Table.RESOLVE):
    ADDRESS = Priority(95)
    """A guest's request for the metadata address gets the MAC of the host services, and goes to ANSWER."""
    REQUEST = Priority(80)
    """A guest's HTTP packet to the metadata address passes a rate limit, gets the guest's alias as its
    source, and goes by DELIVER to the host services."""


PRIORITIES = (InHost, InResolve)
