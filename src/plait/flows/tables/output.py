"""Output: a packet leaves by a local port, after the reverse of load balancing, or enters a tunnel."""

from plait.flows.pipeline import Table
from plait.flows.priority import Priority, Return, TableDeclaration, expired_fragment
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class RestoreTable(TableDeclaration, table=Table.RESTORE):
    """The reverse of load balancing: a backend's reply to a local client gets the service's address as its
    source, by conntrack in the client's NAT zone. Packets without such a connection stay unchanged.
    """

    matches = f"reg1 reg2 ct_state ip_frag {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.HANDSHAKE, Table.DELIVER)
    miss = "continue to DELIVER"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    ADDRESS_BACKEND_FRAGMENT = Priority(111)
    """As `BACKEND_FRAGMENT`, for a backend that was given by address; the conntrack state of SNAT is cleared
    first."""
    BACKEND_FRAGMENT = Priority(110)
    """A fragment from a backend's address passes conntrack to DELIVER."""
    ADDRESS_BACKEND_REPLY = Priority(101)
    """As `BACKEND_REPLY`, for a backend that was given by address; the conntrack state of SNAT is cleared
    first."""
    ADDRESS_BACKEND_ERROR = Priority(101)
    """As `ICMP_ERROR`, while any backend is given by address; the conntrack state of SNAT is cleared
    first."""
    BACKEND_REPLY = Priority(100)
    """A packet from a backend's address and port goes to HANDSHAKE if it is TCP, and otherwise passes
    conntrack to DELIVER."""
    ICMP_ERROR = Priority(100)
    """An ICMP error may quote a packet to a backend, and passes conntrack to DELIVER."""
    ADDRESS_BACKEND_ANY_PORT = Priority(99)
    """As `ADDRESS_BACKEND_REPLY`, for a backend of all ports."""
    BACKEND_ANY_PORT = Priority(98)
    """As `BACKEND_REPLY`, for a backend of all ports."""
    REASSEMBLE = Priority(50)
    """Any other fragment with NEEDS_REASSEMBLY waits in conntrack for its whole datagram, and goes to
    DELIVER."""


class HandshakeTable(TableDeclaration, table=Table.HANDSHAKE):
    """A backend's TCP packet is translated back by conntrack.

    Its flags show whether the backend has accepted the connection.
    """

    matches = f"tcp_flags {PROTOCOL}"
    next_tables = (Table.REFUSAL, Table.DELIVER)
    miss = "drop: it is not IP"

    SYN_ACK = Priority(100)
    """A SYN-ACK marks its connection as accepted, and goes to DELIVER."""
    RST_ACK = Priority(100)
    """An RST-ACK passes conntrack to REFUSAL."""
    OTHER = Priority(50)
    """Any other packet passes conntrack to DELIVER."""


class RefusalTable(TableDeclaration, table=Table.REFUSAL):
    """A backend that has just closed its port refuses new connections.

    The client gets a second try, with another backend.
    """

    matches = "ct_mark ct_state"
    next_tables = (Table.DELIVER,)
    miss = "continue to DELIVER"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    NEVER_ACCEPTED = Priority(100)
    """A reset of a service's connection that was never accepted goes to the agent, so that the client repeats
    its SYN."""


class DeliverTable(TableDeclaration, table=Table.DELIVER):
    """The packet leaves by the local port in OUT_PORT."""

    matches = "reg1 reg2 ct_state eth_type in_port metadata"
    next_tables = (Table.PLUGIN_INGRESS, Table.MIRROR)
    miss = "output to OUT_PORT"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    RESTORE_MTU = Priority(500)
    """An ICMPv6 "packet too big" with a saved ICMP_MTU goes to the agent, which writes the MTU back and
    resubmits the packet."""
    OBSERVED_LOOP = Priority(101)
    """While the host is observed, a packet to its own input port is dropped explicitly, so that the drop is
    reported."""
    RATE_LIMIT = Priority(100)
    """A packet to a port with an ingress rate limit passes its meter, and leaves by the port."""


class TransportTable(TableDeclaration, table=Table.TRANSPORT):
    """A packet for the VTEP in `tun_dst` gets its network's VNI and tunnel port, and its size is compared
    with the tunnel's MTU.
    """

    matches = f"reg0 reg2 reg3 ct_state in_port ipv4_src ipv6_src tun_dst tun_id tun_ipv6_dst {PROTOCOL}"
    next_tables = (Table.ENCAPSULATE,)
    returns = (
        Return(
            Table.TRANSPORT, "A fragment is matched once more after reassembly, without NEEDS_REASSEMBLY."
        ),
    )
    miss = "drop: the network's transport is not ready"

    EXPIRED_FRAGMENT = expired_fragment()
    """An expired fragment that conntrack has appended to another packet is dropped."""
    REASSEMBLE = Priority(64000)
    """A fragment with NEEDS_REASSEMBLY waits in conntrack for its whole datagram, and passes this table
    again."""
    SPLIT_HORIZON = Priority(200)
    """A packet with FROM_TUNNEL is dropped, so that tunnels form no loop."""
    OFFLOADED_TCP = Priority(110)
    """With hardware offload, TCP is treated as by `TUNNEL`, without the size check, which tc can't
    offload."""
    TUNNEL = Priority(100)
    """A packet gets `tun_id` and TUNNEL_PORT, gets OVERSIZE if it is too large, and goes to ENCAPSULATE."""


class EncapsulateTable(TableDeclaration, table=Table.ENCAPSULATE):
    """The packet leaves by the tunnel port in TUNNEL_PORT, unless it is too large."""

    matches = "reg0 reg2 reg3 ct_state eth_type in_port tun_dst tun_ipv6_dst"
    miss = "output to TUNNEL_PORT"

    OVERSIZE_IP = Priority(110)
    """An IP packet with OVERSIZE goes to the agent, which sends an ICMP error."""
    OVERSIZE = Priority(100)
    """Any other frame with OVERSIZE is dropped."""
    OTHER_UDP_PORT = Priority(50)
    """A packet to a host whose tunnels use another UDP port leaves by the tunnel port for that one, or is
    dropped if there is none."""
    FORMER_VTEP = Priority(50)
    """A packet to the unencrypted address of a host that has joined the mesh is tunnelled to its address in
    the mesh."""
