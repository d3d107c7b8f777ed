"""An external network, at a host with an uplink to it: what comes in, and where packets go out there.

CLASSIFY       from the uplink --> PORT_SECURITY: ARP, solicitations, advertisements --> RESOLVE; IP --> ENTER
               from a tunnel --> EXIT: to a published port --> ENTER; its answer --> LEAVE
EXIT           from an endpoint --> conntrack, its own zone --> EXIT_NEW; IPv6 to ours is marked
EXIT_NEW       an answer to what came in by another host --> back to that host, as it is
OUTSIDE        on-link --> the next hop is the destination; anything else --> the network's gateway

The host uplink (`model/host_uplink.py`): the flows in which it differs from other external networks.

EXIT_NEW   a new connection to a tunnel port, or past the host to an address of the private link --> drop
UPLINK     everything else --> the host's end of the link, whose MAC is fixed
"""

from collections.abc import Iterator

from plait.apps.router_rules import CAME_BACK_IN, QUOTED_BYTES
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import TO_DESTINATION, set_next_hop, to_agent
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ADVERTISEMENT, ANY_SOLICITATION, ARP, ETH_TYPES, IP_TYPES, NEW
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import FROM_TUNNEL, LINK, NEEDS_REASSEMBLY, NETWORK, OVERSIZE, TO_POOL
from plait.flows.tables.admission import ClassifyTable, PortSecurityTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import GatewayTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, OutsideTable, UplinkTable
from plait.model.border import BGP_PORT
from plait.model.entities import LiveHost, Network, Subnet
from plait.model.external import ours, uplink_mtu_bytes
from plait.model.host_uplink import GATEWAY_MAC, is_closed, is_host_uplink, tunnel_ports
from plait.model.policy import Protocol
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.router_peers import gateway_hosts
from plait.wire.internet import PROTO_GRE, PROTO_TCP, PROTO_UDP
from plait.wire.openflow.actions import apply, ct, ct_clear, goto, instructions, move, nat, output, set_field
from plait.wire.openflow.oxm import Value, match

CAME_BY_TUNNEL = 1
"""ct_mark of a connection in a port's zone: it came in by the host whose underlay address is the label."""
PUBLISHED_REPLY_MAC = 0x02_50_4C_00_00_01
"""Between hosts: the destination MAC of answers from a published port, which distinguishes them."""
_KNOWN = ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.EXIT_NEW)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """All of it that is the same for every endpoint; without it, nothing passes."""
    external = lens.network(id)
    if external is None or external.physical is None or not external.enabled:
        return
    yield from _exit(external)
    for subnet in lens.subnets(id):
        yield from _to_ours(external, subnet)
    here = lens.here()
    if here is not None:
        yield _back(external, here)
    uplink = lens.uplink(external)
    if uplink is None:
        return
    yield from _from_uplink(external, uplink)
    for subnet in lens.subnets(id):
        yield from _outside(external, subnet)


def hairpin_flow(external: Network, address: dict[str, Value], mac: int) -> Flow:
    """To an address of this host, from this host: it does not leave, but comes in again. `mac` has it.

    By no port, because a switch sends nothing back by the port that it came by; and without its connection,
    because an endpoint that connects to itself is translated twice in one zone, and only what is forgotten is
    looked up again. A fragment has waited for its datagram when it was translated.
    """
    to_address = match(**NETWORK.is_(external.vni), **address)
    return OutsideTable.HAIRPIN.flow(to_address, back_in(mac))


def from_beside(lens: Lens, external: Network, address: dict[str, Value], mac: int) -> Iterator[Flow]:
    """To such an address from an endpoint of this host on the external network itself: it comes in, too."""
    if lens.takes_part(external.id):
        to_address = match(**NETWORK.is_(external.vni), eth_dst=mac, **address)
        yield GatewayTable.LOCAL_EXTERNAL_ADDRESS.flow(to_address, back_in(mac))


def back_in(mac: int) -> bytes:
    """Return the instructions by which a packet comes in again, for `mac`."""
    actions = (
        set_field("eth_dst", mac),
        set_field("in_port", CAME_BACK_IN),
        NEEDS_REASSEMBLY.set(0),
        LINK.set(0),
        ct_clear(),
    )
    return instructions(apply(*actions), goto(Table.ENTER))


def _exit(external: Network) -> Iterator[Flow]:
    of_network = NETWORK.is_(external.vni)
    from_tunnel = {**of_network, **FROM_TUNNEL.is_(1)}
    for eth_type, quoted_bytes in QUOTED_BYTES.items():
        yield ExitTable.LOCAL_EGRESS.flow(match(**of_network, eth_type=eth_type), apply(_KNOWN))
        yield ExitTable.TUNNELLED_INGRESS.flow(match(**from_tunnel, eth_type=eth_type), goto(Table.ENTER))
        answer = match(**from_tunnel, eth_type=eth_type, eth_dst=PUBLISHED_REPLY_MAC)
        yield ExitTable.PUBLISHED_REPLY.flow(answer, goto(Table.LEAVE))
        too_big = match(**of_network, **OVERSIZE.is_(1), eth_type=eth_type)
        yield ExitTable.OVERSIZE.flow(too_big, to_agent(Punt.TOO_BIG, quoted_bytes))


def _to_ours(external: Network, subnet: Subnet) -> Iterator[Flow]:
    """Mark routed IPv6 packets to our own prefixes there: they are translated all the same (`snat.py`)."""
    if subnet.version == 4:
        return
    of_network = NETWORK.is_(external.vni)
    for prefix in ours(subnet):
        to_ours = match(**of_network, **prefix_match(prefix, "dst"))
        yield ExitTable.TO_POOL.flow(to_ours, apply(TO_POOL.set(1), _KNOWN))
    if subnet.gateway is not None:
        to_gateway = match(**of_network, **prefix_match(subnet.gateway, "dst"))
        yield ExitTable.TO_EXTERNAL_GATEWAY.flow(to_gateway, apply(_KNOWN))


def _back(external: Network, here: LiveHost) -> Flow:
    """The label is the far end's address; both ends of a tunnel are of one family."""
    field, bits = ("tun_ipv6_dst", 128) if here.vtep_is_v6 else ("tun_dst", 32)
    far_end = move("ct_label", field, bits)
    back = instructions(apply(far_end, set_field("eth_dst", PUBLISHED_REPLY_MAC)), goto(Table.TRANSPORT))
    return ExitNewTable.REPLY_BY_TUNNEL.flow(match(**NETWORK.is_(external.vni), ct_mark=CAME_BY_TUNNEL), back)


def _from_uplink(external: Network, uplink: int) -> Iterator[Flow]:
    into = instructions(apply(NETWORK.set(external.vni)), goto(Table.PORT_SECURITY))
    yield ClassifyTable.UPLINK.flow(match(in_port=uplink, vlan_vid=0), into)
    for question in (ARP, ANY_SOLICITATION, ADVERTISEMENT):
        yield PortSecurityTable.UPLINK_DISCOVERY.flow(match(in_port=uplink, **question), goto(Table.RESOLVE))
    for eth_type in IP_TYPES:
        yield PortSecurityTable.UPLINK_IP.flow(match(in_port=uplink, eth_type=eth_type), goto(Table.ENTER))
    # No endpoint here has the address that is asked for, and what was not asked for goes no further.
    yield ResolveTable.UPLINK_OTHER.flow(match(in_port=uplink), b"")


def _outside(external: Network, subnet: Subnet) -> Iterator[Flow]:
    of_network = NETWORK.is_(external.vni)
    receiver = TO_DESTINATION[subnet.version]
    on_link = match(**of_network, **prefix_match(subnet.prefix, "dst"))
    priority = OutsideTable.PREFIX.at(span(subnet.prefix).bits)
    yield priority.flow(on_link, instructions(apply(receiver), goto(Table.UPLINK)))
    if subnet.gateway is not None:
        anything = match(**of_network, eth_type=ETH_TYPES[subnet.version])
        to_gateway = instructions(apply(set_next_hop(subnet.gateway)), goto(Table.UPLINK))
        yield OutsideTable.DEFAULT_ROUTE.flow(anything, to_gateway)


def smallest_mtu_bytes(lens: Lens, external: Network) -> int:
    """Return the smallest MTU of the networks whose packets leave this host by the external one."""
    networks = {
        each.network
        for router in lens.gateways_to(external.id)
        for each in lens.answers_for(router.id)
        if lens.takes_part(each.network) or lens.here_is() in gateway_hosts(router)
    }
    known = [network for id in sorted(networks) if (network := lens.network(id)) is not None]
    sizes = [size for network in known if (size := lens.mtu_bytes(network)) is not None]
    return min(sizes, default=uplink_mtu_bytes(external))


def host_uplink_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of the host uplink, if this host has its link."""
    external = lens.network(id)
    if external is None or not is_host_uplink(external) or (uplink := lens.uplink(external)) is None:
        return
    of_network = NETWORK.is_(external.vni)
    to_host = apply(set_field("eth_dst", mac_number(GATEWAY_MAC)), output(uplink))
    yield UplinkTable.HOST_UPLINK.flow(match(**of_network), to_host)
    for forbidden in _forbidden(lens, id):
        yield ExitNewTable.FORBIDDEN.flow(match(**of_network, **NEW, **forbidden), b"")


def is_guarded(lens: Lens, external: Network, protocol: Protocol, address: str, port: int) -> bool:
    """Whether the guards forbid a connection, for flows that open it without passing EXIT_NEW."""
    if not is_host_uplink(external):
        return False
    here = lens.here()
    return is_closed(() if here is None else (here,), protocol, address, port)


def _forbidden(lens: Lens, id: str) -> Iterator[dict[str, Value]]:
    """Yield the keywords of `match` for connections that no endpoint may open.

    The host's nftables has the same rules for all hosts' ports, and for fragments. These stay in force when
    another program removes that table.
    """
    here = lens.here()
    for eth_type in IP_TYPES:
        yield {"eth_type": eth_type, "ip_proto": PROTO_GRE}
        for port in tunnel_ports(() if here is None else (here,)):
            yield {"eth_type": eth_type, "ip_proto": PROTO_UDP, "udp_dst": port}
        if here is not None and here.border:  # A neighbour would take the endpoint for its host.
            yield {"eth_type": eth_type, "ip_proto": PROTO_TCP, "tcp_dst": BGP_PORT}
    # At these addresses an endpoint would reach ports that are published for loopback alone.
    exit = lens.exit(id)
    for each in () if exit is None else exit.addresses:
        yield prefix_match(each.address, "dst")
