"""Services for foreign clients: the host that receives a connection balances it over its own backends.

    BORDER_TO       to a service's address --> its connection, in the network's zone --> BORDER_BACKEND
    BORDER_BACKEND  known --> NEIGHBOUR; new --> a slot, by a hash --> BORDER_SLOT
    BORDER_SLOT     the backend's address and port --> NEIGHBOUR
    TRANSPORT       from a backend, to the border --> the service's address, if the client has asked that

Every host with a backend has these flows, so they are in place when the service's route moves there.
"""

from collections.abc import Iterator

from plait.apps.backend_choice import first_choice, select_group
from plait.apps.balance import Target, target_of
from plait.apps.tracking import OVERDUE
from plait.features.border.flows import answer, forged, into_tunnel, too_big
from plait.features.border.model import Border
from plait.features.border.priorities import (
    InBorderBackend,
    InBorderSlot,
    InBorderTo,
    InEncapsulate,
    InNeighbour,
    InTransport,
)
from plait.features.border.view import border_backends, shared_network, shared_router, stretched_networks
from plait.flows.actions import TO_DESTINATION, set_next_hop
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES, NEW, at_balanced_port, in_state, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK, SERVICE, TUNNEL_PORT
from plait.model.entities import Network
from plait.model.routers import segment_between
from plait.model.services import ANY_PORT, Service
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, ct_clear, goto, group, instructions, nat, set_field
from plait.wire.openflow.oxm import match


def service_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows of one service, if its network or a router of that is shared."""
    service = lens.service(id)
    network = None if service is None else lens.network(service.network)
    border = lens.get(Border, "")
    if service is None or network is None or border is None or border.is_of_plane:
        return
    is_shared = shared_network(lens, network.id) is not None
    if is_shared:
        yield from forged(lens, network, [service.mac], service.ips)
    zone = lens.shared_zone(f"border/{network.id}")
    if zone is None or not (own_addresses := _own_backend_addresses(lens, service)):
        return
    for address in service.ips:
        segments = [*_router_segments(lens, network, address)]
        if is_shared:
            segments.append(network)
            yield answer(network.vni, address, service.mac)
        if segments:
            yield from _balanced(lens, service, network, address, zone)
        for segment in segments:
            request = {**NETWORK.is_(segment.vni), **prefix_match(address, "dst")}
            yield too_big(request)
            look_up = NETWORK.set(network.vni) + ct(nat(), zone=zone, table=Table.BORDER_BACKEND)
            if segment is not network:  # The foreign router's MAC means nothing in this network.
                look_up = set_field("eth_src", mac_number(service.mac)) + look_up
            yield InBorderTo.SERVICE.flow(match(**request), apply(look_up))
            yield from _replies(lens, border, segment, own_addresses, zone)


def _own_backend_addresses(lens: Lens, service: Service) -> list[str]:
    """Include draining backends, because their connections go on."""
    addresses: list[str] = []
    for backend in lens.backends(service.id):
        if backend.port and backend.network == service.network and lens.ofport(backend.port) is not None:
            addresses += backend.ips
    return addresses


def _router_segments(lens: Lens, network: Network, address: str) -> Iterator[Network]:
    for interface in lens.interfaces_on(network.id):
        shared = shared_router(lens, interface.router)
        if shared is not None and span(interface.prefix).covers(span(address)):
            yield segment_between(shared[1])
            yield from (other for other in stretched_networks(lens, shared[1]) if other != network)


def _balanced(
    lens: Lens, service: Service, network: Network, address: str, zone: int
) -> Iterator[Flow | Group]:
    inside, version = NETWORK.is_(network.vni), version_of(address)
    known = match(**inside, eth_type=ETH_TYPES[version], **in_state(State.DESTINATION_TRANSLATED))
    to_backend = instructions(apply(TO_DESTINATION[version]), goto(Table.NEIGHBOUR))
    yield InBorderBackend.ESTABLISHED.flow(known, to_backend)
    # These tables follow a tracker: see `apps/tracking.py`.
    for priority in (InNeighbour.EXPIRED_FRAGMENT, InEncapsulate.EXPIRED_FRAGMENT):
        yield priority.flow(match(**OVERDUE), b"")
    backends = border_backends(lens, service).get(lens.here_is(), [])
    for port in service.balanced_ports:
        number = lens.service_number(service.id, port.protocol, port.number)
        weighted = (target_of(backend, address, port) for backend in backends for _ in backend.slots)
        targets = [*filter(None, weighted)]
        if number is None or not targets:
            continue
        to_port = {
            **inside,
            **prefix_match(address, "dst"),
            **at_balanced_port(port.protocol, "dst", port.number),
        }
        of_port = {"eth_type": ETH_TYPES[version], **SERVICE.is_(number)}
        select = select_group(
            lens, service, port, targets, slots=Table.BORDER_SLOT, number=number, version=version
        )
        if select is None:
            choose = apply(SERVICE.set(number), first_choice(service, port, targets))
            choose = instructions(choose, goto(Table.BORDER_SLOT))
        else:
            choose = apply(SERVICE.set(number), group(select.id))
            yield select
            yield InBorderSlot.OTHER_SLOT.flow(match(**of_port), _translated(targets[0], zone))
        priority = InBorderBackend.NEW_ANY_PORT if port.number == ANY_PORT else InBorderBackend.NEW
        yield priority.flow(match(**to_port, **NEW), choose)
        for slot, target in enumerate(targets):
            yield InBorderSlot.SLOT.flow(match(**of_port, **LINK.is_(slot)), _translated(target, zone))


def _translated(target: Target, zone: int) -> bytes:
    towards = nat("dst", first=packed(target.address), first_port=target.port or None)
    return apply(set_next_hop(target.address), ct(towards, commit=True, zone=zone, table=Table.NEIGHBOUR))


def _replies(lens: Lens, border: Border, segment: Network, backends: list[str], zone: int) -> Iterator[Flow]:
    restored = apply(into_tunnel(lens, segment), ct_clear(), ct(nat(), zone=zone, table=Table.ENCAPSULATE))
    leaving = {**NETWORK.is_(segment.vni), **TUNNEL_PORT.is_(border.ofport)}
    for address in backends:
        reply = match(**leaving, **prefix_match(address, "src"))
        yield InTransport.SERVICE_REPLY.flow(reply, restored)
