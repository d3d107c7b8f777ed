"""Local replies: the sender's host answers ARP, ND, DHCP and DNS itself, so an overlay needs no broadcast."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, Return, TableDeclaration
from plait.flows.tables.match_fields import ADDRESSES, PROTOCOL


class ResolveTable(TableDeclaration, table=Table.RESOLVE):
    """ARP, ND, DHCP, DNS, IGMP, MLD and pings of the gateway are taken out here, before any security group.

    Flows, the agent or the host services answer them, and all other packets of endpoints continue to SERVICE.
    The table gets all packets of local ports that have passed PORT_SECURITY, ARP and ND from uplinks, and DNS
    queries from Docker's bridges by the host uplink. Below, a plain *request* is an ARP request or a
    neighbour solicitation, and an *announcement* is a gratuitous ARP or an unsolicited advertisement.

    - 210 to 200: replies and announcements from an uplink go to local ports, or to the agent to learn from.
    - 130 to 110: requests that this host must not answer are taken out above the responder.
    - 100 to 90: the responder answers for each address that the host knows, with a few exceptions between.
    - 81 to 60: DNS, metadata, health checks, pings, DHCP and multicast reports go to their services.
    - 59 to 55: an unanswered request is looked up, flooded, dropped or sent to the agent. The flows at 59 and
      at 58 are for kinds of networks that exclude each other: physical, shared at the border, or with
      on-demand lookup.
    - 50 and 45: other requests and ARP replies are dropped, and so is all that is left from an uplink.
    """

    matches = (
        "reg0 reg2 reg5 reg15 arp_op arp_sha arp_spa arp_tpa eth_dst eth_src icmpv4_type icmpv6_code "
        f"icmpv6_type in_port ip_frag nd_target nw_ttl tcp_dst udp_dst udp_src {PROTOCOL} {ADDRESSES}"
    )
    next_tables = (
        *(Table.ANSWER, Table.PLUGIN_EGRESS, Table.SERVICE, Table.BORDER_FLOOD, Table.LOCAL, Table.L2),
        *(Table.DELIVER, Table.ASK),
    )
    returns = (
        Return(
            Table.RESOLVE,
            "A request is matched once more after an on-demand lookup. LOOKED_UP prevents a second one.",
        ),
    )
    miss = "continue to SERVICE"

    UPLINK_TO_ENDPOINT = Priority(210)
    """ARP or a neighbour advertisement from the uplink to a local endpoint's MAC leaves by that endpoint's
    port."""
    UPLINK_TO_ALL = Priority(205)
    """A broadcast ARP reply or advertisement from the uplink is copied to the agent and to all local ports of
    the network."""
    UPLINK_TO_UNKNOWN_MAC = Priority(203)
    """If the network has a port that accepts all frames, any other reply from the uplink goes to the agent
    and to L2."""
    UPLINK_REPLY = Priority(200)
    """An ARP reply or advertisement from the uplink goes to the agent, which learns the neighbour's MAC for
    the table UPLINK."""
    UPLINK_GRATUITOUS_ARP = Priority(200)
    """A known neighbour's gratuitous ARP request from the uplink is copied to the agent and to all local
    ports of the network."""
    UPLINK_FOR_ROUTER = Priority(130)
    """A request from the uplink for a distributed router's address is dropped, because every host would
    answer it."""
    WITHHELD_FROM_UPLINK = Priority(
        127,
        reason="another machine on the physical network has this address, or is being asked whether it has",
    )
    """A request from the uplink for a withheld address, which another machine has or may have (RFC 5227), is
    dropped."""
    WITHHELD_ANNOUNCEMENT = Priority(126)
    """While another machine has a withheld address, a local endpoint's announcement of that address is
    dropped."""
    WITHHELD_REQUEST = Priority(125)
    """While another machine has a withheld address, any other request for it leaves by the uplink."""
    REQUEST_FOR_ZERO = Priority(121)
    """An ARP request for 0.0.0.0, which Docker 28 sends for each container, is dropped."""
    PAIR_ANNOUNCEMENT = Priority(120)
    """A port's announcement of the single address of an address pair, as by VRRP, goes to the agent, which
    moves the address there; on a physical network it also leaves by the uplink, unless the port is a
    bare-metal machine's."""
    PAIR_DAD = Priority(120)
    """A port's duplicate address detection for one of its IPv6 address pairs is dropped, so that it can take
    the address over."""
    BEHIND_OPEN_PORT = Priority(112)
    """An unfiltered sender's request for an address of a port that accepts all frames goes to L2, so that the
    real owner answers."""
    OWN_ADDRESS = Priority(110)
    """A local endpoint's request for its own address (duplicate address detection) is dropped."""
    KNOWN_ADDRESS = Priority(100)
    """A request for the address of an endpoint, router or service, a floating IP or a SNAT address gets the
    owner's MAC in `eth_dst`, and goes to ANSWER."""
    REFILL = Priority(99)
    """Only while the agent refills an empty switch: any other ARP or ND request goes to the agent, which
    installs the answering flow next."""
    UPLINK_FOR_HOST_SERVICES = Priority(96)
    """A request from the uplink for an address of the host services is dropped, because every host would
    answer it."""
    HOST_SERVICES_ADDRESS = Priority(95)
    """A request for an address of the host services gets their MAC, or that of the former server whose
    address it is, and goes to ANSWER."""
    ADDRESS_CONFLICT = Priority(90)
    """On a physical network, another machine's ARP request from one of this host's addresses, unless a higher
    flow answers it, goes to the agent, which withholds the address."""
    DNS_QUERY = Priority(80)
    """A DNS query to the host's resolver gets the sender's alias as its source, and goes by DELIVER to the
    host services. On a host without an agent, it goes to the remote process that programs the switch."""
    BRIDGE_DNS_QUERY = Priority(80)
    """A DNS query of a container on one of Docker's bridges gets a fixed alias, and goes by DELIVER to the
    host services."""
    HEALTH_CHECK_REPLY = Priority(80)
    """A backend's reply to a health check gets the backend's alias as its source, and goes by DELIVER to the
    host services."""
    GUEST_DNS_QUERY = Priority(79)
    """A guest's unfragmented UDP query to a DNS server of its network is diverted by DELIVER to the resolver,
    which answers local names and hands back all others. A query that it has handed back does not match."""
    HOST_GATEWAY_PING = Priority(72)
    """Where the host itself is a subnet's gateway, an unfragmented ping of the gateway goes to LOCAL."""
    HOST_GATEWAY_ICMP = Priority(71)
    """Other ICMP and fragments to that gateway are for the host's kernel, so they skip `GATEWAY_PING`, and
    continue to SERVICE."""
    GATEWAY_PING = Priority(70)
    """A ping of a router's address on the sender's network, other ICMPv4 to it, and any later IPv6 fragment
    to it go to LOCAL."""
    HOST_SERVICES_PING = Priority(65)
    """A ping of an address of the host services, and other ICMPv4 to it, goes to LOCAL."""
    OPEN_PORT_DHCP = Priority(63)
    """On a port that accepts all frames and has a lease, a DHCP request from the port's own MAC goes to the
    agent."""
    FLOODED_DHCP = Priority(62)
    """Any other DHCP request from such a port continues to SERVICE, and so is flooded to other DHCP
    servers."""
    BARE_METAL_ROUTER_SOLICITATION = Priority(62)
    """A bare-metal machine's router solicitation goes only to the agent, because the physical network has
    carried it already."""
    PHYSICAL_ROUTER_SOLICITATION = Priority(61)
    """On a physical network, a router solicitation leaves by the uplink, and goes to the agent if a router of
    Plait's is on one of its subnets with an IPv6 mode."""
    PHYSICAL_MEMBERSHIP_REPORT = Priority(61)
    """On a physical network, an IGMP or MLD report goes to the agent and leaves by the uplink."""
    DHCP = Priority(60)
    """A DHCP or DHCPv6 request in a network for which Plait serves it goes to the agent, which answers."""
    ROUTER_SOLICITATION = Priority(60)
    """A router solicitation in a network with an IPv6 mode goes to the agent, which sends an
    advertisement."""
    MEMBERSHIP_REPORT = Priority(60)
    """An IGMP or MLD report goes to the agent, which subscribes the port to the multicast group."""
    BARE_METAL_UNANSWERED = Priority(59)
    """A bare-metal machine's unanswered ARP or ND is dropped, because the physical network has carried it
    already."""
    FROM_WITHHELD = Priority(58)
    """While another machine has a withheld address, an unanswered request from that address is dropped,
    because neighbours would learn the wrong MAC."""
    FLOODED = Priority(57)
    """If the network has a port with unknown addresses, a local port's unanswered request from one of the
    port's addresses goes to L2, which floods it, and on an overlay also to the agent. From a port that
    accepts all frames, any unanswered request, ARP reply or router solicitation is flooded."""
    UPLINK_UNANSWERED = Priority(57)
    """Unanswered ARP or an ND request from the uplink is copied to all local ports of the network."""
    PHYSICAL_UNANSWERED = Priority(56)
    """On a physical network, a local endpoint's unanswered ARP or ND request leaves by the uplink."""
    UNANSWERED = Priority(55)
    """A local port's unanswered request goes to the agent, which answers it if the address appears within 3
    seconds."""
    OTHER_DISCOVERY = Priority(50)
    """Any other ARP packet, neighbour solicitation or router solicitation is dropped."""
    UPLINK_OTHER = Priority(45)
    """Any other packet from an uplink is dropped."""


class AnswerTable(TableDeclaration, table=Table.ANSWER):
    """An ARP or ND request is turned into its reply.

    The previous table has written the requested MAC into `eth_dst`.
    """

    matches = f"icmpv6_type ipv6_src {PROTOCOL}"
    next_tables = (Table.ANSWER_ND,)
    miss = "drop: it is no ARP or ND request"

    DAD_SOLICITATION = Priority(110)
    """A neighbour solicitation from :: becomes an advertisement to all nodes, and goes to ANSWER_ND."""
    SOLICITATION = Priority(100)
    """Any other neighbour solicitation becomes an advertisement to its sender, and goes to ANSWER_ND."""
    ARP = Priority(100)
    """An ARP request becomes its reply, and leaves by the input port."""


class AnswerNdTable(TableDeclaration, table=Table.ANSWER_ND):
    """A neighbour advertisement gets its flags and its link-layer address option, and leaves by the input
    port. Only an advertisement can match these fields, so ANSWER can't write them.
    """

    matches = f"reg9 icmpv6_type ipv6_dst {PROTOCOL}"
    miss = "drop: it is no neighbour advertisement"

    UNSOLICITED = Priority(115)
    """An advertisement to all nodes for an address that is no router's gets the flag O."""
    UNSOLICITED_ROUTER = Priority(110)
    """A router's advertisement to all nodes gets the flags R and O."""
    SOLICITED = Priority(105)
    """An advertisement for an address that is no router's gets the flags S and O."""
    SOLICITED_ROUTER = Priority(100)
    """A router's advertisement gets the flags R, S and O."""
