"""A service in the flows of its clients' hosts: its address, and the choice of a backend.

SERVICE        to the service's address --> its connection in the client's own zone --> BACKEND
BACKEND        new --> a slot, by a hash of the connection (affinity: of the client) --> SLOT
SLOT           its backend, if that takes new connections --> HAIRPIN; else another slot --> OTHER_BACKEND
OTHER_BACKEND  a backend that takes new connections, as often as its weight demands
HAIRPIN        the backend is the client itself --> its packet returns to it, from the service's address

The number of slots is fixed and each slot keeps its number. So a backend that is added, removed, dead or
draining moves no connection of another backend. Only the first packet of a connection is hashed. If no
backend takes connections, the switch refuses them like a closed port.

Only the first fragment of a packet has port numbers. All fragments match the flow of the whole address, and
the connection tracker reassembles them, so that fragments of a known connection are translated. For a new
connection, a Linux kernel's tracker delivers one reassembled packet with its port. Open vSwitch's own tracker
releases the fragments as they were. Their port is still certain if the service has a single UDP port, or if
every UDP port maps to the same number at the backend. Otherwise the agent finds the port, and sends the
fragments in again with their port in LINK. Ports of fragments are not hashed.

The address of a service inside its own network: its MAC, and the path of its packets from there.

ARP or ND for the service's address         --> ANSWER, with the service's MAC
to the MAC, for an endpoint of the network  --> NEIGHBOUR
to the MAC, for one of another network      --> ROUTE, in the name of a router that reaches it

BACKEND has replaced the service's address by a backend's before. NEIGHBOUR drops packets to the service
itself.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import cycle
from typing import Literal, NamedTuple

from plait.apps.nat_exceptions import link_of
from plait.apps.resolve import answering
from plait.apps.service_connections import KNOWN_PRIORITY, NEW_PRIORITY, TURNED
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import TO_DESTINATION, answer_with, to_agent
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ETH_TYPES, FRAGMENT, NEW, WHOLE, at_port, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import LINK, NETWORK, ROUTER, SERVICE
from plait.model.policy import Protocol
from plait.model.routers import Router
from plait.model.services import Affinity, Backend, Service, ServicePort
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_UDP
from plait.wire.openflow.actions import apply, ct, goto, instructions, multipath, nat
from plait.wire.openflow.oxm import Value, match

OF_ITS_FIRST_PORT = 1 << 24
"""In SERVICE: it is not known yet for which of the service's ports it is."""


class _NumberedPort(NamedTuple):
    """A port of the service, and its number here."""

    port: ServicePort
    number: int


def service(lens: Lens, id: str) -> Iterator[Flow]:
    """Match packets to a service's addresses, IPv4 and IPv6."""
    service, ports = _numbered(lens, id)
    if service is None:
        return
    for vni in networks_of_clients(lens, service):
        for address in service.ips:
            yield from _asked(vni, address, ports)


def backends(lens: Lens, id: str) -> Iterator[Flow]:
    """Balance new connections over a service's backends, IPv4 and IPv6.

    Separate from `service`, whose flows stay as they are when a backend is added or removed.
    """
    service, ports = _numbered(lens, id)
    if service is None or not any(networks_of_clients(lens, service)):
        return
    backends = lens.backends(id)
    here = [
        (backend, endpoint.ofport)
        for backend in backends
        if (endpoint := lens.endpoint(backend.port)) is not None and endpoint.ofport is not None
    ]
    taking = taking_of(lens, service, backends)
    for address in service.ips:
        by_slot = dealt(backends, taking, address)
        for numbered in ports:
            yield from _chosen(service, numbered, by_slot, address)
        yield from _in_fragments(service, ports, by_slot, address)
        yield from _hairpins(here, ports, address)


def _numbered(lens: Lens, id: str) -> tuple[Service | None, list[_NumberedPort]]:
    """A service and those of its ports that have a number here; None if it has none."""
    service = lens.service(id)
    ports = [
        _NumberedPort(port, number)
        for port in (service.ports if service is not None else ())
        if (number := lens.service_number(id, port.protocol, port.number)) is not None
    ]
    return (service if ports else None), ports


def networks_of_clients(lens: Lens, service: Service) -> Iterator[int]:
    """The VNIs of this host's networks whose endpoints reach the service."""
    for id in lens.joined(service.network):
        network = lens.network(id) if lens.takes_part(id) else None
        if network is not None:
            yield network.vni


def taking_of(lens: Lens, service: Service, backends: tuple[Backend, ...]) -> list[Backend]:
    """The backends that take new connections."""
    living = [each for each in backends if not each.is_draining and is_living(lens, service, each)]
    return lens.attended(living, lambda each: each.port)


def dealt(backends: tuple[Backend, ...], taking: list[Backend], address: str) -> list[str | None]:
    """By slot the address of the family of `address` that a new connection goes to; None: it takes none.

    No slot at all when no backend takes any.
    """
    links: list[str | None] = [None] * (1 + max((max(each.slots) for each in backends), default=-1))
    for backend in taking:
        target = address_like(backend, address)
        for slot in backend.slots:
            links[slot] = target
    return links if any(links) else []


def is_living(lens: Lens, service: Service, backend: Backend) -> bool:
    """Whether packets reach the backend, and its health check has not failed.

    An unknown one counts as living until a packet has asked for the service, so its connections stay.
    """
    endpoint = lens.endpoint(backend.port)
    is_reached = endpoint is not None and (endpoint.host is None or lens.host(endpoint.host) is not None)
    if not is_reached and not lens.has_to_ask(service, backend):
        return False
    health = None if service.health is None else lens.backend_health(service.id, backend.port)
    return health is None or health.is_alive


def address_like(backend: Backend, address: str) -> str | None:
    """Return the backend's address of the same family as `address`."""
    return next((each for each in backend.ips if (":" in each) == (":" in address)), None)


def _asked(vni: int, address: str, ports: list[_NumberedPort]) -> Iterator[Flow]:
    """Match packets from one network to the service's address."""
    here = {**NETWORK.is_(vni), **prefix_match(address, "dst")}
    look_up = ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.BACKEND)
    for port, number in ports:
        way = apply(SERVICE.set(number), look_up)
        asked = match(**here, **WHOLE, **at_port(port.protocol, "dst", port.number))
        yield flow(Table.SERVICE, 110, asked, way)
        if port.protocol is Protocol.UDP and not _is_certain(ports):
            known = match(**here, **LINK.is_(link_of(PROTO_UDP, port.number)))
            yield flow(Table.SERVICE, 120, known, way)
    # Fragments, errors, pings, what a client answers to itself, and ports that the service does not have.
    unknown = SERVICE.set(ports[0].number | OF_ITS_FIRST_PORT)
    yield flow(Table.SERVICE, 100, match(**here), apply(unknown, look_up))


def _chosen(
    service: Service, numbered: _NumberedPort, by_slot: list[str | None], address: str
) -> Iterator[Flow]:
    """A new connection's backend."""
    if not by_slot:
        return
    port, number = numbered
    ip = {"eth_type": ETH_TYPES[version_of(address)]}
    choose = hashed(service, len(by_slot), basis=0)
    new = instructions(apply(choose), goto(Table.SLOT))
    yield flow(Table.BACKEND, NEW_PRIORITY, match(**ip, **NEW, **SERVICE.is_(number)), new)
    for slot, target in enumerate(by_slot):
        if target is not None:
            of_slot = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
            yield flow(Table.SLOT, 100, of_slot, _translated(target, port))
    if None not in by_slot:
        return
    others = second_choice(service, by_slot)
    again = instructions(apply(hashed(service, len(others), basis=1)), goto(Table.OTHER_BACKEND))
    yield flow(Table.SLOT, 50, match(**ip, **SERVICE.is_(number)), again)
    for slot, target in enumerate(others):
        of_slot = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
        yield flow(Table.OTHER_BACKEND, 100, of_slot, _translated(target, port))


def _is_certain(ports: list[_NumberedPort]) -> bool:
    """Whether fragments of UDP are sent to one port, whichever of the service's they are for."""
    of_udp = [port for port, _ in ports if port.protocol is Protocol.UDP]
    return len(of_udp) < 2 or all(port.target == port.number for port in of_udp)


def _in_fragments(
    service: Service, ports: list[_NumberedPort], by_slot: list[str | None], address: str
) -> Iterator[Flow]:
    """The backend of a new connection that begins with fragments."""
    of_udp = [each for each in ports if each.port.protocol is Protocol.UDP]
    if not by_slot or not of_udp:
        return

    def known(number: int) -> bytes:
        choose = hashed(service, len(by_slot), basis=0)
        return instructions(apply(SERVICE.set(number), choose), goto(Table.SLOT))

    eth_type = ETH_TYPES[version_of(address)]
    new = {"eth_type": eth_type, **NEW, **SERVICE.is_(ports[0].number | OF_ITS_FIRST_PORT)}
    for port, number in of_udp:
        put_together = match(**new, **WHOLE, **at_port(port.protocol, "dst", port.number))
        yield flow(Table.BACKEND, NEW_PRIORITY, put_together, known(number))
    fragment = {**new, **FRAGMENT, "ct_nw_proto": PROTO_UDP}
    if _is_certain(ports):
        yield flow(Table.BACKEND, NEW_PRIORITY, match(**fragment), known(of_udp[0].number))
    else:
        asked = to_agent(Punt.FRAGMENT)
        yield flow(Table.BACKEND, NEW_PRIORITY, match(**fragment, **LINK.is_(0)), asked)


def hashed(
    service: Service, links: int, *, basis: int, of: Literal["source", "connection"] = "connection"
) -> bytes:
    """The action that chooses one of so many slots; another `basis` makes another choice."""
    if service.affinity is Affinity.CLIENT:
        of = "source"
    return multipath(links, LINK.field, LINK.offset, LINK.bits, of=of, basis=basis)


def second_choice(service: Service, by_slot: list[str | None]) -> list[str]:
    """Return the backend of each slot of the second hash. It is for new connections without one by the first.

    Without affinity, there are only the slots of backends that take connections. A client with affinity keeps
    its backend only while that keeps its slot: so there are all slots, and backends that take connections
    share those of the others.
    """
    taking = [target for target in by_slot if target is not None]
    if service.affinity is not Affinity.CLIENT:
        return taking
    turns = cycle(taking)
    return [next(turns) if target is None else target for target in by_slot]


@lru_cache(maxsize=4096)
def _translated(target: str, port: ServicePort) -> bytes:
    """Remember the connection as one to `target`."""
    # Open vSwitch's own datapath translates addresses of SCTP, never ports.
    is_kept = port.protocol is Protocol.SCTP or port.target == port.number
    number = None if is_kept else port.target
    towards = nat("dst", first=packed(target), first_port=number)
    return apply(ct(towards, commit=True, zone=ZONE_OF_TRANSLATED, table=Table.HAIRPIN))


def _hairpins(here: list[tuple[Backend, int]], ports: list[_NumberedPort], address: str) -> Iterator[Flow]:
    """Backends of this host (with their port of the switch) that ask their own service: it asks them."""
    if not here:
        return
    seems = nat("src", first=packed(address))
    turned = apply(*TURNED, ct(seems, commit=True, zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    numbers = [*(number for _, number in ports), ports[0].number | OF_ITS_FIRST_PORT]
    for backend, ofport in here:
        own = address_like(backend, address)
        if own is None:
            continue
        for number in numbers:
            itself = match(in_port=ofport, **SERVICE.is_(number), **prefix_match(own, "dst"))
            yield flow(Table.HAIRPIN, KNOWN_PRIORITY, itself, turned)


def service_address(lens: Lens, id: str) -> Iterator[Flow]:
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
