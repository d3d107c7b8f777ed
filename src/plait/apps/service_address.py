"""The address of a service inside its own network: its MAC, and the path of its packets from there.

ARP or ND for the service's address         --> ANSWER, with the service's MAC
to the MAC, for an endpoint of the network  --> NEIGHBOUR
to the MAC, for one of another network      --> ROUTE, in the name of a router that reaches it

BACKEND has replaced the service's address by a backend's before. NEIGHBOUR drops packets to the service
itself.
"""

from collections.abc import Iterator

from plait.apps.resolve import answering
from plait.flows.actions import TO_DESTINATION, answer_with
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import version_of
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, ROUTER
from plait.model.routers import Router
from plait.model.services import Service
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions
from plait.wire.openflow.oxm import Value, match


def service(lens: Lens, id: str) -> Iterator[Flow]:
    """All of one service, of both families, on hosts that take part in its network."""
    service = lens.service(id)
    if service is None or not lens.takes_part(service.network):
        return
    network = lens.network(service.network)
    if network is None:
        return
    mac = mac_number(service.mac)
    versions = set(map(version_of, service.ips))
    yield from (answering(network.vni, address, answer_with(mac)) for address in service.ips)
    to_mac: dict[str, Value] = {**NETWORK.is_(network.vni), "eth_dst": mac}
    on_link = {subnet.prefix for subnet in lens.subnets(service.network)}
    for prefix in sorted(on_link):
        if (version := span(prefix).version) in versions:
            inside = match(**to_mac, **prefix_match(prefix, "dst"))
            onward = instructions(apply(TO_DESTINATION[version]), goto(Table.NEIGHBOUR))
            yield flow(Table.GATEWAY, 100 + span(prefix).bits, inside, onward)
    for prefix, router in _ways(lens, service).items():
        if prefix not in on_link and span(prefix).version in versions:
            route = instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
            beyond = match(**to_mac, **prefix_match(prefix, "dst"))
            yield flow(Table.GATEWAY, 100 + span(prefix).bits, beyond, route)


def _ways(lens: Lens, service: Service) -> dict[str, Router]:
    """Prefixes of other networks that have backends -> the first of this one's routers that reaches them."""
    routers = sorted({interface.router for interface in lens.interfaces_on(service.network)})
    ways: dict[str, Router] = {}
    # Without routers its backends do not matter, and their changes change nothing.
    elsewhere = {each.network for each in lens.backends(service.id)} - {service.network} if routers else set()
    if not elsewhere:
        return ways
    for id in routers:
        router = lens.router(id)
        for route in lens.routes(id) if router is not None else ():
            ends = {hop.interface.network for hop in route.hops if hop.address is None}
            if router is not None and ends & elsewhere:
                ways.setdefault(route.prefix, router)
    return ways
