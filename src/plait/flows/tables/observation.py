"""Observation: while `plait observe` runs, each flow that decides sends a copy of its packets here. These
tables are otherwise empty."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, TableDeclaration
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class ObserveTable(TableDeclaration, table=Table.OBSERVE):
    """A copy, whose verdict is in TAP and CAUSE, is offered to each running observation."""

    matches = "reg4 ct_state eth_dst"
    next_tables = (
        Table.OBSERVED_SENDER,
        Table.OBSERVED_DOMAIN,
        Table.OBSERVED_PROJECT,
        Table.OBSERVED_TRAFFIC,
    )
    miss = "the copy is not observed"

    TRACKED_COPY = Priority(30)
    """A packet that INGRESS_RULES has decided after conntrack is treated as by `EVERY_COPY`, even if it is
    multicast."""
    MULTICAST_COPY = Priority(20)
    """Any other copy of multicast after L2 is ignored, because hundreds of them would exceed the switch's
    limits."""
    EVERY_COPY = Priority(10)
    """A copy passes OBSERVED_SENDER and OBSERVED_DOMAIN, and goes to OBSERVED_PROJECT once for each
    observation, or to OBSERVED_TRAFFIC for a live trace."""


class ObservedSenderTable(TableDeclaration, table=Table.OBSERVED_SENDER):
    """A subroutine that marks the copies of packets from local ports, which filters match by port and not by
    address.
    """

    matches = "in_port"
    miss = "return to OBSERVE"

    LOCAL_PORT = Priority(100)
    """A copy from a local port gets the bit `FROM_PORT` in TAP."""


class ObservedDomainTable(TableDeclaration, table=Table.OBSERVED_DOMAIN):
    """A subroutine that sets DOMAIN, so that filters don't confuse tenants with equal addresses."""

    matches = "reg0"
    miss = "return to OBSERVE"

    NETWORK = Priority(100)
    """A copy gets the DOMAIN of its network."""


class ObservedProjectTable(TableDeclaration, table=Table.OBSERVED_PROJECT):
    """An observation sees only the packets of its own project."""

    matches = f"reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa in_port nd_target {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.OBSERVED_SOURCE,)
    miss = "the copy is not observed"

    LOCAL_PORT = Priority(200)
    """A copy whose verdict was for a local port goes to OBSERVED_SOURCE if that port is the project's, and is
    ignored otherwise."""
    MATCH = Priority(100)
    """Any other copy in one of the project's overlay networks goes to OBSERVED_SOURCE."""


class ObservedSourceTable(TableDeclaration, table=Table.OBSERVED_SOURCE):
    """The source filter of the observation in OBSERVATION selects copies."""

    matches = f"reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa in_port nd_target {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.OBSERVED_DESTINATION,)
    miss = "the copy is not observed"

    MATCH = Priority(100)
    """A copy from a selected port or address goes to OBSERVED_DESTINATION."""


class ObservedDestinationTable(TableDeclaration, table=Table.OBSERVED_DESTINATION):
    """The observation's destination filter selects copies."""

    matches = f"reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa in_port nd_target {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.OBSERVED_ENDPOINT,)
    miss = "the copy is not observed"

    MATCH = Priority(100)
    """A copy to a selected port or address goes to OBSERVED_ENDPOINT."""


class ObservedEndpointTable(TableDeclaration, table=Table.OBSERVED_ENDPOINT):
    """The observation's filter for either end selects copies."""

    matches = f"reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa in_port nd_target {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.OBSERVED_TRAFFIC,)
    miss = "the copy is not observed"

    MATCH = Priority(100)
    """A copy from or to a selected port or address goes to OBSERVED_TRAFFIC."""


class ObservedTrafficTable(TableDeclaration, table=Table.OBSERVED_TRAFFIC):
    """The observation's filter for protocol and ports selects copies."""

    matches = f"reg0 reg1 reg4 reg8 reg11 arp_spa arp_tpa in_port nd_target {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.SAMPLE,)
    miss = "the copy is not observed"

    MATCH = Priority(100)
    """A copy with a selected protocol and port, or of a live trace's probe, goes to SAMPLE."""


class SampleTable(TableDeclaration, table=Table.SAMPLE):
    """Drops are counted by their cause, and the agent gets samples.

    Each kind of sample has a meter of its own.
    """

    matches = f"reg4 reg6 reg7 reg11 ct_state tcp_flags {PROTOCOL}"
    miss = "the copy is not observed"

    DROP_BY_CAUSE = Priority(110)
    """A copy of a dropped packet passes the meter that counts its CAUSE, and is sampled."""
    OTHER_DROP = Priority(100)
    """A copy of a drop whose cause has no meter of its own is counted with all such drops, and is sampled."""
    REPLY = Priority(50)
    """A copy of an allowed reply is ignored."""
    TCP_SYN = Priority(40)
    """A copy of an allowed TCP SYN is sampled as a new connection."""
    TCP_STREAM = Priority(30)
    """A copy of any other allowed TCP packet is sampled at a low rate."""
    NEW_CONNECTION = Priority(20)
    """A copy of the first packet of any other allowed connection is sampled as a new connection."""
    DATAGRAM = Priority(10)
    """A copy of any other allowed packet is sampled."""
    PROBE = Priority(10)
    """A copy of a live trace's probe is sampled."""
