"""A machine that is on a physical network itself, with bare metal or SR-IOV. Its port's host serves it.

The port is a pair of patch ports, as a subport is (`flows/trunk.py`), so the host's services, routers and
floating IPs treat the machine as an endpoint of that host.

    CLASSIFY   from the uplink, by the machine's MAC: to a router or to the host's services --> the port
               its ARP, ND and DHCP requests --> the port, and on as others from the wire
               out of the port, from a router or from the host's services --> the uplink

All other frames stay on the wire, where the machine answers for itself. No frame leaves with the machine's
MAC, because switches would learn it at this host. Routers and services have the same MAC on every host, so
the machine sees an alias of each, which belongs to its port and moves with it.

Limits: security groups can't filter the machine, and the replies of a service's backends bypass its host.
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
from plait.model.addresses import dhcp_server_mac, mac_of
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, output, set_field
from plait.wire.openflow.oxm import match

_REQUESTS = ARP, ANY_SOLICITATION, ROUTER_SOLICITATION, TO_DHCP_SERVER, DHCPV6


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between the uplink and the port of one machine."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None or not endpoint.is_bare_metal:
        return
    network = lens.network(endpoint.network)
    if network is None or (uplink := lens.uplink(network)) is None:
        return
    mac, end = mac_number(endpoint.mac), trunk_end(endpoint.ofport)
    sent = {"in_port": uplink, "vlan_vid": 0, "eth_src": mac}
    copied = instructions(apply(output(end), NETWORK.set(network.vni)), goto(Table.PORT_SECURITY))
    for request in _REQUESTS:
        yield ClassifyTable.BARE_METAL_REQUEST.flow(match(**sent, **request), copied)
    routers = (each.mac for each in lens.interfaces_on(network.id))
    for served in sorted({SERVICES_MAC, dhcp_server_mac(network.id), *routers}):
        real, alias = mac_number(served), mac_number(mac_of(f"{id}/{served}"))
        # Router advertisements name the real MAC, and so does a cache from before the machine had its port.
        for known in (alias, real):
            into_port = apply(set_field("eth_dst", real), output(end))
            yield ClassifyTable.BARE_METAL_TO_ROUTER.flow(match(**sent, eth_dst=known), into_port)
        answered = {"in_port": end, "eth_src": real}
        out = set_field("eth_src", alias) + set_field("eth_dst", mac) + output(uplink)
        yield ClassifyTable.TO_BARE_METAL.flow(match(**answered), apply(out))
        for answer, field in ((ARP, "arp_sha"), (ADVERTISEMENT | {"icmpv6_code": 0}, "nd_tll")):
            yield ClassifyTable.BARE_METAL_NEIGHBOUR_REPLY.flow(
                match(**answered, **answer), apply(set_field(field, alias), out)
            )
    yield from _not_repeated(endpoint.ofport, mac)


def _not_repeated(ofport: int, mac: int) -> Iterator[Flow]:
    """Drop the copies that this host does not answer, because the wire has carried them already."""
    for request in (ARP, ANY_SOLICITATION):
        yield ResolveTable.BARE_METAL_UNANSWERED.flow(match(in_port=ofport, **request), b"")
    asked = to_agent(Punt.ROUTER_SOLICITATION, DISCOVERY_BYTES)
    yield ResolveTable.BARE_METAL_ROUTER_SOLICITATION.flow(
        match(in_port=ofport, **ROUTER_SOLICITATION), asked
    )
    yield L2Table.BARE_METAL_COPY.flow(match(in_port=ofport, eth_src=mac), b"")
