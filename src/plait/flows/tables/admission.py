"""Admission: find the network of a packet, and check its sender's addresses."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class ClassifyTable(TableDeclaration, table=Table.CLASSIFY):
    """Every packet starts here.

    Its input port, and in a tunnel its VNI, select its network and its next table.
    """

    matches = (
        "reg3 arp_op arp_tpa eth_dst eth_src icmpv6_code icmpv6_type in_port ipv6_dst nd_target nw_ttl "
        f"tun_id tun_ipv6_src tun_src udp_dst udp_src vlan_vid {PROTOCOL}"
    )
    next_tables = (
        *(Table.SCREEN, Table.PEERS, Table.HOST, Table.BORDER, Table.PORT_SECURITY, Table.DIRECT_FROM),
        *(Table.ANSWER, Table.ROUTE, Table.TUNNEL_SENDERS, Table.EXIT, Table.ENTER, Table.L2, Table.MIRROR),
    )
    miss = "drop: an unknown port, or a network that has no part here"

    BARE_METAL_TO_ROUTER = Priority(130)
    """A bare-metal machine's frame from the uplink to a router or to the host services enters the machine's
    patch port."""
    BARE_METAL_REQUEST = Priority(120)
    """A bare-metal machine's ARP, ND or DHCP request from the uplink is copied to its patch port, and
    continues to PORT_SECURITY."""
    BARE_METAL_NEIGHBOUR_REPLY = Priority(110)
    """An ARP or ND reply to a bare-metal machine leaves by the uplink, and announces a substitute for the
    router's MAC."""
    ENDPOINT_WITH_DSCP = Priority(110)
    """An IP packet from a local port with a DSCP setting gets that value, and is otherwise treated as by
    `ENDPOINT`."""
    TUNNEL_PROBE = Priority(110)
    """A tunnel probe, which has VNI 0 and the probes' MAC, goes to the agent."""
    TUNNEL_ECHO = Priority(110)
    """A tunnel echo request, which has VNI 0 and the echoes' MAC, returns to its sender as a probe."""
    CONFINED_HOST = Priority(105)
    """Any other packet in a tunnel from a confined host goes to SCREEN."""
    UNCHECKED_TUNNEL = Priority(102)
    """Unless this host encrypts, any other packet in a tunnel first goes to TUNNEL_SENDERS."""
    ENDPOINT = Priority(100)
    """An untagged frame from a local port passes the port's rate limit, gets NETWORK, NAT_ZONE, POLICY and
    DOMAIN, and goes to PORT_SECURITY."""
    TUNNEL = Priority(100)
    """A packet in a tunnel with a network's VNI gets NETWORK and FROM_TUNNEL, and goes to L2, or to EXIT if
    the network is a physical one."""
    UPLINK = Priority(100)
    """An untagged frame from an uplink gets the NETWORK of the physical network, and goes to
    PORT_SECURITY."""
    HOST_SERVICES = Priority(100)
    """A packet from the host services goes to HOST."""
    REMOTE_ROUTER = Priority(100)
    """An IP packet in a tunnel with a router's VNI, to this host's router MAC (EVPN symmetric IRB), goes to
    ROUTE."""
    FROM_TRUNK = Priority(100)
    """A frame from a trunk's parent port with a subport's VLAN tag loses the tag, and enters the subport's
    patch port."""
    TO_TRUNK = Priority(100)
    """A frame from a subport's patch port gets the VLAN tag, and leaves by the parent port."""
    TO_BARE_METAL = Priority(100)
    """A frame of a router or of the host services from a bare-metal machine's patch port leaves by the
    uplink, from a substitute MAC."""
    BFD_OUT = Priority(100)
    """A packet of a local BFD session enters the tunnel to the session's peer, with VNI 0."""
    BFD_IN = Priority(100)
    """A packet in a tunnel with VNI 0 goes to PEERS."""
    TO_GATEWAY_HOST = Priority(90)
    """On a gateway host, any other packet in a tunnel with the router's VNI gets the external NETWORK, ROUTER
    and FROM_TUNNEL, and goes to EXIT."""
    MIGRATED_MACHINE = Priority(50)
    """A frame of a virtual machine whose port is still bound to another host goes to the agent, which takes
    over the port."""


class TunnelSendersTable(TableDeclaration, table=Table.TUNNEL_SENDERS):
    """Unencrypted tunnels are accepted only from the addresses of known hosts."""

    matches = "tun_ipv6_src tun_src"
    returns = (
        Return(Table.CLASSIFY, "An accepted packet starts again. FROM_KNOWN_VTEP prevents a second check."),
    )
    miss = "drop: no known host has the source address of its tunnel"

    KNOWN = Priority(100)
    """A packet from a live host, from a router that BGP has announced, or from one of `unannounced_vteps`
    gets FROM_KNOWN_VTEP and returns to CLASSIFY."""
    UNKNOWN = Priority(1)
    """Any other packet is dropped, and reported to the agent."""


class ScreenTable(TableDeclaration, table=Table.SCREEN):
    """Tunnelled packets of a confined host may use only the source addresses and networks that it was
    granted.
    """

    matches = f"eth_dst ip_frag tcp_flags tun_id tun_src vlan_vid {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.PEERS, Table.EXIT, Table.L2)
    miss = "drop: the sender's host is confined, and has no right to send it"

    BFD = Priority(300)
    """A packet with VNI 0 goes to PEERS."""
    NEVER_TUNNELLED = Priority(200)
    """ND, DHCP and ICMP redirects, which no correct host tunnels, are dropped and reported to the agent."""
    GRANTED_SOURCE = Priority(100)
    """A packet from a granted address, into a network or to a router that this address may reach, continues
    as from any tunnel, to L2 or EXIT."""
    REFUSED = Priority(1)
    """Any other packet of the confined host is dropped, counted, and reported to the agent."""


class PeersTable(TableDeclaration, table=Table.PEERS):
    """BFD packets from other hosts reach their sessions.

    Gateway hosts fail over by the state of these sessions.
    """

    matches = "tun_ipv6_src tun_src"
    miss = "drop: this host has no BFD session with the sender"

    BFD = Priority(100)
    """A packet from a monitored host's VTEP leaves by the port of its BFD session."""


class HostTable(TableDeclaration, table=Table.HOST):
    """Packets of the host services are addressed to an alias, which is translated to the local endpoint that
    it stands for.
    """

    matches = (
        f"reg15 arp_op arp_tpa ct_state in_port ip_frag nd_target tcp_flags {PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (Table.ANSWER, Table.LEAVE, Table.UNTRACKED, Table.INGRESS_RULES, Table.DELIVER)
    returns = (
        Return(
            Table.CLASSIFY,
            "A guest's DNS query that the resolver does not answer starts again. The register DETOURED "
            "prevents a second detour.",
        ),
        Return(Table.HOST, "That query first passes conntrack, once."),
    )
    miss = "drop: no endpoint of this host has the address"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    RETURNED_QUERY = Priority(111)
    """A guest's DNS query that the resolver has handed back is looked up in conntrack, whose label has its
    original destination MAC."""
    RESTORED_QUERY = Priority(110)
    """After that lookup, the query gets its original headers and input port, and starts again in CLASSIFY."""
    FILTERED_CHECK = Priority(105)
    """A health check of a filtered endpoint, at a port that is checked only for backends given by address,
    goes to the endpoint's INGRESS_RULES; it is dropped while the policy is unknown."""
    TO_ENDPOINT = Priority(100)
    """A packet to an endpoint's alias gets the endpoint's address and MAC, and goes to DELIVER, past all
    rules."""
    TO_BRIDGE_CONTAINER = Priority(100)
    """A DNS response for a container on one of Docker's bridges leaves by the host uplink."""
    EXTERNAL_CHECK = Priority(100)
    """A health check of an external backend gets the backend's address and SNAT, and goes to LEAVE."""


class PortSecurityTable(TableDeclaration, table=Table.PORT_SECURITY):
    """Anti-spoofing: an endpoint may send only from its own MAC and addresses.

    Frames from an uplink are sorted by protocol.
    """

    matches = (
        "arp_op arp_sha arp_spa arp_tpa eth_dst eth_src icmpv4_type icmpv6_type in_port nd_target "
        f"udp_dst udp_src {PROTOCOL} {ADDRESSES}"
    )
    next_tables = (Table.CHAIN_END, Table.RESOLVE, Table.ENTER, Table.L2, Table.CHAIN)
    miss = "drop: not the port's own addresses"

    KNOWN_SENDER = Priority(320)
    """On a port without port security, ARP or an ND request from one of its known addresses goes to
    RESOLVE."""
    BRIDGE_CONTAINER = Priority(320)
    """A packet from the host uplink with the address of the DNS clients on Docker's bridges goes to
    RESOLVE."""
    UNKNOWN_SENDER = Priority(310)
    """On a port without port security, other ARP and ND requests go to RESOLVE, and the agent gets a copy to
    learn the sender's address; so do ARP replies, and advertisements if the port has unknown addresses."""
    UPLINK_DISCOVERY = Priority(310)
    """ARP and ND from an uplink go to RESOLVE."""
    UPLINK_QUERY = Priority(310)
    """An IGMP or MLD query from an uplink is copied to all local ports of the network."""
    UPLINK_ROUTER_ADVERTISEMENT = Priority(310)
    """A router advertisement from an uplink is copied to all local ports if a subnet has an IPv6 mode, and is
    dropped otherwise."""
    UPLINK_DHCP_REPLY = Priority(310)
    """A DHCP reply from an uplink is dropped if Plait serves DHCP there; otherwise a broadcast one is copied
    to all local ports."""
    OPEN_PORT = Priority(300)
    """Any frame from a port without port security goes to RESOLVE."""
    UPLINK_IP = Priority(300)
    """An IP packet from an uplink goes to ENTER."""
    UPLINK_OTHER = Priority(290)
    """Any other frame from an uplink goes to L2, if the network has a port that accepts all frames."""
    PAIR_ANNOUNCEMENT = Priority(210)
    """An unsolicited neighbour advertisement for the single address of an address pair goes to RESOLVE."""
    PREFIX_ADVERTISEMENT = Priority(205)
    """A neighbour advertisement for an address in a pair's prefix goes to the agent, which learns the
    address."""
    ROUTER_ONLY = Priority(200)
    """Router and neighbour advertisements, ICMP redirects and DHCP replies are dropped (RA guard, DHCP
    shield)."""
    OWN_ADDRESS = Priority(100)
    """IP and ARP from the port's MAC and addresses go to RESOLVE, and so do DHCP and ND from an address that
    is not assigned yet."""
    PAIR_REQUEST = Priority(95)
    """ARP or an ND request from the single address of a pair with its own MAC goes to RESOLVE, and the agent
    gets a copy."""
    PAIR_ADDRESS = Priority(92)
    """IP and ARP from the single address of an address pair go to RESOLVE."""
    PREFIX_ARP = Priority(91)
    """ARP from a pair's prefix goes to the agent, which learns the address; except on a physical network, it
    also goes to RESOLVE."""
    PREFIX_SOLICITATION = Priority(91)
    """On a physical network, an ND request from a pair's prefix is dropped, because neighbours would learn
    its source."""
    PAIR_PREFIX = Priority(90)
    """IP from the prefix of an address pair goes to RESOLVE, and so does ARP, except on a physical
    network."""
    NO_IPV6 = Priority(2, reason="the port has no IPv6 address")
    """IPv6 from a port without an IPv6 address is dropped and counted, apart from spoofed packets."""
    SPOOFED = Priority(1)
    """Any other frame of a local port is dropped and counted, and the agent gets its headers."""
