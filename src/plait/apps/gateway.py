"""A router's interface on a network of this host: the gateway that endpoints see.

ARP or ND for the gateway's address      --> ANSWER, with the interface's MAC
a ping of it                             --> LOCAL: no policy stands between an endpoint and its gateway
any other packet to the MAC              --> ROUTE, in the name of the router
to the link-local address                --> LOCAL
to the MAC of the host's services        --> ROUTE, too: they had the address before the router came

The same on every host that has an endpoint of the network: wherever it is, its gateway is there too.
"""

from collections.abc import Iterator
from ipaddress import IPv6Address

from plait.apps.resolve import answering
from plait.apps.router_rules import OWN_ADDRESS_PRIORITY
from plait.flows.actions import answer_with
from plait.flows.address_numbers import link_local_number, mac_number, prefix_match
from plait.flows.alias import SERVICES_MAC
from plait.flows.flow import Flow, flow
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES, ICMPV4, LATER_FRAGMENT
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.model.host_address import resolver_of
from plait.model.view.lens import Lens
from plait.wire.internet import (
    PROTO_FRAGMENT,
)
from plait.wire.openflow.actions import apply, goto, instructions, set_field
from plait.wire.openflow.oxm import match

_TO_ROUTE = goto(Table.ROUTE)
_TO_LOCAL = goto(Table.LOCAL)


def interface(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows into one router from one subnet, for packets of the subnet's family."""
    interface = lens.interface(id)
    if interface is None or not lens.takes_part(interface.network):
        return
    network, router = lens.network(interface.network), lens.router(interface.router)
    if network is None or router is None:
        return
    mac = mac_number(interface.mac)
    here = NETWORK.is_(network.vni)
    # ANSWER_ND recognises answers of a router by the register.
    answer = answer_with(mac, ROUTER.set(router.vni))
    to_mac = {**here, "eth_dst": mac, "eth_type": ETH_TYPES[interface.version]}
    own, pings = [interface.address], [ICMPV4]
    if interface.version == 6:
        own.append(link_local := str(IPv6Address(link_local_number(mac))))
        pings = [ECHO_REQUESTS[6], {"ip_proto": PROTO_FRAGMENT, **LATER_FRAGMENT}]
        to_link_local = match(**here, **ROUTER.is_(router.vni), **prefix_match(link_local, "dst"))
        yield flow(Table.ROUTE, OWN_ADDRESS_PRIORITY, to_link_local, _TO_LOCAL)
    for address in own:
        yield answering(network.vni, address, answer)
        for ping in pings:
            yield flow(Table.RESOLVE, 70, match(**to_mac | prefix_match(address, "dst") | ping), _TO_LOCAL)
    yield flow(Table.GATEWAY, 100, match(**to_mac), instructions(apply(ROUTER.set(router.vni)), _TO_ROUTE))
    if any(resolver_of(network, subnet) == interface.address for subnet in lens.subnets(network.id)):
        # An endpoint that asked for a name before the router came keeps that MAC for half a minute and more.
        remembered = match(**here, eth_dst=mac_number(SERVICES_MAC), **prefix_match(interface.prefix, "src"))
        as_router = apply(set_field("eth_dst", mac), ROUTER.set(router.vni))
        yield flow(Table.GATEWAY, 100, remembered, instructions(as_router, _TO_ROUTE))
