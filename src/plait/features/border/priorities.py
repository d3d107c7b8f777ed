"""The flow priorities of the border, table by table."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priorities, Priority, PriorityRange, expired_fragment

_CLOSED_HOST = "it came across the border, and its receiver's host does not share that border"


class InClassify(Priorities, table=Table.CLASSIFY):
    FOREIGN_VTEP = Priority(104)
    """A packet from a foreign VTEP that has announced its VNI gets NETWORK and FROM_TUNNEL, and goes to
    BORDER."""


class InBorder(Priorities, table=Table.BORDER):
    FORGED = Priority(400)
    """A packet from a MAC or an address of this cluster, or one that claims such an address, is dropped. So
    is one from a MAC by which hosts mark packets."""
    ECHO = Priority(320)
    """A tunnel echo request returns to its VTEP as a probe, and a probe goes to the agent."""
    ANNOUNCEMENT = Priority(310)
    """A broadcast ARP reply or neighbour advertisement goes to the agent, which passes it to the network's
    local ports, and may update a resolved next hop."""
    LOCAL_ADDRESS = Priority(300)
    """An ARP or ND request for a local endpoint, service or gateway gets its MAC, and goes to ANSWER."""
    FOREIGN_REPLY = Priority(300)
    """An ARP or ND reply from a MAC that BGP has announced goes to BORDER_TO."""
    FLOODED_REQUEST = Priority(260)
    """If the network has a port with unknown addresses, any other broadcast ARP or ND request goes to L2,
    which copies it to such ports on this host. The agent gets a copy of ARP, as with `OTHER_REQUEST`."""
    OTHER_REQUEST = Priority(250)
    """Any other ARP request goes to the agent, which passes a gratuitous one to the network's local ports,
    and ignores ordinary ones."""
    ROUTER_ONLY = Priority(200)
    """Any other neighbour solicitation or advertisement is dropped, and so are router advertisements, ICMP
    redirects and DHCP replies."""
    IP = Priority(100)
    """Any other IP packet has its size checked, and goes to BORDER_TO."""
    OTHER = Priority(1)
    """Any other frame is dropped and counted; on the reach plane `evpn`, whose peers are members, it goes to
    L2."""


class InResolve(Priorities, table=Table.RESOLVE):
    FOREIGN_ADDRESS = Priority(92)
    """A request for an address that BGP has announced gets the foreign machine's MAC, and goes to ANSWER."""
    UNANSWERED_IN_SHARED = Priority(58)
    """In a shared network, a local port's unanswered request goes to BORDER_FLOOD; the agent and any ports
    with unknown addresses get a copy."""


class InBorderTo(Priorities, table=Table.BORDER_TO):
    OVERSIZE = Priority(350)
    """A packet with OVERSIZE for a receiver on this host goes to the agent, which sends an ICMP error."""
    SERVICE = Priority(300)
    """A packet to a service's address passes conntrack in the network's border zone, to BORDER_BACKEND."""
    ROUTER_ADDRESS = Priority(250)
    """A packet to an address of the shared router goes to LOCAL."""
    REPLY_TO_ENDPOINT = Priority(110)
    """An ARP or ND reply to a local endpoint goes to DELIVER, past its rules."""
    REPLY_TO_PROBE = Priority(110)
    """An ARP or ND reply to this host's own request goes to the agent."""
    ROUTE = PriorityRange(100, 228)
    """A packet for the shared router goes to ROUTE if all next hops of its route are on the router's own
    interfaces, and is dropped if the route is to a peer or to the external gateway. The priority is 100 plus
    the prefix length."""
    ENDPOINT = Priority(100)
    """A packet to a local endpoint's MAC goes to L2."""
    OTHER = Priority(1)
    """Any other packet is dropped and counted; on the reach plane `evpn` it goes to L2."""


class InBorderBackend(Priorities, table=Table.BORDER_BACKEND):
    ESTABLISHED = Priority(200)
    """A packet that conntrack has translated to its backend goes to NEIGHBOUR."""
    NEW = Priority(100)
    """A new connection to one of the service's ports gets a slot by a hash, and goes to BORDER_SLOT."""
    NEW_ANY_PORT = Priority(98)
    """As `NEW`, for a service that balances all ports of a protocol."""


class InBorderSlot(Priorities, table=Table.BORDER_SLOT):
    SLOT = Priority(100)
    """A packet is committed with DNAT to the backend of its slot, and goes to NEIGHBOUR."""
    OTHER_SLOT = Priority(50)
    """A packet in a slot that has no flow yet is committed with DNAT to the first backend, and goes to
    NEIGHBOUR."""


class InBorderFlood(Priorities, table=Table.BORDER_FLOOD):
    REQUEST = Priority(100)
    """A local port's request passes the port's meter, and is copied to each foreign VTEP with an EVPN type 3
    route, unless that VTEP has announced all its addresses."""


class InExit(Priorities, table=Table.EXIT):
    FOREIGN_SENDER = Priority(60999)
    """A packet that came across the border is dropped, because foreign machines get no egress."""


class InNeighbour(Priorities, table=Table.NEIGHBOUR):
    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    ANNOUNCED = Priority(92)
    """A packet whose next hop BGP has announced gets the foreign machine's MAC, and goes to L2."""
    PROBED = Priority(91)
    """A packet whose foreign next hop this host has resolved by ARP or ND gets that MAC, and goes to L2."""
    UNKNOWN = Priority(15)
    """A shared router's packet to an unknown next hop in a shared network, unless it has FROM_TUNNEL, goes to
    the agent, which sends ARP or ND across the border."""


class InL2(Priorities, table=Table.L2):
    CLOSED_HOST = Priority(96, reason=_CLOSED_HOST)
    """On a physical network, a packet from the border to another host's endpoint is dropped, if that host has
    no border, or no foreign VTEP in the sender's network."""
    FROM_OUTSIDE = Priority(95, reason="clients outside don't reach foreign machines")
    """In a stretched network, a packet that a gateway host has routed in is dropped, unless it is for an
    endpoint."""
    FOREIGN_MAC = Priority(92)
    """A frame to a MAC that BGP has announced gets the foreign VTEP and the border's TUNNEL_PORT, and goes to
    TRANSPORT."""


class InTransport(Priorities, table=Table.TRANSPORT):
    CLOSED_HOST = Priority(190, reason=_CLOSED_HOST)
    """A packet from the border to another host is dropped, if that host has no border, or no foreign VTEP in
    the sender's network."""
    OVERSIZE = Priority(152)
    """A packet that is too large for the border's device goes to ENCAPSULATE untranslated, so that its sender
    recognizes it in the ICMP error."""
    SERVICE_REPLY = Priority(151)
    """A local backend's packet for the border passes conntrack, which restores a service's address, to
    ENCAPSULATE."""
    TO_BORDER = Priority(150)
    """Any other packet for the border's tunnel port gets its VNI, gets OVERSIZE if it is too large, and goes
    to ENCAPSULATE."""


class InEncapsulate(Priorities, table=Table.ENCAPSULATE):
    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    BORDER_OVERSIZE = Priority(111)
    """An IP packet that is too large for the border's device goes to the agent, with the MTU for its ICMP
    error."""
    BACK_TO_BORDER = Priority(60)
    """A packet from the border to the border leaves by its input port."""


PRIORITIES = (
    *(InClassify, InBorder, InResolve, InBorderTo, InBorderBackend, InBorderSlot, InBorderFlood, InExit),
    *(InNeighbour, InL2, InTransport, InEncapsulate),
)
