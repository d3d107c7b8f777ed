"""Distributed load balancing: the client's host matches a service's virtual IP, and DNATs to a backend.

Each backend has as many numbered *slots* as its weight, and a hash chooses a slot for each new connection. A
backend is *active* if it takes new connections. A packet passes these tables:

    SERVICE        to the service's address --> conntrack, in the client's NAT zone --> BACKEND
    BACKEND        a new connection --> a slot (`backend_choice.py`, `affinity.py`) --> SLOT
    SLOT           DNAT to the slot's backend, if active --> HAIRPIN; else a second hash --> OTHER_BACKEND
    OTHER_BACKEND  DNAT to an active backend, in proportion to its weight
    HAIRPIN        the backend is the client itself --> SNAT to the service's address, and back to the client

Only the first packet of a connection is hashed. Each slot keeps its number, so `multipath` repeats its choice
for a connection that has no conntrack entry, even after other backends were added, removed or drained. If no
backend is active, the switch refuses connections like a closed port. A backend counts as inactive for a port
that it does not serve. If the service is restricted to the client's host, remote backends are inactive, too.

Only the first fragment of a packet has port numbers. All fragments match the flow for the service's whole
address, and conntrack reassembles them, so that fragments of a known connection are translated. For a new
connection, Linux's conntrack delivers one reassembled packet with its port. Open vSwitch's userspace
conntrack releases the fragments as they were. Their target port is still unambiguous if the service has a
single UDP port, or if every backend serves every UDP port at the same number. Otherwise the agent finds the
port, and resubmits the fragments with their port in the register LINK. Ports of fragments are not hashed.

Clients in the service's own network reach its address on-link, at the service's MAC:

    ARP or ND for the service's address            --> ANSWER, with the service's MAC
    to the MAC, for a backend in the same network  --> NEIGHBOUR
    to the MAC, for a backend in another network   --> ROUTE, with a router that reaches the backend

By then DNAT has replaced the service's address with a backend's. NEIGHBOUR drops packets that are still
addressed to the service.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import cycle
from typing import NamedTuple, TypeVar

from plait.apps import address_backends
from plait.apps.affinity import ClientTable, client_table
from plait.apps.backend_choice import first_choice, hash_action, select_group
from plait.apps.backend_failover import with_failover
from plait.apps.nat_exceptions import fragment_link
from plait.apps.resolve import responder_flow
from plait.apps.service_connections import HAIRPIN_ACTIONS, client_vnis
from plait.apps.tracking import ZONE_OF_NAT
from plait.flows.actions import DESTINATION_AS_NEXT_HOP, responder_instructions, to_agent
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES, FRAGMENT, NEW, UNFRAGMENTED, balanced_port_match, version_of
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
from plait.model.recent import memo
from plait.model.routing.host_uplink import addresses_of
from plait.model.routing.routers import Router
from plait.model.routing.topology import host_prefix, span
from plait.model.security.policy import Protocol
from plait.model.services import ANY_PORT, Backend, BackendHealth, Service, ServicePort, passed_over
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_UDP
from plait.wire.openflow.actions import apply, ct, goto, group, instructions, nat
from plait.wire.openflow.oxm import Value, match

T = TypeVar("T")

PORT_UNKNOWN = 1 << 24
"""A flag in the register SERVICE: a packet to a virtual IP has matched none of the service's L4 ports.

Examples are IP fragments and ICMP. The register's lower bits still identify the service, by the id of its
first port.
"""


class _NumberedPort(NamedTuple):
    """A service's L4 `port`, with the id `number` that this host's flows match in the register SERVICE.

    `clients` is the port's session affinity table. The default is a disabled table, which learns nothing.
    """

    port: ServicePort
    number: int
    clients: ClientTable = ClientTable()


def service_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that match local endpoints' packets to the virtual IPs of the service `id`.

    They cover the service's network and those that routers join to it, each only if it has a local port. The
    packets pass conntrack, which translates known connections, and continue in the table BACKEND, which
    chooses a backend for new ones.
    """
    service, ports = _numbered_ports(lens, id)
    if service is None:
        return
    for vni in client_vnis(lens, service):
        for address in service.ips:
            yield from _virtual_ip_flows(vni, address, ports)


def backend_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that DNAT local clients' new connections to a service's backends.

    They are separate from `service_flows`, so that those stay unchanged when a backend is added or removed.
    """
    service, ports = _numbered_ports(lens, id)
    if service is None or not any(client_vnis(lens, service)):
        return
    backends = lens.backends(id)
    local_backends = [local for backend in backends for local in _local_addresses(lens, service, backend)]
    allowed = [
        backend for backend in backends if not service.is_local or is_local_backend(lens, service, backend)
    ]
    active = active_backends(lens, service, allowed)
    preferred = [
        backend for backend in active if service.prefers_local and is_local_backend(lens, service, backend)
    ]
    ports = [
        numbered._replace(clients=client_table(service, numbered.port, backends, side="inside"))
        for numbered in ports
    ]
    is_unambiguous = _is_fragment_target_unambiguous(ports, backends)
    for address in service.ips:
        by_port = {
            numbered: targets_by_slot(backends, preferred, address, numbered.port)
            or targets_by_slot(backends, active, address, numbered.port)
            for numbered in ports
        }
        for numbered, by_slot in by_port.items():
            yield from _backend_choice_flows(lens, service, numbered, by_slot, address, active)
        yield from _fragment_flows(service, by_port, address, is_unambiguous=is_unambiguous)
        yield from _hairpin_flows(local_backends, ports, address)


def _local_addresses(lens: Lens, service: Service, backend: Backend) -> Iterator[tuple[str, int]]:
    """Yield (IP address, OpenFlow port) for each address at which `backend` is reached by a local port.

    If the backend is an endpoint of this host, these are its own addresses and port; a remote one yields
    nothing. For a backend given by address, the port is that of the local endpoint which has the address, or
    which is the only next hop of the route to it.
    """
    if backend.port is None:
        for address in backend.ips:
            yield from ((address, ofport) for ofport in address_backends.ofports_at(lens, service, address))
    elif (endpoint := lens.endpoint(backend.port)) is not None and endpoint.ofport is not None:
        addresses = (backend.address(version_of(address)) for address in service.ips)
        yield from ((address, endpoint.ofport) for address in addresses if address is not None)


def is_local_backend(lens: Lens, service: Service, backend: Backend) -> bool:
    """Return whether a service's backend is on this host.

    A backend with a logical port is local if its endpoint is. A backend given by address is local if a local
    endpoint owns the address or is its only next hop, or if this host has it on its underlay or host uplink.
    """
    is_this_host = backend.port is None and not addresses_of(lens.here()).isdisjoint(backend.ips)
    return is_this_host or any(_local_addresses(lens, service, backend))


def _numbered_ports(lens: Lens, id: str) -> tuple[Service | None, list[_NumberedPort]]:
    """Return the service `id` and its L4 ports, each with the id that flows match in the register SERVICE.

    Ports to which this host has assigned no such id yet are left out. The service is None if it is unknown or
    no port is left.
    """
    service = lens.service(id)
    ports = [
        _NumberedPort(port, number)
        for port in (service.balanced_ports if service is not None else ())
        if (number := lens.service_number(id, port.protocol, port.number)) is not None
    ]
    return (service if ports else None), ports


def active_backends(lens: Lens, service: Service, backends: Iterable[Backend]) -> list[Backend]:
    """Return those of `backends` that take new connections: they are healthy and not draining.

    Two more kinds are left out: those of `unchecked_backend_keys`, and those whose host's agent is down. The
    latter stay if no backend would be left otherwise.
    """
    healthy = [
        backend for backend in backends if not backend.is_draining and is_healthy(lens, service, backend)
    ]
    unchecked = unchecked_backend_keys(lens, service, healthy)
    return lens.attended(
        [backend for backend in healthy if backend.key not in unchecked], lambda backend: backend.port
    )


def unchecked_backend_keys(lens: Lens, service: Service, backends: Sequence[Backend]) -> set[str]:
    """Return the keys of the backends that get no new connections, because no host runs their health check.

    This applies only to backends given by address: such an address may belong to a stopped machine, which has
    no host to check it. The backend is skipped only while another one can replace it: a healthy, not draining
    backend with the same L4 ports and IP versions that is not unchecked itself.
    """
    if all(backend.port is not None for backend in backends):
        return set()
    healthy = [
        backend for backend in backends if not backend.is_draining and is_healthy(lens, service, backend)
    ]
    return passed_over(service, healthy, lambda backend: health_of_address(lens, backend) is not None)


def health_of_address(lens: Lens, backend: Backend) -> BackendHealth | None:
    """Return the reported health check result of a backend given by address.

    Return None if no host has reported one, or if the reporting host is no longer among the live hosts.
    """
    health = lens.backend_health(backend.service, backend.key)
    return None if health is None or lens.host(health.host) is None else health


class Target(NamedTuple):
    """The backend `address` and L4 `port` to which DNAT translates one virtual IP and port of a service.

    `key` identifies the backend within its service.
    """

    key: str
    address: str
    port: int
    slot: int
    """The backend's first slot, which also identifies the backend in the flows."""


def target_of(backend: Backend, address: str, port: ServicePort) -> Target | None:
    """Return the DNAT target at `backend` for connections to the service's L4 `port`.

    `address` is the address that clients connect to, and only selects the IP version. Return None if the
    backend has no address of that version, or does not serve the port.
    """
    backend_ip, target_port = backend.address(version_of(address)), backend.target(port)
    return (
        None
        if backend_ip is None or target_port is None
        else Target(backend.key, backend_ip, target_port, backend.slots[0])
    )


def targets_by_slot(
    backends: tuple[Backend, ...], active: list[Backend], address: str, port: ServicePort
) -> list[Target | None]:
    """Return each slot's DNAT target, for new connections to the service's `address` and L4 `port`.

    `backends` are all of the service's backends, and their highest slot ends the list. An entry is None
    unless the slot's backend is in `active`, serves the port, and has an address of the same IP version as
    `address`. The list is empty if all entries would be None.
    """
    targets: list[Target | None] = [None] * (
        1 + max((max(backend.slots) for backend in backends), default=-1)
    )
    for backend in active:
        target = target_of(backend, address, port)
        for slot in backend.slots:
            targets[slot] = target
    return targets if any(targets) else []


def is_healthy(lens: Lens, service: Service, backend: Backend) -> bool:
    """Return whether a backend's endpoint and host exist, and its health check has not failed.

    A backend without a check, or without a result yet, has not failed. For a backend given by address, the
    check alone decides. With on-demand lookup, an endpoint that is not fetched yet counts as existing, so
    that its connections are not flushed.
    """
    if backend.port is None:
        health = None if backend.check_in(service) is None else health_of_address(lens, backend)
        return health is None or health.is_alive
    endpoint = lens.endpoint(backend.port)
    is_reachable = endpoint is not None and (endpoint.host is None or lens.host(endpoint.host) is not None)
    if not is_reachable and not lens.has_to_ask(service, backend):
        return False
    health = None if service.health is None else lens.backend_health(service.id, backend.port)
    return health is None or health.is_alive


def _virtual_ip_flows(vni: int, address: str, ports: list[_NumberedPort]) -> Iterator[Flow]:
    """Yield the flows that send packets from network `vni` to the virtual IP `address` through conntrack.

    They continue in the table BACKEND, which chooses a backend. The register SERVICE tells that table which
    of the service's L4 `ports` has matched, or has the flag PORT_UNKNOWN if none has.
    """
    to_vip = {**NETWORK.is_(vni), **prefix_match(address, "dst")}
    lookup = ct(nat(), zone=ZONE_OF_NAT, table=Table.BACKEND)
    for port, number, _ in ports:
        to_conntrack = apply(SERVICE.set(number), lookup)
        to_port = match(**to_vip, **UNFRAGMENTED, **balanced_port_match(port.protocol, "dst", port.number))
        priority = ServiceTable.ANY_PORT if port.number == ANY_PORT else ServiceTable.PORT
        yield priority.flow(to_port, to_conntrack)
        if port.protocol is Protocol.UDP and len(_udp_ports(ports)) > 1:
            fragment_match = match(**to_vip, **LINK.is_(fragment_link(PROTO_UDP, port.number)))
            yield ServiceTable.FRAGMENT_WITH_PORT.flow(fragment_match, to_conntrack)
    # Fragments, ICMP errors, pings, replies of a hairpinned connection, and ports that the service lacks.
    port_unknown = SERVICE.set(ports[0].number | PORT_UNKNOWN)
    yield ServiceTable.OTHER.flow(match(**to_vip), apply(port_unknown, lookup))


def _backend_choice_flows(
    lens: Lens,
    service: Service,
    service_port: _NumberedPort,
    by_slot: list[Target | None],
    address: str,
    active: list[Backend],
) -> Iterator[Flow | Group]:
    """Yield the flows and groups that hash a new connection to a slot, and DNAT it to the slot's backend.

    From BACKEND on, they match the id of `service_port` in the register SERVICE, and the IP version of the
    virtual IP `address`. `by_slot` has each slot's DNAT target; where it has None, a second hash chooses
    another. Yield nothing if it is empty. `active` has all active backends. If the service prefers local
    ones, that includes remote ones that are not in `by_slot`, and serve only for failover.
    """
    if not by_slot:
        return
    port, number, clients = service_port
    paths = {
        target.slot: _dnat_instructions(
            target.address, target.port, port.number, clients.remember(target.slot)
        )
        for target in filter(None, (target_of(backend, address, port) for backend in active))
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
    choose_slot = instructions(
        apply(first_choice(service, port, by_slot), clients.recall()), goto(Table.SLOT)
    )
    yield BackendTable.NEW.flow(match(**new), choose_slot)
    select = select_group(
        lens, service, port, by_slot, slots=Table.SLOT, number=number, version=version_of(address)
    )
    if select is not None:
        yield select
        yield BackendTable.NEW_BY_GROUP.flow(match(**new, **MAY_MIGRATE.is_(0)), apply(group(select.id)))
    for slot, target in enumerate(by_slot):
        if target is not None:
            slot_match = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
            yield SlotTable.ACTIVE_SLOT.flow(slot_match, paths[target.slot])
    fallbacks, other_slots = second_choice(service, port, by_slot), match(**ip, **SERVICE.is_(number))
    # Session affinity always needs the second hash: a learned slot may be a higher one that was removed.
    if None not in by_slot and not clients.number:
        if select is not None:
            yield SlotTable.INACTIVE_SLOT.flow(other_slots, paths[fallbacks[0].slot])
        return
    second_hash = hash_action(service, port, len(fallbacks), basis=1)
    rehash = instructions(apply(second_hash, clients.enable_learning()), goto(Table.OTHER_BACKEND))
    yield SlotTable.INACTIVE_SLOT.flow(other_slots, rehash)
    for slot, target in enumerate(fallbacks):
        slot_match = match(**ip, **SERVICE.is_(number), **LINK.is_(slot))
        yield OtherBackendTable.SECOND_CHOICE.flow(slot_match, paths[target.slot])


def _udp_ports(ports: Iterable[_NumberedPort]) -> list[_NumberedPort]:
    return [numbered for numbered in ports if numbered.port.protocol is Protocol.UDP]


def _is_fragment_target_unambiguous(ports: list[_NumberedPort], backends: tuple[Backend, ...]) -> bool:
    """Return whether a UDP fragment can be translated without knowing its destination port.

    It can if the service has at most one UDP port, or if every backend serves every UDP port at the
    service's own port number, so that DNAT changes only the address.
    """
    udp_ports = _udp_ports(ports)
    return len(udp_ports) < 2 or all(
        backend.target(port) == port.number for port, *_ in udp_ports for backend in backends
    )


def _fragment_flows(
    service: Service,
    by_port: Mapping[_NumberedPort, list[Target | None]],
    address: str,
    *,
    is_unambiguous: bool,
) -> Iterator[Flow]:
    """Yield the flows in BACKEND that choose a slot for a new UDP connection that begins with fragments.

    `by_port` has the result of `targets_by_slot` for each L4 port of the virtual IP `address`. A datagram
    that conntrack has reassembled is matched by its port. One that is still in fragments goes to the agent,
    which finds its port. If the port does not affect DNAT (`is_unambiguous`), the first UDP port with an
    active backend is assumed instead.
    """
    served = [udp_port for udp_port in _udp_ports(by_port) if by_port[udp_port]]
    if not served:
        return

    def choose_slot(numbered: _NumberedPort) -> bytes:
        choice = (
            hash_action(service, numbered.port, len(by_port[numbered]), basis=0) + numbered.clients.recall()
        )
        return instructions(apply(SERVICE.set(numbered.number), choice), goto(Table.SLOT))

    eth_type, first = ETH_TYPES[version_of(address)], next(iter(by_port))
    new = {"eth_type": eth_type, **NEW, **SERVICE.is_(first.number | PORT_UNKNOWN)}
    for udp_port in served:
        reassembled = match(
            **new, **UNFRAGMENTED, **balanced_port_match(Protocol.UDP, "dst", udp_port.port.number)
        )
        is_any_port = udp_port.port.number == ANY_PORT
        priority = BackendTable.NEW_REASSEMBLED_ANY_PORT if is_any_port else BackendTable.NEW_REASSEMBLED
        yield priority.flow(reassembled, choose_slot(udp_port))
    fragment = {**new, **FRAGMENT, "ct_nw_proto": PROTO_UDP}
    if is_unambiguous:
        yield BackendTable.NEW_FRAGMENT.flow(match(**fragment), choose_slot(served[0]))
    else:
        punt = to_agent(Punt.FRAGMENT)
        yield BackendTable.NEW_FRAGMENT.flow(match(**fragment, **LINK.is_(0)), punt)


def second_choice(service: Service, port: ServicePort, by_slot: list[T | None]) -> list[T]:
    """Return the list that a second hash indexes, if a connection's first slot has no active backend.

    `by_slot` has each slot's backend, or None if that is not active. If the service's L4 `port` has no
    session affinity, the result omits the None entries. With affinity, they are replaced round-robin by the
    other entries, because a client keeps its backend only while that backend keeps its position in the list.
    """
    active = [target for target in by_slot if target is not None]
    if not service.is_sticky(port):
        return active
    turns = cycle(active)
    return [next(turns) if target is None else target for target in by_slot]


@memo(4096)
def _dnat_instructions(address: str, port: int, service_port: int, before: bytes) -> bytes:
    """Return the instructions that commit a new connection with DNAT to a backend's `address` and L4 `port`.

    The port is not translated if it equals `service_port`, the port that the client has connected to. The
    actions in `before` run first, to learn session affinity. The packet continues in the table HAIRPIN, which
    checks whether the backend is the sender.
    """
    dnat = nat("dst", first=packed(address), first_port=None if port == service_port else port)
    return apply(before, ct(dnat, commit=True, zone=ZONE_OF_NAT, table=Table.HAIRPIN))


def _hairpin_flows(
    local_backends: list[tuple[str, int]], ports: list[_NumberedPort], address: str
) -> Iterator[Flow]:
    """Yield the flows for a local backend whose connection to its own service is balanced to itself.

    `local_backends` has pairs of a backend's address and its OpenFlow port. In HAIRPIN, the flows match
    packets from that port to that address, after DNAT for one of the service's L4 `ports`. The packet gets
    SNAT to the virtual IP `address`, so that replies pass the switch, and returns by the same OpenFlow port.
    """
    if not local_backends:
        return
    snat = nat("src", first=packed(address))
    hairpin = apply(*HAIRPIN_ACTIONS, ct(snat, commit=True, zone=ZONE_OF_NAT, table=Table.DELIVER))
    numbers = [*(number for _, number, _ in ports), ports[0].number | PORT_UNKNOWN]
    for backend_ip, ofport in local_backends:
        for number in numbers if version_of(backend_ip) == version_of(address) else ():
            to_itself = match(in_port=ofport, **SERVICE.is_(number), **prefix_match(backend_ip, "dst"))
            yield HairpinTable.OWN_BACKEND.flow(to_itself, hairpin)


def service_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that make the virtual IPs of the service `id` reachable on-link in its own network.

    ARP and ND are answered with the service's MAC. After DNAT, a packet to that MAC gets its backend's MAC if
    the backend is in the same network, and is routed otherwise. Hosts without a port in the network get no
    flows.
    """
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
            on_link_match = match(**to_mac, **prefix_match(prefix, "dst"))
            to_neighbour = instructions(apply(DESTINATION_AS_NEXT_HOP[version]), goto(Table.NEIGHBOUR))
            yield GatewayTable.SERVICE_BACKEND.at(span(prefix).bits).flow(on_link_match, to_neighbour)
    for prefix, router in _backend_routers(lens, service).items():
        if prefix not in on_link and span(prefix).version in versions:
            route = instructions(apply(ROUTER.set(router.vni)), goto(Table.ROUTE))
            routed_match = match(**to_mac, **prefix_match(prefix, "dst"))
            yield GatewayTable.SERVICE_BACKEND.at(span(prefix).bits).flow(routed_match, route)


def _backend_routers(lens: Lens, service: Service) -> dict[str, Router]:
    """Return, by destination prefix, the router from a service's network to its backends in other networks.

    Clients on the service's network send to the service's MAC, so their packets select no router themselves.
    For a backend's subnet, the result has the first router by id that connects both networks. A backend given
    by address gets a /32 or /128 prefix if `router_for` finds a router for it, so not if it is on-link.
    """
    routers = sorted({interface.router for interface in lens.interfaces_on(service.network)})
    by_prefix: dict[str, Router] = {}
    # Without a router the backends are not read, so that their changes don't recompute these flows.
    backends = lens.backends(service.id) if routers else ()
    other_networks = {backend.network for backend in backends} - {service.network, None}
    for id in routers if other_networks else ():
        router = lens.router(id)
        for route in lens.routes(id) if router is not None else ():
            connected = {hop.interface.network for hop in route.hops if hop.address is None}
            if router is not None and connected & other_networks:
                by_prefix.setdefault(route.prefix, router)
    for address in (address for backend in backends if backend.port is None for address in backend.ips):
        if (router := address_backends.router_for(lens, service, address)) is not None:
            by_prefix[host_prefix(address)] = router
    return by_prefix
