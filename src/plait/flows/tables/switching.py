"""Switching: the destination MAC selects a local port, another host, or the subscribers of a multicast
group."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class L2Table(TableDeclaration, table=Table.L2):
    """The MAC table of the network in NETWORK.

    Nothing is learned here, because the agent knows every MAC. An unknown destination is dropped, unless the
    network is a physical one, or has ports with unknown addresses.
    """

    matches = (
        f"reg0 reg2 reg5 reg9 arp_op conj_id ct_state eth_dst eth_src in_port ip_frag nw_ttl tun_id "
        f"{PROTOCOL} {ADDRESSES} {PORTS}"
    )
    next_tables = (
        *(Table.COPIES, Table.CHAIN, Table.UNTRACKED, Table.INGRESS_RULES, Table.RESTORE),
        *(Table.DIRECT_SENDER, Table.TRANSPORT, Table.DELIVER, Table.ASK),
    )
    returns = (
        Return(
            Table.L2,
            "A packet is matched once more after reassembly, after an on-demand lookup, or without its "
            "input port to avoid a chain. Each step removes its own cause.",
        ),
    )
    miss = "drop: unknown unicast, broadcast and multicast without subscribers"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    REASSEMBLE_MULTICAST = Priority(64000)
    """A multicast fragment with NEEDS_REASSEMBLY waits in conntrack for its whole datagram, and passes this
    table again."""
    BARE_METAL_COPY = Priority(1000)
    """The copy of a bare-metal machine's own frame is dropped, because the physical network has carried it
    already."""
    ROUTED_INGRESS = Priority(120)
    """A packet that a gateway host has routed in without NAT, as its source MAC shows, is committed in the
    local receiver's NAT zone and goes to its policy, as in ENTER_FIT."""
    FILTERED_ENDPOINT = Priority(110)
    """An IP packet to a local port with security groups gets the receiver's OUT_PORT, NAT_ZONE, POLICY and
    DOMAIN, and passes conntrack in its policy zone to INGRESS_RULES, or goes to UNTRACKED for stateless
    groups."""
    FLOODED_REQUEST = Priority(106)
    """A broadcast ARP or ND request is copied to all ports with unknown addresses, past their rules, and to
    their hosts, or on a physical network to the uplink."""
    ROUTED_MULTICAST = Priority(105)
    """Multicast with ROUTER is copied to the group's subscribers in its own network and in the router's other
    networks."""
    ENDPOINT = Priority(100)
    """A frame to a local port without security groups gets OUT_PORT and NAT_ZONE, and goes to RESTORE; one to
    a remote endpoint gets its host's VTEP, and goes to TRANSPORT."""
    MULTICAST_GROUP = Priority(100)
    """Multicast is copied to each local subscriber, through its rules, and once to each other host with
    subscribers, or on a physical network to the uplink."""
    REASSEMBLE_FOR_UPLINK = Priority(65)
    """On a physical network, any other fragment with NEEDS_REASSEMBLY waits in conntrack for its whole
    datagram, and passes this table again."""
    ROUTED_TO_UPLINK = Priority(60)
    """On a physical network, any other routed frame leaves by the uplink, from a MAC that only this host
    uses."""
    FLOODED_IP = Priority(55)
    """Any other IP multicast or broadcast, and unknown IP unicast from the uplink, is copied to the ports
    that accept all frames."""
    FLOODED_OTHER = Priority(54)
    """As `FLOODED_IP`, for frames that are not IP, which pass no rules."""
    TO_UPLINK = Priority(50)
    """On a physical network, any other frame leaves by the uplink."""
    REFILL = Priority(20)
    """Only while the agent refills an empty switch: any other frame that is not from a tunnel goes to the
    agent, which installs the receiver's flow next."""
    UNKNOWN_UNICAST_IP = Priority(5)
    """An unfiltered sender's IP packet to an unknown MAC is copied to the ports that accept all frames."""
    UNKNOWN_UNICAST_OTHER = Priority(4)
    """As `UNKNOWN_UNICAST_IP`, for frames that are not IP, which pass no rules."""
    UNKNOWN_MAC = Priority(1, reason=miss.removeprefix("drop: "))
    """Any other unicast of a local port is dropped, and counted for that port."""


class CopiesTable(TableDeclaration, table=Table.COPIES):
    """The actions for one packet are limited to 64 KiB.

    So L2 splits more than 100 copies into batches, and the datapath looks up each batch here by its number in
    LINK.
    """

    matches = f"reg0 reg2 reg9 reg11 arp_op icmpv6_code icmpv6_type nw_ttl {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.UNTRACKED, Table.INGRESS_RULES, Table.TRANSPORT, Table.DELIVER)
    miss = "drop: this batch of the group's subscribers no longer exists"

    FLOODED_REQUEST = Priority(106)
    """An ARP or ND request is copied to one batch of the ports with unknown addresses."""
    ROUTED_MULTICAST = Priority(105)
    """Routed multicast is copied to one batch of its subscribers."""
    MULTICAST_GROUP = Priority(100)
    """Multicast is copied to one batch of its subscribers."""
    FLOODED_IP = Priority(55)
    """A flooded IP packet is copied to one batch of the ports that accept all frames."""
    FLOODED_OTHER = Priority(54)
    """Any other flooded frame is copied to one batch of these ports."""
