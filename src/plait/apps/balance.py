"""A service in the flows of its clients' hosts: its address, and the choice of a backend.

SERVICE        to the service's address --> its connection in the client's own zone --> BACKEND
BACKEND        new --> a slot (`backend_choice.py`, `affinity.py`) --> SLOT
SLOT           its backend, if that takes new connections --> HAIRPIN; else another slot --> OTHER_BACKEND
OTHER_BACKEND  a backend that takes new connections, as often as its weight demands
HAIRPIN        the backend is the client itself --> its packet returns to it, from the service's address

Only the first packet of a connection is hashed. Each slot keeps its number, so `multipath` repeats its choice
for a connection that no tracker knows, even after other backends were added, removed or drained. If no
backend takes connections, the switch refuses them like a closed port. A backend that does not serve a port,
or that is on another host while the service is local, counts there as one that takes no connections.

Only the first fragment of a packet has port numbers. All fragments match the flow of the whole address, and
the connection tracker reassembles them, so that fragments of a known connection are translated. For a new
connection, a Linux kernel's tracker delivers one reassembled packet with its port. Open vSwitch's own tracker
releases the fragments as they were. Their port is still certain if the service has a single UDP port, or if
every backend serves every UDP port at the same number. Otherwise the agent finds the port, and sends the
fragments in again with their port in LINK. Ports of fragments are not hashed.

The address of a service inside its own network: its MAC, and the path of its packets from there.

ARP or ND for the service's address         --> ANSWER, with the service's MAC
to the MAC, for an endpoint of the network  --> NEIGHBOUR
to the MAC, for one of another network      --> ROUTE, in the name of a router that reaches it

BACKEND has replaced the service's address by a backend's before. NEIGHBOUR drops packets to the service
itself.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import cycle
from typing import NamedTuple, TypeVar

from plait.apps import address_backends
from plait.apps.affinity import ClientTable, client_table
from plait.apps.backend_choice import first_choice, hashed, select_group
from plait.apps.backend_failover import with_failover
from plait.apps.nat_exceptions import link_of
from plait.apps.resolve import responder_flow
from plait.apps.service_connections import TURNED, networks_of_clients
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import TO_DESTINATION, responder_instructions, to_agent
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES, FRAGMENT, NEW, UNFRAGMENTED, at_balanced_port, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import LINK, MAY_MIGRATE, NETWORK, ROUTER, SERVICE
from plait.flows.tables.load_balancer import (
    BackendTable,
    HairpinTable,
    OtherBackendTable,
    ServiceTable,
    SlotTable,
)
from plait.flows.tables.routing import GatewayTable
from plait.model.host_uplink import addresses_of
from plait.model.policy import Protocol
from plait.model.routers import Router
from plait.model.services import ANY_PORT, Backend, BackendHealth, Service, ServicePort, passed_over
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_UDP
from plait.wire.openflow.actions import apply, ct, goto, group, instructions, nat
from plait.wire.openflow.oxm import Value, match

T = TypeVar("T")

OF_ITS_FIRST_PORT = 1 << 24
"""In SERVICE: it is not known yet for which of the service's ports it is."""


class _NumberedPort(NamedTuple):
    """A port of the service, and its number here."""

    port: ServicePort
    number: int
    clients: ClientTable = ClientTable()


def service_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Match packets to a service's addresses, IPv4 and IPv6."""
    service, ports = _numbered(lens, id)
    if service is None:
        return
    for vni in networks_of_clients(lens, service):
        for address in service.ips:
            yield from _asked(vni, address, ports)


def backend_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Balance new connections over a service's backends, IPv4 and IPv6.

    Separate from `service`, whose flows stay as they are when a backend is added or removed.
    """
    service, ports = _numbered(lens, id)
    if service is None or not any(networks_of_clients(lens, service)):
        return
    backends = lens.backends(id)
    here = [found for each in backends for found in _ofports(lens, service, each)]
    allowed = [each for each in backends if not service.is_local or is_here(lens, service, each)]
    taking = active_backends(lens, service, allowed)
    preferred = [each for each in taking if service.prefers_local and is_here(lens, service, each)]
    ports = [
        each._replace(clients=client_table(service, each.port, backends, side="inside")) for each in ports
    ]
    is_certain = _is_certain(ports, backends)
    for address in service.ips:
        by_port = {
            each: targets_by_slot(backends, preferred, address, each.port)
            or targets_by_slot(backends, taking, address, each.port)
            for each in ports
        }
        for numbered, by_slot in by_port.items():
            yield from _chosen(lens, service, numbered, by_slot, address, taking)
        yield from _in_fragments(service, by_port, address, is_certain=is_certain)
        yield from _hairpins(here, ports, address)


def _ofports(lens: Lens, service: Service, backend: Backend) -> Iterator[tuple[str, int]]:
    """Yield those addresses of a backend that an endpoint of this host receives, with its switch port."""
    if backend.port is None:
        for each in backend.ips:
            yield from ((each, ofport) for ofport in address_backends.ofports_at(lens, service, each))
    elif (endpoint := lens.endpoint(backend.port)) is not None and endpoint.ofport is not None:
        own = (backend.address(version_of(each)) for each in service.ips)
        yield from ((each, endpoint.ofport) for each in own if each is not None)


def is_here(lens: Lens, service: Service, backend: Backend) -> bool:
    """Whether a backend is an endpoint of this host, or the host itself."""
    is_this_host = backend.port is None and not addresses_of(lens.here()).isdisjoint(backend.ips)
    return is_this_host or any(_ofports(lens, service, backend))


def _numbered(lens: Lens, id: str) -> tuple[Service | None, list[_NumberedPort]]:
    """A service and those of its ports that have a number here; None if it has none."""
    service = lens.service(id)
    ports = [
        _NumberedPort(port, number)
        for port in (service.balanced_ports if service is not None else ())
        if (number := lens.service_number(id, port.protocol, port.number)) is not None
    ]
    return (service if ports else None), ports


def active_backends(lens: Lens, service: Service, backends: Iterable[Backend]) -> list[Backend]:
    """The backends that take new connections."""
    living = [each for each in backends if not each.is_draining and is_healthy(lens, service, each)]
    unchecked = unchecked_of(lens, service, living)
    return lens.attended([each for each in living if each.key not in unchecked], lambda each: each.port)


def unchecked_of(lens: Lens, service: Service, backends: Sequence[Backend]) -> set[str]:
    """See `passed_over`."""
    if all(each.port is not None for each in backends):
        return set()
    living = [each for each in backends if not each.is_draining and is_healthy(lens, service, each)]
    return passed_over(service, living, lambda each: health_of_address(lens, each) is not None)


def health_of_address(lens: Lens, backend: Backend) -> BackendHealth | None:
    """Return the health of a backend by address, unless the host that has checked it is gone."""
    health = lens.backend_health(backend.service, backend.key)
    return None if health is None or lens.host(health.host) is None else health


class Target(NamedTuple):
    """A backend (`Backend.key`) with its address and its port behind one address and port of its service."""

    key: str
    address: str
    port: int
    slot: int
    """Its first one."""


def target_of(backend: Backend, address: str, port: ServicePort) -> Target | None:
    """Return None if the backend lacks the family of `address`, or does not serve the port."""
    own, number = backend.address(version_of(address)), backend.target(port)
    return None if own is None or number is None else Target(backend.key, own, number, backend.slots[0])


def targets_by_slot(
    backends: tuple[Backend, ...], taking: list[Backend], address: str, port: ServicePort
) -> list[Target | None]:
    """By slot the target of a new connection to a port, in the family of `address`; None: it takes none.

    No slot at all when no backend takes any.
    """
    links: list[Target | None] = [None] * (1 + max((max(each.slots) for each in backends), default=-1))
    for backend in taking:
        target = target_of(backend, address, port)
        for slot in backend.slots:
            links[slot] = target
    return links if any(links) else []


def is_healthy(lens: Lens, service: Service, backend: Backend) -> bool:
    """Whether packets reach the backend, and its health check has not failed.

    An unknown one counts as living until a packet has asked for the service, so its connections stay.
    """
    if backend.port is None:
        health = None if backend.check_in(service) is None else health_of_address(lens, backend)
        return health is None or health.is_alive
    endpoint = lens.endpoint(backend.port)
    is_reached = endpoint is not None and (endpoint.host is None or lens.host(endpoint.host) is not None)
    if not is_reached and not lens.has_to_ask(service, backend):
        return False
    health = None if service.health is None else lens.backend_health(service.id, backend.port)
    return health is None or health.is_alive


def _asked(vni: int, address: str, ports: list[_NumberedPort]) -> Iterator[Flow]:
    """Match packets from one network to the service's address."""
    here = {**NETWORK.is_(vni), **prefix_match(address, "dst")}
    look_up = ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.BACKEND)
    for port, number, _ in ports:
        way = apply(SERVICE.set(number), look_up)
        asked = match(**here, **UNFRAGMENTED, **at_balanced_port(port.protocol, "dst", port.number))
        priority = ServiceTable.ANY_PORT if port.number == ANY_PORT else ServiceTable.PORT
        yield priority.flow(asked, way)
        if port.protocol is Protocol.UDP and len(_of_udp(ports)) > 1:
            known = match(**here, **LINK.is_(link_of(PROTO_UDP, port.number)))
            yield ServiceTable.FRAGMENT_WITH_PORT.flow(known, way)
    # Fragments, errors, pings, what a client answers to itself, and ports that the service does not have.
    unknown = SERVICE.set(ports[0].number | OF_ITS_FIRST_PORT)
    yield ServiceTable.OTHER.flow(match(**here), apply(unknown, look_up))


def _chosen(
    lens: Lens,
    service: Service,
    numbered: _NumberedPort,
    by_slot: list[Target | None],
    address: str,
    taking: list[Backend],
) -> Iterator[Flow | Group]:
    """A new connection's backend. `taking` also has those that only replace a preferred one."""
    if not by_slot:
        return
    port, number, clients = numbered
    paths = {
        target.slot: _translated(target.address, target.port, port.number, clients.remember(target.slot))
        for target in filter(None, (target_of(backend, address, port) for backend in taking))
    }
    paths, failover = with_failover(
        lens,
        lens.backends(service.id),
        paths,
        slots=Table.OTHER_BACKEND,
        number=number,
        version=version_of(address),
    )
    yield from failover
    yield from clients.flows(version_of(address))
    ip = {"eth_type": ETH_TYPES[version_of(address)]}
    new = {**ip, **NEW, **SERVICE.is_(number)}
    chosen = instructions(apply(first_choice(service, port, by_slot), clients.recall()), goto(Table.SLOT))
    yield BackendTable.NEW.flow(match(**new), chosen)
    select = select_group(
        lens, service, port, by_slot, slots=Table.SLOT, number=number, version=version_of(address)
    )
    if select is not None:
        yield select
        yield BackendTable.NEW_BY_GROUP.flow(match(**new, **MAY_MIGRATE.is_(0)), apply(group(select.id)))
    for slot, target in enumerate(by_slot):
        if target is not None:
            of_slot = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
            yield SlotTable.ACTIVE_SLOT.flow(of_slot, paths[target.slot])
    others, other_slots = second_choice(service, port, by_slot), match(**ip, **SERVICE.is_(number))
    # A remembered slot may be a higher one, which is gone.
    if None not in by_slot and not clients.number:
        if select is not None:
            yield SlotTable.INACTIVE_SLOT.flow(other_slots, paths[others[0].slot])
        return
    choose = hashed(service, port, len(others), basis=1)
    again = instructions(apply(choose, clients.choose_anew()), goto(Table.OTHER_BACKEND))
    yield SlotTable.INACTIVE_SLOT.flow(other_slots, again)
    for slot, target in enumerate(others):
        of_slot = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
        yield OtherBackendTable.SECOND_CHOICE.flow(of_slot, paths[target.slot])


def _of_udp(ports: Iterable[_NumberedPort]) -> list[_NumberedPort]:
    return [each for each in ports if each.port.protocol is Protocol.UDP]


def _is_certain(ports: list[_NumberedPort], backends: tuple[Backend, ...]) -> bool:
    """Whether fragments of UDP are sent to one port, whichever of the service's they are for."""
    of_udp = _of_udp(ports)
    return len(of_udp) < 2 or all(
        each.target(port) == port.number for port, *_ in of_udp for each in backends
    )


def _in_fragments(
    service: Service, by_port: Mapping[_NumberedPort, list[Target | None]], address: str, *, is_certain: bool
) -> Iterator[Flow]:
    """The backend of a new connection that begins with fragments."""
    served = [each for each in _of_udp(by_port) if by_port[each]]
    if not served:
        return

    def known(numbered: _NumberedPort) -> bytes:
        choose = hashed(service, numbered.port, len(by_port[numbered]), basis=0) + numbered.clients.recall()
        return instructions(apply(SERVICE.set(numbered.number), choose), goto(Table.SLOT))

    eth_type, first = ETH_TYPES[version_of(address)], next(iter(by_port))
    new = {"eth_type": eth_type, **NEW, **SERVICE.is_(first.number | OF_ITS_FIRST_PORT)}
    for each in served:
        put_together = match(**new, **UNFRAGMENTED, **at_balanced_port(Protocol.UDP, "dst", each.port.number))
        is_any_port = each.port.number == ANY_PORT
        priority = BackendTable.NEW_REASSEMBLED_ANY_PORT if is_any_port else BackendTable.NEW_REASSEMBLED
        yield priority.flow(put_together, known(each))
    fragment = {**new, **FRAGMENT, "ct_nw_proto": PROTO_UDP}
    if is_certain:
        yield BackendTable.NEW_FRAGMENT.flow(match(**fragment), known(served[0]))
    else:
        asked = to_agent(Punt.FRAGMENT)
        yield BackendTable.NEW_FRAGMENT.flow(match(**fragment, **LINK.is_(0)), asked)


def second_choice(service: Service, port: ServicePort, by_slot: list[T | None]) -> list[T]:
    """Return the backend of each slot of the second hash. It is for new connections without one by the first.

    Without affinity, there are only the slots of backends that take connections. A client with affinity keeps
    its backend only while that keeps its slot: so there are all slots, and backends that take connections
    share those of the others.
    """
    taking = [target for target in by_slot if target is not None]
    if not service.is_sticky(port):
        return taking
    turns = cycle(taking)
    return [next(turns) if target is None else target for target in by_slot]


@lru_cache(maxsize=4096)
def _translated(address: str, port: int, asked: int, before: bytes) -> bytes:
    """Remember the connection to port `asked` as one to this address and port."""
    towards = nat("dst", first=packed(address), first_port=None if port == asked else port)
    return apply(before, ct(towards, commit=True, zone=ZONE_OF_TRANSLATED, table=Table.HAIRPIN))


def _hairpins(here: list[tuple[str, int]], ports: list[_NumberedPort], address: str) -> Iterator[Flow]:
    """Backends of this host (address, port of the switch) that ask their own service: it asks them."""
    if not here:
        return
    seems = nat("src", first=packed(address))
    turned = apply(*TURNED, ct(seems, commit=True, zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    numbers = [*(number for _, number, _ in ports), ports[0].number | OF_ITS_FIRST_PORT]
    for own, ofport in here:
        for number in numbers if version_of(own) == version_of(address) else ():
            itself = match(in_port=ofport, **SERVICE.is_(number), **prefix_match(own, "dst"))
            yield HairpinTable.OWN_BACKEND.flow(itself, turned)


def service_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """All of one service, of both families, on hosts that take part in its network."""
    service = lens.service(id)
    if service is None or not lens.takes_part(service.network):
        return
    network = lens.network(service.network)
    if network is None:
        return
    mac = mac_number(service.mac)
    versions = set(map(version_of, service.ips))
    yield from (responder_flow(network.vni, address, responder_instructions(mac)) for address in service.ips)
    to_mac: dict[str, Value] = {**NETWORK.is_(network.vni), "eth_dst": mac}
    on_link = {subnet.prefix for subnet in lens.subnets(service.network)}
    for prefix in sorted(on_link):
        if (version := span(prefix).version) in versions:
            inside = match(**to_mac, **prefix_match(prefix, "dst"))
            onward = instructions(apply(TO_DESTINATION[version]), goto(Table.NEIGHBOUR))
            yield GatewayTable.SERVICE_BACKEND.at(span(prefix).bits).flow(inside, onward)
    for prefix, router in _ways(lens, service).items():
        if prefix not in on_link and span(prefix).version in versions:
            route = instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
            beyond = match(**to_mac, **prefix_match(prefix, "dst"))
            yield GatewayTable.SERVICE_BACKEND.at(span(prefix).bits).flow(beyond, route)


def _ways(lens: Lens, service: Service) -> dict[str, Router]:
    """Prefixes elsewhere that have backends -> the first of this network's routers that reaches them."""
    routers = sorted({interface.router for interface in lens.interfaces_on(service.network)})
    ways: dict[str, Router] = {}
    # Without routers its backends do not matter, and their changes change nothing.
    backends = lens.backends(service.id) if routers else ()
    elsewhere = {each.network for each in backends} - {service.network, None}
    for id in routers if elsewhere else ():
        router = lens.router(id)
        for route in lens.routes(id) if router is not None else ():
            ends = {hop.interface.network for hop in route.hops if hop.address is None}
            if router is not None and ends & elsewhere:
                ways.setdefault(route.prefix, router)
    for address in (address for each in backends if each.port is None for address in each.ips):
        if (router := address_backends.router_for(lens, service, address)) is not None:
            ways[f"{address}/{span(address).bits}"] = router
    return ways
