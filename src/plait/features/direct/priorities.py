"""The flow priorities of the transport `direct`, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority


class InClassify(Priorities, table=Table.CLASSIFY):
    UNDERLAY_REQUEST = Priority(130)
    """An ARP or ND request from the uplink for one of this host's direct addresses goes to ANSWER."""
    FROM_UPLINK = Priority(120)
    """A frame from the uplink to the MAC of this host's direct addresses goes to DIRECT_FROM."""


class InDirectFrom(Priorities, table=Table.DIRECT_FROM):
    CONNECTION_RESET = Priority(220)
    """A numbered connection's TCP reset is treated as by `CONNECTION`, and the agent gets a copy."""
    CONNECTION = Priority(200)
    """A packet of a numbered connection gets both of its ends back, and goes to DIRECT_JOINED."""
    GATEWAY_REPLY = Priority(200)
    """An ARP or ND reply of the underlay's gateway goes to the agent, which learns its MAC."""
    PROBE = Priority(110)
    """Another host's probe of the direct path returns to that host."""
    PROBE_REPLY = Priority(110)
    """The reply to this host's probe goes to the agent."""
    UNKNOWN_NUMBER = Priority(110)
    """A packet with a connection number that has no flow goes to the agent."""
    MESSAGE = Priority(110)
    """Another host's message about a connection number goes to the agent."""
    SENDER = Priority(100)
    """A packet from a remote endpoint's direct address gets that endpoint's address, MAC and SENDER, and goes
    to DIRECT_TO."""


class InDirectTo(Priorities, table=Table.DIRECT_TO):
    RECEIVER = Priority(100)
    """A packet to a local endpoint's direct address is restored, gets NETWORK and FROM_TUNNEL, and goes to
    DIRECT_JOINED."""


class InDirectJoined(Priorities, table=Table.DIRECT_JOINED):
    JOINED = Priority(100)
    """A packet within one direct network, or between two that routers join, goes to L2; a routed one gets the
    MAC of the first router on the receiver's network as its source."""


class InL2(Priorities, table=Table.L2):
    REMOTE_ENDPOINT = Priority(105)
    """A packet to a remote endpoint with a direct address gets its VTEP, RECEIVER_NUMBER and an MTU check,
    and goes to DIRECT_SENDER."""


class InDirectSender(Priorities, table=Table.DIRECT_SENDER):
    NEEDS_TUNNEL = Priority(200)
    """A fragment, or a packet with a TTL of 1 or 255, goes to TRANSPORT."""
    SENDER = Priority(100)
    """A packet from a local endpoint with a direct address gets SENDER_NUMBER, and goes to DIRECT."""


class InDirect(Priorities, table=Table.DIRECT):
    OVERSIZE = Priority(300)
    """A packet with OVERSIZE goes to ENCAPSULATE, which has the agent send an ICMP error."""
    CONNECTION_RESET = Priority(220)
    """A numbered connection's TCP reset is treated as by `CONNECTION`, and the agent gets a copy."""
    CONNECTION_FIN = Priority(210)
    """A numbered connection's TCP FIN is treated as by `CONNECTION`, and the agent gets a copy."""
    CONNECTION = Priority(200)
    """A packet of a numbered connection is rewritten and leaves by the uplink, or goes to TRANSPORT if the
    hosts could agree on no number."""
    NEW_CONNECTION = Priority(110)
    """The first packet of a connection that needs a number goes to the agent."""
    TO_HOST = Priority(100)
    """A packet gets the addresses of SENDER_NUMBER and RECEIVER_NUMBER in the hosts' ranges, and leaves by
    the uplink."""


PRIORITIES = (InClassify, InDirectFrom, InDirectTo, InDirectJoined, InL2, InDirectSender, InDirect)
