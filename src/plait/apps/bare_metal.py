"""Bare-metal and SR-IOV machines, which are attached directly to a physical network.

The machine's port is bound to a host, which provides its routers, floating IPs and host services (such as DNS
and metadata). On that host's switch the port is a pair of patch ports, like a VLAN subport
(`flows/trunk.py`), so all these treat the machine as a local endpoint.

    CLASSIFY   from the uplink and the machine's MAC: to a router or to the host services --> the port
               its ARP, ND and DHCP requests --> a copy to the port; the original continues as usual
               out of the port, from a router or from the host services --> the uplink

All other frames stay on the physical network, where the machine answers ARP and ND itself. No frame leaves
the host with the machine's MAC as its source, because physical switches would learn the MAC at this host.
Routers and the host services have the same MAC on every host, so the machine sees a substitute MAC for each,
which is unique to its port and moves with the port to another host.

Limits: security groups can't filter the machine's traffic, and the replies of a load balancer's backends
bypass its host.
"""

from collections.abc import Iterator

from plait.apps.assignment import DHCPV6, DISCOVERY_BYTES
from plait.flows.actions import to_agent
from plait.flows.address_numbers import mac_number
from plait.flows.alias import SERVICES_MAC
from plait.flows.flow import Flow
from plait.flows.matches import ADVERTISEMENT, ANY_SOLICITATION, ARP, ROUTER_SOLICITATION, TO_DHCP_SERVER
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.flows.tables.admission import ClassifyTable
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.switching import L2Table
from plait.flows.trunk import trunk_end
from plait.model.networks.addresses import dhcp_server_mac, mac_of
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, output, set_field
from plait.wire.openflow.oxm import match

_REQUESTS = ARP, ANY_SOLICITATION, ROUTER_SOLICITATION, TO_DHCP_SERVER, DHCPV6


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that connect a bare-metal machine to the routers, DHCP and host services of this host.

    There are none unless the machine's port `id`, a pair of patch ports, is on this host. The machine's
    frames to the MAC of a router, the DHCP server or the host services pass from the uplink into that port,
    and so do copies of its ARP, ND and DHCP requests. Frames from these MACs to the port leave by the uplink.
    Their source MAC is replaced by one that is unique to the port, because the real MACs are the same on
    every host.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or not endpoint.is_bare_metal:
        return
    network = lens.network(endpoint.network)
    if network is None or (uplink := lens.uplink(network)) is None:
        return
    mac, trunk_ofport = mac_number(endpoint.mac), trunk_end(endpoint.ofport)
    from_machine = {"in_port": uplink, "vlan_vid": 0, "eth_src": mac}
    copy_to_port = instructions(
        apply(output(trunk_ofport), NETWORK.set(network.vni)), goto(Table.PORT_SECURITY)
    )
    for request in _REQUESTS:
        yield ClassifyTable.BARE_METAL_REQUEST.flow(match(**from_machine, **request), copy_to_port)
    router_macs = (interface.mac for interface in lens.interfaces_on(network.id))
    former_macs = (server.mac for subnet in lens.subnets(network.id) for server in subnet.former_servers)
    for local_mac in sorted({SERVICES_MAC, dhcp_server_mac(network.id), *router_macs, *former_macs}):
        real_mac, alias_mac = mac_number(local_mac), mac_number(mac_of(f"{id}/{local_mac}"))
        # Router advertisements name the real MAC, and so does a cache from before the machine had its port.
        for destination_mac in (alias_mac, real_mac):
            into_port = apply(set_field("eth_dst", real_mac), output(trunk_ofport))
            yield ClassifyTable.BARE_METAL_TO_ROUTER.flow(
                match(**from_machine, eth_dst=destination_mac), into_port
            )
        from_port = {"in_port": trunk_ofport, "eth_src": real_mac}
        to_machine = set_field("eth_src", alias_mac) + set_field("eth_dst", mac) + output(uplink)
        yield ClassifyTable.TO_BARE_METAL.flow(match(**from_port), apply(to_machine))
        for reply, field in ((ARP, "arp_sha"), (ADVERTISEMENT | {"icmpv6_code": 0}, "nd_tll")):
            yield ClassifyTable.BARE_METAL_NEIGHBOUR_REPLY.flow(
                match(**from_port, **reply), apply(set_field(field, alias_mac), to_machine)
            )
    yield from _duplicate_guard_flows(endpoint.ofport, mac)


def _duplicate_guard_flows(ofport: int, mac: int) -> Iterator[Flow]:
    """Yield the flows that keep this host from sending a bare-metal machine's frames back to the uplink.

    Copies of the machine's ARP, ND and DHCP requests enter the switch at `ofport`, so that this host can
    answer them. The physical network has carried the originals already. So unanswered ARP and neighbour
    solicitations are dropped, and router solicitations go only to the agent. L2 drops any frame from `ofport`
    whose source is still `mac`, the machine's MAC.
    """
    for request in (ARP, ANY_SOLICITATION):
        yield ResolveTable.BARE_METAL_UNANSWERED.flow(match(in_port=ofport, **request), b"")
    solicitation_to_agent = to_agent(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES)
    yield ResolveTable.BARE_METAL_ROUTER_SOLICITATION.flow(
        match(in_port=ofport, **ROUTER_SOLICITATION), solicitation_to_agent
    )
    yield L2Table.BARE_METAL_COPY.flow(match(in_port=ofport, eth_src=mac), b"")
