"""DNAT: a packet from an external network is translated to its endpoint, or sent to that endpoint's host."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, PriorityRange, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class EnterTable(TableDeclaration, table=Table.ENTER):
    """The destination address and port of an incoming packet select its use: a floating IP, a published port,
    a reply to SNAT or a routed address.

    Most flows set the receiver's NETWORK, and compare the packet's size with its MTU. Each external address
    has a MAC, which these flows match, too. That separates the flows of equal priority.
    """

    matches = f"reg0 reg2 reg11 eth_dst eth_src ip_frag in_port {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.ENTER_FIT, Table.LOCAL, Table.L2)
    returns = (
        Return(
            Table.ENTER,
            "A packet to a floating IP at its router's MAC is matched once more, with the floating IP's "
            "own MAC.",
        ),
    )
    miss = "drop: no endpoint here has the address"

    PUBLISHED_TOO_BIG = Priority(501)
    """An ICMPv6 "packet too big" that another host has forwarded for a published UDP port passes conntrack
    untranslated, to ENTER_FIT."""
    TOO_BIG = Priority(500)
    """An ICMPv6 "packet too big" to a translated address passes conntrack untranslated, to ENTER_FIT."""
    FORWARDED_ERROR = Priority(300)
    """An ICMP error about a published port's reply, which the host that received it has marked by its source
    MAC, goes to ENTER_FIT."""
    FORWARDED_REQUEST = Priority(290)
    """A tunnelled packet whose source MAC marks a local endpoint's published port goes to ENTER_FIT."""
    FRAGMENT = Priority(250)
    """A fragment to a SNAT address or a shared floating IP, whose port is not known yet, is marked in LINK
    and goes to ENTER_FIT for reassembly."""
    PUBLISHED_PORT = Priority(200)
    """A packet to a published port goes to ENTER_FIT."""
    FLOATING_IP = Priority(200)
    """A packet to the floating IP of a local endpoint, or to one that this host relays, goes to ENTER_FIT."""
    FLOATING_BY_ROUTER = Priority(200)
    """On a gateway host, a packet to a floating IP at the router's MAC gets the floating IP's MAC, and passes
    this table again, or leaves for the host that has the address."""
    PING = Priority(150)
    """A ping of a SNAT address or a shared floating IP goes to LOCAL."""
    SPOOFED = Priority(149, reason="it comes from outside, and its source address is behind the router")
    """On a gateway host, a packet from outside to the router's MAC whose source lies in a prefix that the
    router does not translate is dropped (RFC 3704)."""
    ROUTER_PING = Priority(148)
    """On a gateway host, a ping of a router's address on an untranslated subnet goes to LOCAL."""
    SNAT_ADDRESS = Priority(100)
    """Any other packet to a SNAT address or a shared floating IP may be a reply, and goes to ENTER_FIT."""
    ROUTED_ADDRESS = Priority(100)
    """A packet to a local endpoint's own address, in routed IPv6 or a host-routed subnet, goes to
    ENTER_FIT."""
    ROUTED_PREFIX = PriorityRange(20, 148)
    """On a gateway host, a packet to a prefix that the router does not translate goes to ENTER_FIT. The
    priority is 20 plus the prefix length."""
    PHYSICAL_NETWORK = Priority(10)
    """Any other packet that is not from a tunnel goes to L2, if the network has endpoints on this host."""


class EnterFitTable(TableDeclaration, table=Table.ENTER_FIT):
    """A packet whose TTL or size does not permit forwarding gets an ICMP error, while it still has its
    external address. Any other packet is translated, or looked up in conntrack. One for a local endpoint goes
    *to its policy*: by conntrack to INGRESS_RULES, to UNTRACKED for stateless groups, or to RESTORE without
    groups. Its DOMAIN is 0, so its source is a member of no group.
    """

    matches = (
        f"reg0 reg2 reg11 ct_nw_proto ct_state eth_dst eth_src in_port nw_ttl {PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (Table.ENTER_BACKEND, Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT)
    miss = "drop: no endpoint here has the address"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    TTL_EXPIRED = Priority(800)
    """A packet with a TTL of 0 or 1 goes to the agent, which sends an ICMP error."""
    OVERSIZE = Priority(700)
    """A packet that ENTER has found too large goes to the agent, which sends an ICMP error."""
    SAVE_MTU = Priority(500)
    """An ICMPv6 "packet too big" about a UDP connection goes to the agent, which saves its MTU in ICMP_MTU
    before conntrack can corrupt it, and resubmits the packet."""
    FORWARDED_ERROR = Priority(300)
    """An ICMP error about a published port's reply is translated in the endpoint's NAT zone, and goes to its
    policy."""
    FORWARDED_REQUEST = Priority(290)
    """A tunnelled packet for a published port gets DNAT to the local endpoint, with the sending VTEP in
    `ct_label`, and goes to its policy."""
    PUBLISHED_PORT = Priority(200)
    """A packet to an endpoint's published port gets DNAT and goes to its policy; for a remote endpoint it
    goes untranslated to TRANSPORT, with the port's marker as source MAC."""
    PUBLISHED_SERVICE = Priority(200)
    """A packet to a service's published port gets the register SERVICE, and passes conntrack in the published
    zone to ENTER_BACKEND."""
    FLOATING_IP = Priority(200)
    """A packet to a local endpoint's floating IP passes its rate limit, gets DNAT, and goes to its policy."""
    RELAYED_FLOATING_IP = Priority(200)
    """A packet to a floating IP that this host relays goes untranslated to TRANSPORT, for the endpoint's
    host."""
    HOST_ROUTED = Priority(120)
    """A packet from the host to an endpoint of a host-routed subnet is committed without translation, and
    goes to its policy."""
    ROUTED_FROM_POOL = Priority(110)
    """A packet from Plait's external pool to a routed IPv6 address is committed, so that its reply gets no
    SNAT, and goes to its policy."""
    ROUTED_WITH_FLOATING_IP = Priority(105)
    """A packet to a routed IPv6 address that also has a floating IP is committed, so that its reply gets no
    SNAT, and goes to its policy."""
    ROUTED_IPV6 = Priority(100)
    """Any other packet to a local endpoint's routed IPv6 address goes to its policy."""
    SNAT_ADDRESS = Priority(100)
    """A packet to a SNAT address or a shared floating IP passes conntrack in the SNAT zone or the router's,
    which reverses SNAT, to ENTER_BACKEND."""
    ROUTED_PREFIX = Priority(90)
    """On a gateway host, a packet to a prefix that the router does not translate gets ROUTER, and goes to
    ENTER_BACKEND."""


class EnterBackendTable(TableDeclaration, table=Table.ENTER_BACKEND):
    """After conntrack, a reply to SNAT goes to the endpoint that opened the connection, and a request to a
    published service gets a slot in LINK. On a gateway host, this is also the routing table towards the
    inside.
    """

    matches = (
        "reg0 reg2 reg9 reg10 reg11 ct_label ct_mark ct_nw_proto ct_state eth_dst ip_frag tcp_flags "
        f"{PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (
        *(Table.ENTER_SLOT, Table.NEIGHBOUR, Table.LOCAL, Table.UNTRACKED, Table.INGRESS_RULES),
        *(Table.RESTORE, Table.TRANSPORT, Table.DELIVER),
    )
    returns = (
        Return(Table.LEAVE, "An external backend's reply leaves for the client, with a lower TTL."),
        Return(
            Table.ENTER,
            "A reassembled request is matched by its port. It is no fragment any more, so it can't return"
            " again.",
        ),
    )
    miss = "drop: the connection belongs to no endpoint"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    EXTERNAL_CHECK_REPLY = Priority(400)
    """An external backend's reply to a health check passes a meter, and goes by DELIVER to the host
    services."""
    ESTABLISHED = Priority(300)
    """A packet of a known connection to a published service gets its slot from `ct_mark`, and goes to
    ENTER_SLOT."""
    NEW_FRAGMENT = Priority(210)
    """A fragment of a new connection to a published service gets a slot by a hash of its source, and goes to
    ENTER_SLOT."""
    NEW_BY_GROUP = Priority(201)
    """On the kernel's datapath, a new connection to a service at the host's own address gets its slot from a
    select group, and goes to ENTER_SLOT."""
    NEW = Priority(200)
    """A new connection to a published service gets a slot by a hash, or from AFFINITY, and goes to
    ENTER_SLOT."""
    NO_BACKEND = Priority(200)
    """A new connection to a published service without an active backend goes to the agent, which refuses
    it."""
    HOST_PING_REPLY = Priority(200)
    """The reply to a ping whose identifier was changed for the host's address goes to the agent, which
    restores the identifier."""
    ROUTER_PING_REPLY = Priority(190)
    """The reply to a ping whose identifier was changed for a router's address goes to the agent, which
    restores the identifier."""
    EXTERNAL_BACKEND_ACCEPT = Priority(111)
    """An external backend's SYN-ACK is treated as by `EXTERNAL_BACKEND_REPLY`, and marks its connection as
    accepted."""
    EXTERNAL_BACKEND_REPLY = Priority(110)
    """An external backend's reply is translated back to the published port, and goes to LEAVE."""
    SNAT_REPLY = Priority(100)
    """A reply to a port's alias is translated to the endpoint's address in its NAT zone, and goes to its
    policy, as in ENTER_FIT."""
    FRAGMENTED_PING = Priority(80)
    """A fragmented ping of this host's address goes to LOCAL."""
    REASSEMBLED_REQUEST = Priority(70)
    """A request that conntrack has reassembled shows its port, and returns to ENTER."""
    FRAGMENTED_REQUEST = Priority(70)
    """A request that is still in fragments goes to the agent, which writes its port into LINK and resubmits
    it to ENTER."""
    GATEWAY_HANDOFF = Priority(60)
    """On a gateway host, a packet to the router's address that has no connection goes to another live
    gateway host, which may have it: from an uplink to the first one, and from a tunnel to the next one."""
    UNKNOWN_ERROR = Priority(50)
    """An ICMP error without a connection may concern a published port of another host's endpoint, and goes to
    the agent."""
    INWARD_ROUTE = PriorityRange(20, 148)
    """On a gateway host, a packet to a prefix behind the router gets its next hop and goes to NEIGHBOUR, or
    to ENTER_SLOT if it has several. The priority is 20 plus the prefix length."""


class EnterSlotTable(TableDeclaration, table=Table.ENTER_SLOT):
    """The connection's label or slot selects the backend of a published service.

    The packet goes *to the backend*: with DNAT to the policy of a local one, to TRANSPORT for a remote one,
    or with DNAT and SNAT to LEAVE for an external one.
    """

    matches = f"reg0 reg9 reg10 reg11 ct_label ct_mark eth_dst ip_frag {PROTOCOL} {ADDRESSES}"
    next_tables = (
        *(Table.ENTER_OTHER_SLOT, Table.NEIGHBOUR, Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE),
        Table.TRANSPORT,
    )
    returns = (Return(Table.LEAVE, "A request leaves for an external backend, with a lower TTL."),)
    miss = "drop: the service has no backend"

    LABELLED = Priority(300)
    """A packet of a known connection goes to the backend in its `ct_label`."""
    ACTIVE_SLOT = Priority(100)
    """A packet in an active backend's slot is committed with that backend's slot and label, and goes to the
    backend; for a local container, a fast-failover group first checks its link."""
    INACTIVE_SLOT_FRAGMENT = Priority(60)
    """A fragment in any other slot is hashed again by its source, and goes to ENTER_OTHER_SLOT."""
    INACTIVE_SLOT = Priority(50)
    """A packet in any other slot is hashed again over the active backends, and goes to ENTER_OTHER_SLOT."""
    INWARD_ROUTE = PriorityRange(20, 148)
    """ECMP on a gateway host: a packet gets the next hop that LINK selects, and goes to NEIGHBOUR. The
    priority is that of the route in ENTER_BACKEND."""


class EnterOtherSlotTable(TableDeclaration, table=Table.ENTER_OTHER_SLOT):
    """A published service's new connection gets its second choice if its slot has no active backend."""

    matches = f"reg10 reg11 eth_dst {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE, Table.TRANSPORT)
    returns = (Return(Table.LEAVE, "A request leaves for an external backend, with a lower TTL."),)
    miss = "drop: the service has no backend"

    SECOND_CHOICE = Priority(100)
    """A packet is committed, and goes to the backend that the second hash has selected; for a local
    container, a fast-failover group first checks its link."""
    FAILOVER = Priority(100)
    """A packet is committed, and goes to the backend that a fast-failover group has selected."""
