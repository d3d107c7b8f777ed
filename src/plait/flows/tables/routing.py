"""Routing: the sender's host routes a packet once, to the network in which it ends."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PROTOCOL


class GatewayTable(TableDeclaration, table=Table.GATEWAY):
    """The destination MAC decides whether a packet is routed.

    A packet to a router gets that router's VNI in ROUTER.
    """

    matches = f"reg0 ct_state eth_dst nw_ttl {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.ROUTE, Table.ENTER, Table.NEIGHBOUR, Table.L2)
    miss = "continue to L2"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    LOCAL_EXTERNAL_ADDRESS = Priority(200)
    """A packet from an endpoint on an external network to a floating IP, a SNAT address or a routed address
    that this host serves goes to ENTER, as if from the uplink."""
    HOST_GATEWAY = Priority(110)
    """A packet to the gateway address of a host-routed subnet without a router goes to ROUTE."""
    SERVICE_BACKEND = PriorityRange(100, 228)
    """A packet to a service's MAC, which has its backend's address by now, goes to NEIGHBOUR, or to ROUTE if
    the backend is in another network. The priority is 100 plus the length of the backend's prefix."""
    ROUTER = Priority(100)
    """An IP packet to the MAC of a router's interface gets ROUTER, and goes to ROUTE."""
    CACHED_HOST_MAC = Priority(100)
    """A packet to the MAC of the host services, which had the gateway's address before the router, is treated
    as by `ROUTER`."""
    MULTICAST_TTL = Priority(91)
    """Routable multicast with a TTL of 0 or 1 goes to L2, and stays in its network."""
    MULTICAST = Priority(90)
    """Multicast from the subnet of a multicast router gets ROUTER, and OVERSIZE if it exceeds the MTU of one
    of the router's other networks, and goes to L2, which makes the routed copies."""


class RouteTable(TableDeclaration, table=Table.ROUTE):
    """The routing table of the router in ROUTER.

    A route decrements the TTL, and sets NETWORK, the next hop and the source MAC.
    """

    matches = f"reg0 reg2 reg9 icmpv4_type icmpv6_type nw_ttl {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.NEXT_HOP, Table.EXIT, Table.NEIGHBOUR, Table.LOCAL, Table.TRANSPORT)
    miss = "the agent sends an ICMP error: no route"

    TO_HOST = Priority(1001)
    """A packet to the host as a subnet's gateway, to its link-local addresses or to the cloud's metadata
    service goes to EXIT, for the host uplink."""
    OWN_ADDRESS = Priority(1000)
    """A packet to an address of the router, or of another router on a subnet that it reaches, goes to LOCAL,
    and so does a ping of its SNAT address."""
    NOT_ROUTED = Priority(900)
    """A packet from or to a loopback, link-local, multicast, broadcast or unspecified address is dropped."""
    TTL_EXPIRED = Priority(800)
    """A packet with a TTL of 0 or 1 goes to the agent, which sends an ICMP error."""
    PREFIX = PriorityRange(100, 357)
    """A packet to a subnet or by a static route goes to NEIGHBOUR, by a BGP route to TRANSPORT, with several
    next hops to NEXT_HOP, and by the external gateway to EXIT. Without a usable next hop, the agent sends an
    ICMP error. The priority is 100 plus twice the prefix length, plus 1 unless BGP has learned the route."""


class NextHopTable(TableDeclaration, table=Table.NEXT_HOP):
    """ECMP: the hash in LINK selects one of a route's next hops."""

    matches = f"reg9 reg11 {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.NEIGHBOUR, Table.TRANSPORT)
    miss = "drop: the next hop is unknown"

    PREFIX = PriorityRange(100, 357)
    """A packet gets the selected next hop, and goes to NEIGHBOUR, or by a BGP route to TRANSPORT. The
    priority is that of the route in ROUTE."""


class NeighbourTable(TableDeclaration, table=Table.NEIGHBOUR):
    """The next hop's address is replaced by its MAC.

    Plait knows all endpoints, so a router sends ARP and ND requests only across the border, and to ports with
    unknown addresses.
    """

    matches = f"reg0 reg2 reg9 reg10 reg12 reg13 reg14 reg15 ct_state metadata {PROTOCOL}"
    next_tables = (Table.L2, Table.ASK)
    returns = (
        Return(
            Table.NEIGHBOUR,
            "A packet is matched once more after an on-demand lookup. LOOKED_UP prevents a second one.",
        ),
    )
    miss = "the agent sends an ICMP error: no endpoint has the address"

    RESTORE_MTU = Priority(500)
    """An ICMPv6 "packet too big" with a saved ICMP_MTU goes to the agent, which writes the MTU back and
    resubmits the packet."""
    OVERSIZE = Priority(200)
    """A packet that is larger than the MTU of its new network goes to the agent, which sends an ICMP
    error."""
    ENDPOINT = Priority(100)
    """A packet whose next hop is an endpoint gets that endpoint's MAC, and goes to L2."""
    REFILL = Priority(20)
    """Only while the agent refills an empty switch: any other packet goes to the agent, which installs the
    next hop's flow next."""


class LocalTable(TableDeclaration, table=Table.LOCAL):
    """Packets to the address of a router, a service or the host services end here.

    Pings are answered, and all ports are closed.
    """

    matches = f"reg2 ct_nw_proto ct_state icmpv4_type icmpv6_type in_port ip_frag {PROTOCOL}"
    next_tables = (Table.LARGE_ECHO,)
    returns = (
        Return(
            Table.OUTSIDE,
            "The reply to a ping of one of this host's external addresses, from one of its own endpoints,"
            " takes the path of any outgoing packet.",
        ),
        Return(Table.LOCAL, "A fragment is matched once more after reassembly, without NEEDS_REASSEMBLY."),
    )
    miss = "the agent sends an ICMP error: the port is closed"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    REASSEMBLE = Priority(64000)
    """A fragment with NEEDS_REASSEMBLY waits in conntrack for its whole datagram, and passes this table
    again."""
    UNTRACKED_FRAGMENT = Priority(130)
    """An IPv6 fragment that has not passed conntrack waits there too, because only the first fragment shows
    the switch whether the datagram is a ping."""
    HAIRPIN_LATER_FRAGMENT = Priority(120)
    """As `LATER_FRAGMENT`, but a fragment that OUTSIDE has turned back has no input port, and goes to
    OUTSIDE."""
    HAIRPIN_PING = Priority(115)
    """A ping that OUTSIDE has turned back has no input port, so its reply goes to OUTSIDE."""
    LATER_FRAGMENT = Priority(110)
    """A later fragment of ICMP is taken for part of a ping: it gets its addresses swapped, and leaves by the
    input port."""
    TRACKED_PING = Priority(105)
    """A ping that has passed conntrack, which may have reassembled it, has its size checked and goes to
    LARGE_ECHO."""
    PING = Priority(100)
    """Any other ping becomes its reply, and leaves by the input port."""
    OTHER_ICMP = Priority(50)
    """Any other ICMP packet is dropped."""


class LargeEchoTable(TableDeclaration, table=Table.LARGE_ECHO):
    """The reply to a reassembled ping may be too large for one packet, and the switch can't fragment it."""

    matches = f"reg2 {PROTOCOL}"
    miss = "drop: it is no ping"

    OVERSIZE = Priority(100)
    """A ping of more than 1,280 bytes goes to the agent, which answers in fragments."""
    PING = Priority(50)
    """Any other ping becomes its reply, and leaves by the input port."""
