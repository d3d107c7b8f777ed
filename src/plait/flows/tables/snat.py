"""SNAT: a packet gets an external source address, and leaves by an uplink."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL
from plait.model.routing.host_uplink import GUARDED


class ExitTable(TableDeclaration, table=Table.EXIT):
    """Packets that enter the external network in NETWORK, or cross it between hosts, are sorted by their
    origin.

    Local packets have the lowest flows, because these do not match FROM_TUNNEL, and would take any packet.

    - From 500 up: senders that get no egress are dropped, and ICMPv6 errors are protected from conntrack.
    - 420 to 400: this host is the relay or the gateway host of another host's endpoint.
    - 300: a local packet that is too large gets its ICMP error before translation, so that the error quotes
      the sender's own packet. A tunnelled one was checked by its sender's host.
    - 211 to 200: this host has received a request for a published port, and a remote endpoint replies.
    - 170: a gateway host returns a local endpoint's packet.
    - 160 and 150: another host has received a packet from outside, and takes this host for its receiver's.
    - 130 to 100: a local endpoint's packet comes from ROUTE, and is looked up in the sender's NAT zone.
    """

    matches = (
        "reg0 reg2 reg9 ct_state ct_zone eth_dst eth_src in_port ip_frag metadata tcp_flags tun_id "
        f"{PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (Table.EXIT_NEW, Table.LEAVE, Table.OUTSIDE, Table.ENTER, Table.ENTER_BACKEND)
    miss = "drop: this host has no egress to the external network"

    SAVE_MTU = Priority(500)
    """An ICMPv6 "packet too big" without a saved ICMP_MTU goes to the agent, which saves its MTU there before
    conntrack can corrupt it, and resubmits the packet."""
    RELAYED_EGRESS = Priority(420)
    """On a relay, a tunnelled packet from a relayed floating IP, which its endpoint's host has translated,
    gets the floating IP's MAC and goes to OUTSIDE."""
    GATEWAY_LOOKUP = Priority(415)
    """On a gateway host, a tunnelled packet with the marker `LOOKUP_MAC` passes conntrack in the router's
    zone, which translates only a known connection, to LEAVE."""
    GATEWAY_HANDOFF = Priority(410)
    """A tunnelled packet to the router's own address is a reply for which another gateway host has found no
    connection. It passes conntrack in the router's zone, to ENTER_BACKEND."""
    GATEWAY_UNIQUE_LOCAL = Priority(401)
    """As `GATEWAY_EGRESS`, for sources in fc00::/7. It exists if only one of unique local and global IPv6
    gets NAT66."""
    GATEWAY_EGRESS = Priority(400)
    """Centralized egress: on a gateway host, a packet that was tunnelled with the router's VNI gets SNAT to
    the router's address, unless its source is routed, and goes to LEAVE."""
    OVERSIZE = Priority(300)
    """A packet that ROUTE has found larger than the external MTU, or than the tunnel to a gateway host
    allows, goes to the agent, which sends an ICMP error."""
    PUBLISHED_SERVICE_ACCEPT = Priority(211)
    """A remote backend's SYN-ACK from a published service's port marks its connection in the published zone
    as accepted, and goes to LEAVE. Without that mark, a reset makes the client try another backend."""
    PUBLISHED_SERVICE_REPLY = Priority(210)
    """A remote backend's other replies from that port, and fragments from its address, pass conntrack in the
    published zone to LEAVE."""
    PUBLISHED_REPLY = Priority(200)
    """Any other tunnelled reply of a published port, which has the marker `PUBLISHED_REPLY_MAC` and is
    translated already, goes to LEAVE."""
    UNKNOWN_RETURNED = Priority(170)
    """A local endpoint's packet that a gateway host has returned is committed with SNAT to the endpoint's
    floating IP, and goes to LEAVE."""
    RELAYED_TWICE = Priority(160)
    """On a relay, a tunnelled packet to a relayed floating IP is dropped, so that none is relayed twice."""
    TUNNELLED_INGRESS = Priority(150)
    """Any other tunnelled IP packet is one that another host has received from outside for a local endpoint,
    and goes to ENTER."""
    ONGOING = Priority(130)
    """A packet from an address with a floating IP, whose connection is established in the sender's policy
    zone, gets IS_ONGOING, and passes conntrack to EXIT_NEW."""
    TO_EXTERNAL_GATEWAY = Priority(120)
    """A local IPv6 packet to the external subnet's gateway, which may lie in the pool but is no endpoint, is
    treated as by `LOCAL_EGRESS`."""
    TO_POOL = Priority(110)
    """A local IPv6 packet to the pool of Plait's external addresses gets TO_POOL, and passes conntrack to
    EXIT_NEW. That forces SNAT even on routed IPv6. The receiver is an endpoint, and would otherwise reply
    directly to the sender's own address, past its NAT."""
    LOCAL_EGRESS = Priority(100)
    """Any other IP packet of a local endpoint passes conntrack, which translates a known connection, to
    EXIT_NEW."""


class ExitNewTable(TableDeclaration, table=Table.EXIT_NEW):
    """After the lookup in the sender's NAT zone, a new connection gets its external source address.

    From 300 to 150, conntrack has already translated a known connection. At 125, a connection is older than
    its sender's floating IP, or has moved here. From 120 on, a new one takes the most specific kind of egress
    that its sender has. SNAT to the host's address has two steps: to the port's alias in the port's NAT zone,
    so that tenants with equal addresses stay apart, and then to the host's address in the SNAT zone.
    """

    matches = (
        f"reg0 reg2 reg3 reg9 reg10 ct_label ct_mark ct_state ct_zone in_port ip_frag tcp_flags {PROTOCOL} "
        f"{ADDRESSES} {PORTS}"
    )
    next_tables = (Table.LEAVE, Table.TRANSPORT)
    returns = (
        Return(
            Table.EXIT_NEW,
            "An ongoing routed connection is matched once more, without conntrack state, so that it gets no "
            "floating IP.",
        ),
    )
    miss = "drop: it belongs to no connection"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    FORBIDDEN = Priority(62000, reason=GUARDED)
    """On the host uplink, a new connection by GRE, or to a tunnel port, the border's BGP port or the host's
    SNAT address, is dropped."""
    REPLY_BY_TUNNEL = Priority(300)
    """A reply to a request that another host has received gets `PUBLISHED_REPLY_MAC`, and goes by TRANSPORT
    to the VTEP in `ct_label`."""
    PUBLISHED_SERVICE_ACCEPT = Priority(211)
    """A local backend's SYN-ACK from a published service's port marks its connection in the published zone as
    accepted, and goes to LEAVE."""
    PUBLISHED_SERVICE_REPLY = Priority(210)
    """A local backend's other replies from that port, and fragments from its address, pass conntrack in the
    published zone to LEAVE."""
    PUBLISHED_REPLY = Priority(200)
    """A reply that conntrack has translated to the address of a published port goes to LEAVE."""
    FLOATING_ESTABLISHED = Priority(200)
    """A packet that conntrack has translated to its port's floating IP goes to LEAVE."""
    SNAT_ESTABLISHED = Priority(150)
    """A packet that conntrack has translated to its port's alias gets the second step of SNAT, and goes to
    LEAVE."""
    ONGOING_TO_GATEWAY_HOST = Priority(125)
    """An unknown packet from an address with a floating IP, which has IS_ONGOING or is a TCP segment with
    ACK, gets the marker `LOOKUP_MAC`. A fast-failover group sends it to the first live gateway host, which
    may have its connection."""
    ONGOING_ROUTED = Priority(125)
    """An unknown packet with IS_ONGOING, whose router does not translate its source, loses its conntrack
    state and passes this table again."""
    FLOATING_NEW = Priority(120)
    """A new connection from an address with a floating IP is committed with SNAT to that floating IP, and
    goes to LEAVE."""
    HOST_ROUTED_NEW = Priority(116)
    """A new connection from a host-routed subnet is committed without translation, and goes to LEAVE."""
    HOST_ROUTED = Priority(115)
    """Any other packet from a host-routed subnet goes to LEAVE untranslated; from a subnet without a router,
    only a reply does."""
    SNAT_TO_POOL = Priority(110)
    """A new connection from routed IPv6 with TO_POOL gets both steps of SNAT, and goes to LEAVE."""
    ROUTED_IPV6 = Priority(105)
    """A packet from an endpoint's routed IPv6 address goes to LEAVE untranslated."""
    SNAT_NEW = Priority(100)
    """Any other new connection by a router with distributed SNAT gets both steps of SNAT, and goes to
    LEAVE."""
    UNIQUE_LOCAL_TO_GATEWAY_HOST = Priority(91)
    """As `TO_GATEWAY_HOST`, for sources in fc00::/7. It exists if only one of unique local and global IPv6
    gets NAT66."""
    TO_GATEWAY_HOST = Priority(90)
    """Any other packet of a router with gateway hosts enters a fast-failover group, which tunnels it to the
    first live gateway host. If that is this host, the packet goes to LEAVE, with SNAT unless its source is
    routed."""
    NO_EGRESS = Priority(10)
    """Any other new connection goes to the agent, which sends an ICMP error: no route."""


class LeaveTable(TableDeclaration, table=Table.LEAVE):
    """A packet may leave only from an external address that its sender may use, and gets that address's MAC.

    The userspace datapath forwards a packet untranslated if SNAT finds no free port, and this table drops it.
    """

    matches = (
        "reg0 reg2 reg9 ct_mark ct_state eth_dst icmpv4_type icmpv6_type in_port tcp_flags "
        f"{PROTOCOL} {ADDRESSES}"
    )
    next_tables = (Table.OUTSIDE, Table.TRANSPORT)
    returns = (
        Return(
            Table.LEAVE, "A packet is matched once more after SNAT to its floating IP, without its marker."
        ),
    )
    miss = "drop: its source is no external address that its sender may use"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    BACKEND_REFUSAL = Priority(500)
    """A backend's reset of a connection to a published service that it never accepted goes to the agent,
    which lets the client retry."""
    TO_RELAY_OF_ROUTER = Priority(101)
    """As `TO_RELAY`, for a packet that a further router with relays has routed."""
    TO_RELAY = Priority(100)
    """A packet from a floating IP of a host without a working uplink gets the marker `RELAYED_MAC` and the
    first relaying router, and goes to OUTSIDE."""
    EXTERNAL_SOURCE = Priority(100)
    """A packet from a SNAT address, a floating IP or a routed address of this host gets that address's MAC,
    passes the rate limit of its floating IP or router, and goes to OUTSIDE."""
    UNKNOWN_LOCAL = Priority(97)
    """A local packet with the marker `LOOKUP_MAC`, whose connection no gateway host has, is committed with
    SNAT to its sender's floating IP."""
    UNKNOWN_REMOTE = Priority(96)
    """On a gateway host, a tunnelled packet with that marker and without a connection goes to TRANSPORT, for
    the host that sent it."""
    FLOATING_HAIRPIN = Priority(95)
    """On a gateway host of a router without SNAT, a packet to a floating IP behind the same router gets
    SNAT after all, so that its reply returns here. It passes the router's rate limit, and goes to OUTSIDE."""
    ROUTED_PREFIX = Priority(90)
    """On a gateway host, a packet from a prefix that the router does not translate gets the router's MAC, and
    goes to OUTSIDE."""
    HOST_PING_COLLISION = Priority(50)
    """A ping that SNAT to the host's address has left untranslated, because its identifier is in use, goes to
    the agent for another identifier."""
    ROUTER_PING_COLLISION = Priority(40)
    """On a gateway host, an untranslated ping goes to the agent for another identifier."""


class OutsideTable(TableDeclaration, table=Table.OUTSIDE):
    """The routing table of the external network: it sets the next hop there.

    Packets to this host's own external addresses turn back.
    """

    matches = f"reg0 reg9 eth_dst metadata {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.UPLINK, Table.ENTER)
    miss = "drop: the external network has no route to the destination"

    RESTORE_MTU = Priority(500)
    """An ICMPv6 "packet too big" with a saved ICMP_MTU goes to the agent, which writes the MTU back and
    resubmits the packet."""
    HAIRPIN = Priority(200)
    """A packet to an external address of this host loses its input port, FROM_TUNNEL and its conntrack state,
    and goes to ENTER, as if from the uplink."""
    HOST_GATEWAY = Priority(191)
    """A packet to the gateway address of a host-routed subnet goes to UPLINK."""
    HOST_ROUTED_SUBNET = Priority(190)
    """Any other packet to a host-routed subnet is dropped, because the host would join networks that no
    router joins."""
    TO_RELAY = Priority(190)
    """A packet to `RELAYED_MAC` enters a fast-failover group, which tunnels it to the router's first live
    relay."""
    PREFIX = PriorityRange(51, 179)
    """A packet to an on-link prefix or by a router's static route gets its next hop, and goes to UPLINK. The
    priority is 51 plus the prefix length."""
    DEFAULT_ROUTE = Priority(50)
    """Any other IP packet gets the external subnet's gateway as its next hop, and goes to UPLINK."""


class UplinkTable(TableDeclaration, table=Table.UPLINK):
    """The neighbour cache of the external network: a packet gets its next hop's MAC, and leaves."""

    matches = f"reg0 reg2 reg10 reg12 reg13 reg14 reg15 {PROTOCOL}"
    next_tables = (Table.ENTER,)
    miss = "the agent resolves the next hop by ARP or ND, and sends the packet on"

    HOST_UPLINK = Priority(200)
    """A packet for the host uplink gets the fixed MAC of the host's end, and leaves for the host's kernel."""
    LOCAL_ROUTER = Priority(150)
    """A packet whose next hop is a router with a gateway on this host goes to ENTER, as if from the
    uplink."""
    NEIGHBOUR = Priority(100)
    """A packet whose next hop is resolved gets that MAC, and leaves by the uplink."""
