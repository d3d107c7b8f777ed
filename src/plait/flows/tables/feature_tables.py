"""Tables of features: a packet enters these only where the feature is in use."""

from plait.flows.pipeline import Table
from plait.flows.priority import Return, TableDeclaration
from plait.flows.tables.match_fields import ADDRESSES, PORTS, PROTOCOL


class BorderTable(TableDeclaration, table=Table.BORDER):
    """Anti-spoofing at the border: a foreign machine may send only IP, ARP and ND, and never from an address
    of this cluster.
    """

    matches = f"reg0 arp_op arp_spa arp_tpa eth_dst eth_src nd_target nw_ttl {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.ANSWER, Table.BORDER_TO, Table.L2)
    miss = "drop: it has a source of this cluster, or is of a kind that does not cross the border"


class BorderToTable(TableDeclaration, table=Table.BORDER_TO):
    """A foreign packet may reach only a local endpoint or service of a shared network, or the subnets of a
    shared router.
    """

    matches = f"reg0 reg2 arp_op eth_dst icmpv6_type {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.BORDER_BACKEND, Table.ROUTE, Table.LOCAL, Table.L2, Table.DELIVER)
    miss = "drop: its receiver is not shared, or not on this host"


class BorderBackendTable(TableDeclaration, table=Table.BORDER_BACKEND):
    """A foreign client's connection to a service is balanced over the backends of this host."""

    matches = f"reg0 ct_state {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.BORDER_SLOT, Table.NEIGHBOUR)
    miss = "drop: the service has no backend for this port on this host"


class BorderSlotTable(TableDeclaration, table=Table.BORDER_SLOT):
    """The slot in LINK selects the local backend of a foreign client's new connection."""

    matches = "reg10 reg11 eth_type"
    next_tables = (Table.NEIGHBOUR,)
    miss = "drop: the service has no backend"


class BorderFloodTable(TableDeclaration, table=Table.BORDER_FLOOD):
    """An ARP or ND request that no flow has answered crosses the border."""

    matches = "in_port"
    miss = "drop: its network has no foreign VTEP"


class ChainTable(TableDeclaration, table=Table.CHAIN):
    """A packet in a service chain goes to one member of the function in STEP: to RESTORE for a local member,
    or to TRANSPORT.
    """

    matches = "reg0 reg10 reg11 eth_dst in_port"
    next_tables = (Table.RESTORE, Table.TRANSPORT)
    miss = "drop: a function of its chain has no living member"


class ChainEndTable(TableDeclaration, table=Table.CHAIN_END):
    """A packet that has passed the last function of its chain gets its receiver's network and MAC back."""

    matches = f"reg2 reg10 {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.L2, Table.ASK)
    returns = (
        Return(
            Table.CHAIN_END,
            "A packet is matched once more after an on-demand lookup. LOOKED_UP prevents a second one.",
        ),
    )
    miss = "drop: no endpoint at the end of its chain has the address"


class DirectSenderTable(TableDeclaration, table=Table.DIRECT_SENDER):
    """The transport `direct` replaces both addresses of a packet by underlay addresses, and needs no tunnel.

    The receiver has such an address, and this table checks that the sender has one, too.
    """

    matches = f"in_port ip_frag nw_ttl {PROTOCOL} {ADDRESSES}"
    next_tables = (Table.DIRECT, Table.TRANSPORT)
    miss = "continue to TRANSPORT"


class DirectTable(TableDeclaration, table=Table.DIRECT):
    """A packet gets underlay addresses and MACs, and leaves by the uplink.

    If a host has only one underlay address, each connection gets a number, which becomes its port there.
    """

    matches = f"reg0 reg2 in_port tcp_flags tun_dst tun_ipv6_dst {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.TRANSPORT, Table.ENCAPSULATE)
    miss = "continue to TRANSPORT"


class DirectFromTable(TableDeclaration, table=Table.DIRECT_FROM):
    """A packet that has arrived without a tunnel gets its sender's own address and MAC back."""

    matches = f"arp_op arp_spa nd_target nw_ttl tcp_flags {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.DIRECT_TO, Table.DIRECT_JOINED)
    miss = "drop: its source is the direct address of no endpoint that this host knows"


class DirectToTable(TableDeclaration, table=Table.DIRECT_TO):
    """A packet that has arrived without a tunnel gets its receiver's own address, MAC and network back."""

    matches = f"{PROTOCOL} {ADDRESSES}"
    next_tables = (Table.DIRECT_JOINED,)
    miss = "drop: its destination is the direct address of no endpoint of this host"


class DirectJoinedTable(TableDeclaration, table=Table.DIRECT_JOINED):
    """Tenant isolation without a VNI: the sender's network in SENDER must be the receiver's, or be joined to
    it by routers.
    """

    matches = "reg0 reg10"
    next_tables = (Table.L2,)
    miss = "drop: nothing joins the networks of sender and receiver"


class PluginEgressTable(TableDeclaration, table=Table.PLUGIN_EGRESS):
    """The egress rules of the host's plugins filter an endpoint's packets.

    PLUGIN selects the plugin whose turn it is.
    """

    matches = f"reg4 in_port ip_frag {PROTOCOL} {ADDRESSES} {PORTS}"
    next_tables = (Table.SERVICE,)
    returns = (
        Return(Table.PLUGIN_EGRESS, "A packet passes the table once for each plugin. PLUGIN only rises."),
    )
    miss = "drop: the plugin's flows are incomplete"


class PluginIngressTable(TableDeclaration, table=Table.PLUGIN_INGRESS):
    """The ingress rules of the host's plugins filter the packets to an endpoint.

    PLUGIN selects the plugin whose turn it is.
    """

    matches = f"reg1 reg4 in_port ip_frag {PROTOCOL} {ADDRESSES} {PORTS}"
    returns = (
        Return(
            Table.DELIVER,
            "A packet that all plugins have passed is delivered. PASSED_PLUGINS prevents a second round.",
        ),
        Return(Table.PLUGIN_INGRESS, "A packet passes the table once for each plugin. PLUGIN only rises."),
    )
    miss = "drop: the plugin's flows are incomplete"


class MirrorTable(TableDeclaration, table=Table.MIRROR):
    """Port mirroring: a copy from CLASSIFY or DELIVER, with its mirror's VNI in NETWORK, goes to the target
    and passes no other table.
    """

    matches = f"reg0 reg2 eth_dst ipv4_src ipv6_src udp_dst {PROTOCOL}"
    miss = "drop: the mirror's target is not there"


class AskTable(TableDeclaration, table=Table.ASK):
    """On-demand lookup: a subroutine in which a packet waits while the agent fetches an unknown endpoint.

    LOOKUP identifies the network and the calling table.
    """

    matches = "reg2 in_port"
    miss = "return to the calling table"


class ShareTable(TableDeclaration, table=Table.SHARE):
    """Per-port limits: a subroutine that endpoints' packets pass before they go to the agent, with the reason
    in PUNTED_FOR.
    """

    matches = "reg2 in_port"
    miss = "return to the calling table"
