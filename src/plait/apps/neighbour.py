"""The MAC of every address that a router or a service finds on a network, in place of ARP and ND."""

from collections.abc import Iterator

from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.flow import Flow, flow_key
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, NEXT_HOP, NEXT_HOP_V6
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, set_field
from plait.wire.openflow.oxm import match

_TO_L2 = goto(Table.L2)


def endpoint(lens: Lens, id: str) -> Iterator[Flow]:
    """The addresses of an endpoint, of the families that its network has a router or a service for.

    No flows while packets can't reach it, so that senders receive an ICMP error.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return
    versions = lens.served_versions(endpoint.network)
    for interface in lens.interfaces_on(endpoint.network):
        versions.add(interface.version)
    network = lens.network(endpoint.network) if versions else None
    if network is None or (endpoint.host is not None and lens.host(endpoint.host) is None):
        return
    for address in endpoint.ips:
        if ":" not in address and 4 in versions:
            key = key_of(network.vni, 4, ipv4_number(address))
        elif ":" in address and 6 in versions:
            key = key_of(network.vni, 6, ipv6_number(address))
        else:
            continue
        mac = mac_number(endpoint.mac_of(address))
        yield Flow(key, instructions(apply(set_field("eth_dst", mac)), _TO_L2))


def key_of(vni: int, version: int, address: int) -> bytes:
    """Return the key of the flow that finds the MAC of an address in a network."""
    hop = NEXT_HOP if version == 4 else NEXT_HOP_V6
    return flow_key(Table.NEIGHBOUR, 100, match(**NETWORK.is_(vni), **hop.is_(address)))
