"""Load balancer: the client's host replaces a service's address with a backend's (DNAT), in the client's NAT
zone."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class ServiceTable(TableDeclaration, table=Table.SERVICE):
    """A packet to a service's virtual IP is looked up in conntrack, in the client's NAT zone.

    The register SERVICE gets the number of the service's port.
    """

    matches = f"reg0 reg2 reg11 in_port ip_frag tcp_flags {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.BACKEND, Table.HAIRPIN, Table.EGRESS, Table.ASK)
    returns = (
        Return(
            Table.SERVICE,
            "A packet is matched once more after an on-demand lookup. LOOKED_UP prevents a second one.",
        ),
    )
    miss = "continue to EGRESS"

    FRAGMENT_WITH_PORT = Priority(120)
    """A UDP fragment whose port the agent has written into LINK passes conntrack to BACKEND."""
    PORT = Priority(110)
    """A packet to one of a service's ports passes conntrack to BACKEND."""
    ANY_PORT = Priority(108)
    """A packet to a service that balances all ports of its protocol passes conntrack to BACKEND."""
    OTHER = Priority(100)
    """Any other packet to a service's address, such as a fragment, ICMP or one to a closed port, passes
    conntrack to BACKEND, marked as having an unknown port."""
    DIRECT_PORT = Priority(90)
    """A packet to a backend's own address and port passes conntrack to HAIRPIN, so that its replies are not
    taken for a service's."""
    DIRECT_ANY_PORT = Priority(88)
    """For a backend of all ports, a TCP SYN or a UDP or SCTP packet to its own address is treated as by
    `DIRECT_PORT`."""
    DIRECT_ANY_PORT_TCP = Priority(87)
    """Any other TCP packet to such a backend passes conntrack to HAIRPIN, and creates no entry."""
    DIRECT_EXTERNAL_SYN = Priority(85)
    """A SYN to an external backend's own address goes to EGRESS, after a copy has cleared a closed connection
    to the service from conntrack."""
    DIRECT_FRAGMENT = Priority(80)
    """A fragment to a backend's own address passes conntrack to HAIRPIN, and creates no entry."""


class BackendTable(TableDeclaration, table=Table.BACKEND):
    """A known connection has been translated to its backend by conntrack.

    A new one gets a slot of the service in LINK; each backend owns as many slots as its weight.
    """

    matches = f"reg3 reg10 reg11 ct_nw_proto ct_state ct_zone ip_frag {PROTOCOL} {PORTS}"
    next_tables = (Table.SLOT, Table.HAIRPIN, Table.LOCAL, Table.DELIVER)
    miss = "drop: it belongs to no connection"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    HAIRPIN_REPLY = Priority(210)
    """The reply of a client that is its own backend is translated back, and returns by DELIVER to the same
    port."""
    ICMP_ERROR = Priority(205)
    """A client's ICMP error that Linux's conntrack has left untranslated passes conntrack with `commit` to
    HAIRPIN."""
    ESTABLISHED = Priority(200)
    """A packet of a known connection, or an ICMP error about one, goes to HAIRPIN."""
    NEW_BY_GROUP = Priority(101)
    """On the kernel's datapath, a new connection of a client that can't migrate gets its slot from a select
    group, and goes to SLOT."""
    NEW = Priority(100)
    """A new connection gets its slot by a hash, or from AFFINITY, and goes to SLOT."""
    NEW_REASSEMBLED = Priority(100)
    """A new UDP connection whose first datagram conntrack has reassembled gets the number of its port and a
    slot, and goes to SLOT."""
    NEW_FRAGMENT = Priority(100)
    """A fragment of a new UDP connection gets a slot and goes to SLOT, or goes to the agent if its port is
    ambiguous."""
    NEW_REASSEMBLED_ANY_PORT = Priority(98)
    """For a service that balances all UDP ports, a reassembled first datagram gets a slot, and goes to
    SLOT."""
    NO_BACKEND = Priority(50)
    """Any other new connection goes to LOCAL, which answers pings and refuses the rest."""


class SlotTable(TableDeclaration, table=Table.SLOT):
    """The slot in LINK selects the backend of a new connection.

    This is a table of its own, because the result of a hash needs a further lookup.
    """

    matches = f"reg10 reg11 {PROTOCOL}"
    next_tables = (Table.OTHER_BACKEND, Table.HAIRPIN)
    miss = "drop: the service has no backend"

    ACTIVE_SLOT = Priority(100)
    """A packet in an active backend's slot is committed with DNAT to that backend, and goes to HAIRPIN; for a
    local container, a fast-failover group first checks its link in OTHER_BACKEND."""
    INACTIVE_SLOT = Priority(50)
    """A packet in any other slot is hashed again, and goes to OTHER_BACKEND. If all slots are active and a
    select group chooses them, a packet in a removed slot takes the first backend."""


class OtherBackendTable(TableDeclaration, table=Table.OTHER_BACKEND):
    """A new connection whose first slot has no active backend gets its second choice."""

    matches = f"reg10 reg11 {PROTOCOL}"
    next_tables = (Table.HAIRPIN,)
    miss = "drop: the service has no backend"

    SECOND_CHOICE = Priority(100)
    """A packet is committed with DNAT to the backend that the second hash has selected, and goes to HAIRPIN;
    for a local container, a fast-failover group first checks its link."""
    FAILOVER = Priority(100)
    """A packet is committed with DNAT to the backend that a fast-failover group has selected, and goes to
    HAIRPIN."""


class HairpinTable(TableDeclaration, table=Table.HAIRPIN):
    """After DNAT, a client that is its own backend gets its packet back.

    Connections to a backend's own address finish their conntrack lookup here.
    """

    matches = f"reg10 ct_state in_port {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.EGRESS, Table.DELIVER)
    returns = (
        Return(
            Table.HAIRPIN,
            "On the userspace datapath, a new connection to a backend's own address passes conntrack up "
            "to two more times. The register SERVICE counts the steps.",
        ),
    )
    miss = "continue to EGRESS"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    DIRECT_NEW = Priority(201)
    """On the userspace datapath, a new direct connection is looked up with its ends swapped, to find a
    collision with a service's connection."""
    DIRECT_NO_COLLISION = Priority(201)
    """If that lookup finds nothing, the ends are swapped back, and the packet is committed and goes to
    EGRESS."""
    DIRECT_COLLISION = Priority(200)
    """If that lookup finds a connection, the ends are swapped back, and the packet is committed with another
    source port."""
    DIRECT_TRACKED = Priority(200)
    """A packet of a tracked direct connection loses its conntrack state, and goes to EGRESS."""
    OWN_BACKEND = Priority(200)
    """A packet whose backend is its sender gets SNAT to the service's address, and returns by DELIVER to the
    same port."""
    ADDRESS_BACKEND = Priority(100)
    """A packet to a backend that was given by address loses its conntrack state, so that SNAT can use the
    same zone, and goes to EGRESS."""


class AffinityTable(TableDeclaration, table=Table.AFFINITY):
    """Session affinity: a subroutine of the tables that choose a slot.

    The switch learns its flows; the agent installs none.
    """

    matches = "reg4 eth_type ipv4_src ipv6_src"
    miss = "return to the calling table"

    LEARNED_CLIENT = Priority(32768)
    """A packet of a remembered client gets the client's former slot in LINK."""


class RememberTable(TableDeclaration, table=Table.REMEMBER):
    """Session affinity: a subroutine that stores a client's new slot."""

    matches = "reg4 eth_type"
    miss = "return to the calling table"

    NEW_CLIENT = Priority(100)
    """A packet whose slot was not recalled adds its client's flow to AFFINITY, by `learn`."""
