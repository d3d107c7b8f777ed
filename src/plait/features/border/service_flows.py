"""Load balancing for clients outside the cluster, whose packets arrive at the EVPN border.

The host that receives a foreign client's connection balances it over the service's backends on that host.

    BORDER_TO       to a service's address --> conntrack, in the network's border zone --> BORDER_BACKEND
    BORDER_BACKEND  a known connection --> NEIGHBOUR; a new one --> a hash selects a slot --> BORDER_SLOT
    BORDER_SLOT     DNAT to the address and port of the slot's backend --> NEIGHBOUR
    TRANSPORT       from a backend, to the border --> conntrack undoes the connection's DNAT, if any

Every host with a backend has these flows, so they are already installed when the service's route moves there.
"""

from collections.abc import Iterator

from plait.apps.backend_choice import first_choice, select_group
from plait.apps.balance import Target, target_of
from plait.apps.tracking import EXPIRED_FRAGMENT_MATCH
from plait.features.border.flows import (
    border_responder_flow,
    encapsulation_actions,
    oversize_flow,
    spoofing_guard_flows,
)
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
from plait.flows.actions import DESTINATION_AS_NEXT_HOP, set_next_hop
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES, NEW, Fields, balanced_port_match, in_state, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK, SERVICE, TUNNEL_PORT
from plait.model.entities import Network
from plait.model.routing.routers import segment_between
from plait.model.routing.topology import span
from plait.model.services import ANY_PORT, Service
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, ct_clear, goto, group, instructions, nat, set_field
from plait.wire.openflow.oxm import match


def service_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that balance foreign clients' connections to a service over local backends.

    They exist if the service's network, or a router of that network, is shared by EVPN. In a shared network,
    even a host without a backend drops foreign packets that spoof the service's MAC or addresses.
    """
    service = lens.service(id)
    network = None if service is None else lens.network(service.network)
    border = lens.get(Border, "")
    if service is None or network is None or border is None or border.is_of_plane:
        return
    is_shared = shared_network(lens, network.id) is not None
    if is_shared:
        yield from spoofing_guard_flows(lens, network, [service.mac], service.ips)
    zone = lens.shared_zone(f"border/{network.id}")
    if zone is None or not (backend_addresses := _local_backend_addresses(lens, service)):
        return
    for address in service.ips:
        segments = [*_router_segments(lens, network, address)]
        if is_shared:
            segments.append((network, {}))
            yield border_responder_flow(network.vni, address, service.mac)
        if segments:
            yield from _balancing_flows(lens, service, network, address, zone)
        for segment, sources in segments:
            request = {**NETWORK.is_(segment.vni), **sources, **prefix_match(address, "dst")}
            yield oversize_flow(request)
            conntrack_actions = NETWORK.set(network.vni) + ct(nat(), zone=zone, table=Table.BORDER_BACKEND)
            if segment is not network:  # The foreign router's MAC means nothing in this network.
                conntrack_actions = set_field("eth_src", mac_number(service.mac)) + conntrack_actions
            yield InBorderTo.SERVICE.flow(match(**request), apply(conntrack_actions))
            yield from _reply_flows(lens, border, segment, backend_addresses, zone)


def _local_backend_addresses(lens: Lens, service: Service) -> list[str]:
    """Return the addresses of a service's backends that are on this host and in the service's network.

    Draining backends are included, because their connections continue.
    """
    addresses: list[str] = []
    for backend in lens.backends(service.id):
        if backend.port and backend.network == service.network and lens.ofport(backend.port) is not None:
            addresses += backend.ips
    return addresses


def _router_segments(lens: Lens, network: Network, address: str) -> Iterator[tuple[Network, Fields]]:
    """Yield the segments from which shared routers route foreign packets to `address` in `network`.

    These are each router's own VNI, and the other shared networks for whose foreign machines it routes. Each
    comes with a match of the sources: as a gateway, a router serves only the subnets of its interfaces.
    """
    for interface in lens.interfaces_on(network.id):
        shared = shared_router(lens, interface.router)
        if shared is not None and span(interface.prefix).covers(span(address)):
            yield segment_between(shared[1]), {}
            for stretched in stretched_networks(lens, shared[1]):
                for gateway in lens.interfaces_on(stretched.id) if stretched != network else ():
                    if (gateway.router, gateway.version) == (interface.router, interface.version):
                        yield stretched, prefix_match(gateway.prefix, "src")


def _balancing_flows(
    lens: Lens, service: Service, network: Network, address: str, zone: int
) -> Iterator[Flow | Group]:
    """Yield the flows and select groups that DNAT foreign connections to `address` to a local backend.

    A new connection to a port of the service is hashed to a backend's slot, and committed in the conntrack
    zone `zone`. Packets of known connections go straight to NEIGHBOUR.
    """
    in_network, version = NETWORK.is_(network.vni), version_of(address)
    established = match(**in_network, eth_type=ETH_TYPES[version], **in_state(State.DESTINATION_TRANSLATED))
    to_backend = instructions(apply(DESTINATION_AS_NEXT_HOP[version]), goto(Table.NEIGHBOUR))
    yield InBorderBackend.ESTABLISHED.flow(established, to_backend)
    # NEIGHBOUR and ENCAPSULATE follow conntrack, which may release expired fragments (`apps/tracking.py`).
    for priority in (InNeighbour.EXPIRED_FRAGMENT, InEncapsulate.EXPIRED_FRAGMENT):
        yield priority.flow(match(**EXPIRED_FRAGMENT_MATCH), b"")
    backends = border_backends(lens, service).get(lens.here_is(), [])
    for port in service.balanced_ports:
        number = lens.service_number(service.id, port.protocol, port.number)
        weighted = (target_of(backend, address, port) for backend in backends for _ in backend.slots)
        targets = [*filter(None, weighted)]
        if number is None or not targets:
            continue
        to_port = {
            **in_network,
            **prefix_match(address, "dst"),
            **balanced_port_match(port.protocol, "dst", port.number),
        }
        service_port_match = {"eth_type": ETH_TYPES[version], **SERVICE.is_(number)}
        select = select_group(
            lens, service, port, targets, slots=Table.BORDER_SLOT, number=number, version=version
        )
        if select is None:
            choose_slot = apply(SERVICE.set(number), first_choice(service, port, targets))
            choose_slot = instructions(choose_slot, goto(Table.BORDER_SLOT))
        else:
            choose_slot = apply(SERVICE.set(number), group(select.id))
            yield select
            yield InBorderSlot.OTHER_SLOT.flow(
                match(**service_port_match), _dnat_instructions(targets[0], zone)
            )
        priority = InBorderBackend.NEW_ANY_PORT if port.number == ANY_PORT else InBorderBackend.NEW
        yield priority.flow(match(**to_port, **NEW), choose_slot)
        for slot, target in enumerate(targets):
            yield InBorderSlot.SLOT.flow(
                match(**service_port_match, **LINK.is_(slot)), _dnat_instructions(target, zone)
            )


def _dnat_instructions(target: Target, zone: int) -> bytes:
    """Return the instructions that commit a connection with DNAT to `target`, and continue to NEIGHBOUR."""
    dnat = nat("dst", first=packed(target.address), first_port=target.port or None)
    return apply(set_next_hop(target.address), ct(dnat, commit=True, zone=zone, table=Table.NEIGHBOUR))


def _reply_flows(
    lens: Lens, border: Border, segment: Network, backends: list[str], zone: int
) -> Iterator[Flow]:
    """Yield the TRANSPORT flows that undo the DNAT of local backends' replies to foreign clients.

    Every packet from one of the addresses in `backends` to the border passes conntrack in `zone`, and goes to
    ENCAPSULATE. Packets of other connections keep their addresses.
    """
    undo_dnat = apply(
        encapsulation_actions(lens, segment), ct_clear(), ct(nat(), zone=zone, table=Table.ENCAPSULATE)
    )
    to_border = {**NETWORK.is_(segment.vni), **TUNNEL_PORT.is_(border.ofport)}
    for address in backends:
        reply = match(**to_border, **prefix_match(address, "src"))
        yield InTransport.SERVICE_REPLY.flow(reply, undo_dnat)
