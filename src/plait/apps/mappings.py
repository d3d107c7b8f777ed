"""Translations that a switch's connection tracker may remember, and the connections to flush for each.

After a flow is removed, the tracker goes on translating the connections that it knows. So each object that
translates has mappings that describe its connections. The agent keeps the mappings of removed objects until
their connections are flushed. A port's own zones are flushed whole when the port is removed
(`agent/switch/conntrack.py`).

Connections to flush when a service's backend is dead or removed.

UDP     All datagrams from one client port are one connection. A client that gets no answer may repeat its
        question for ever, which keeps the connection, and with it the dead backend. So connections to dead
        backends are flushed, and the next datagram begins a new connection.
others  Connections to a dead backend stay, because it may come back. When the backend is removed from the
        service, they are flushed: the client's next packet reaches another backend, which resets it.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import product
from typing import NamedTuple

import msgspec

from plait.apps.address_backends import holder_of
from plait.apps.balance import is_healthy, unchecked_of
from plait.apps.host_routes import routed_addresses
from plait.apps.ingress import gateways_on
from plait.flows.alias import TRANSLATED, alias_v4, alias_v6
from plait.flows.zones import nat_zone
from plait.model.entities import Port
from plait.model.external import FloatingAddress, HostSnatAddresses, Publication
from plait.model.policy import Protocol
from plait.model.routers import Router
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Key, KeyKind
from plait.model.view.view import View
from plait.wire.internet import PROTO_SCTP, PROTO_TCP, PROTO_UDP
from plait.wire.openflow.mods import FlushConnections, OneWay

_ANY = OneWay()


class Mapping(msgspec.Struct, frozen=True):
    """Something that translates for `owner`, and the connections that come of it."""

    owner: str
    connections: tuple[FlushConnections, ...]


class Translations:
    """All that translates on this host, worked out again only where the view has changed."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._of: dict[Key, frozenset[Mapping]] = {}
        self._owners: dict[Mapping, set[Key]] = {}
        self._readers: Readers[Key] = Readers()

    def __contains__(self, mapping: Mapping) -> bool:
        return mapping in self._owners

    def touched_by(self, dirty: Iterable[Key]) -> set[Key]:
        """The things whose mappings may differ once these keys do."""
        dirty = set(dirty)
        return self._readers.of(dirty).union(key for key in dirty if key.kind in _MAPPINGS_OF)

    def update(self, owners: Iterable[Key]) -> set[Mapping]:
        """Work out again what these things translate; return what came or went with them."""
        changed: set[Mapping] = set()
        for owner in owners:
            lens = Lens(self._view)
            before = self._of.pop(owner, frozenset())
            after = frozenset(_MAPPINGS_OF[owner.kind](lens, owner.id))
            # A thing that returns is touched itself.
            self._readers.remember(owner, lens.reads - {owner})
            for each in before - after:
                self._owners[each].remove(owner)
                if not self._owners[each]:
                    del self._owners[each]
            for each in after - before:
                self._owners.setdefault(each, set()).add(owner)
            if after:
                self._of[owner] = after
            changed |= before ^ after
        return changed


def owners(view: View) -> set[Key]:
    """All things that may translate."""
    found: set[Key] = {Key("floating", each.id) for each in view.all(FloatingAddress)}
    found |= {Key("publication", each.id) for each in view.all(Publication)}
    found |= {Key("exit", each.id) for each in view.all(HostSnatAddresses)}
    found |= {Key("router", each.id) for each in view.all(Router)}
    return found | {Key("port", each.id) for each in view.all(Port)}


def text_of(mapping: Mapping) -> str:
    """The mapping as text, to keep it by."""
    return msgspec.json.encode(mapping).decode()


def mapping_of(text: str) -> Mapping:
    """Decode mappings. Raises msgspec.DecodeError."""
    return msgspec.json.decode(text.encode(), type=Mapping)


def _floating(lens: Lens, id: str) -> Iterator[Mapping]:
    each = lens.floating(id)
    if each is None:
        return
    holder = lens.holder(each.port_network or "", each.inside or "")
    if holder is not None and holder.ofport is not None:
        zone, address = nat_zone(holder.ofport), OneWay(dst=each.address)
        connections = (*_all(zone, original=address), *_all(zone, reply=address))
        yield Mapping(f"floating {each.address} of {holder.id} at {each.inside}", connections)


def _publication(lens: Lens, id: str) -> Iterator[Mapping]:
    """The source of their answers distinguishes them from connections that the endpoint itself began."""
    each = lens.publication(id)
    if each is None:
        return
    name = f"{each.protocol} {each.number} of {each.network} at {each.holder}"
    if each.service is not None:
        yield from _published_service(lens, each, each.service, name)
        return
    for inside in each.inside:
        port = lens.receiver(each, inside)
        if port is not None and (ofport := lens.ofport(port)) is not None:
            connections = FlushConnections(
                nat_zone(ofport),
                protocol=each.protocol.number,
                original=OneWay(dst_port=each.number),
                reply=OneWay(src=inside, src_port=each.target_port),
            )
            yield Mapping(name, (connections,))


def _published_service(lens: Lens, of: Publication, service: str, name: str) -> Iterator[Mapping]:
    """Where packets come in, and at backends of this host, at whatever port: a service may change that."""
    protocol, asked = of.protocol.number, OneWay(dst_port=of.number)
    if (zone := lens.shared_zone(f"published/{of.network}")) is not None:
        came_in = FlushConnections(zone, protocol=protocol, original=asked)
        yield Mapping(f"{name} to service {service}", (came_in,))
    for backend in lens.backends(service):
        if backend.target(ServicePort(of.protocol, of.target_port, of.target_port)) is None:
            continue
        zones = ((_zone_of(lens, of, backend, address), address) for address in backend.ips)
        led = tuple(
            FlushConnections(zone, protocol=protocol, original=asked, reply=OneWay(src=address))
            for zone, address in zones
            if zone is not None
        )
        if led:
            yield Mapping(f"{name} to backend {backend.id}", led)


def _zone_of(lens: Lens, of: Publication, backend: Backend, address: str) -> int | None:
    """Return the zone in which this host translates a published port to a backend's address."""
    if backend.port is not None:
        return None if (ofport := lens.ofport(backend.port)) is None else nat_zone(ofport)
    service = lens.service(backend.service)
    holder = None if service is None else holder_of(lens, service, address)
    if holder is None or holder.ofport is None:
        return lens.shared_zone(f"translated/{of.network}")
    return nat_zone(holder.ofport)


def _exit(lens: Lens, id: str) -> Iterator[Mapping]:
    network = id.partition("/")[0]
    exit = lens.exit(network)
    if exit is not None and (zone := lens.shared_zone(f"exit/{network}")) is not None:
        for fixed in exit.addresses:
            yield Mapping(f"exit {fixed.address} of {network}", (FlushConnections(zone),))


def _router(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield the mappings of a router if this host is one of its gateway hosts."""
    router = lens.router(id)
    if router is None or router.gateway is None or lens.here_is() not in router.gateway.hosts:
        return
    if (zone := lens.shared_zone(f"router/{id}")) is not None:
        for fixed in router.gateway.addresses:
            yield Mapping(f"router {fixed.address} of {id}", (FlushConnections(zone),))


def _port(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield a port's mappings in the shared zone and in its own: it may lose its egress and stay."""
    port = lens.port(id)
    if port is None or (ofport := lens.ofport(id)) is None:
        return
    for interface, _, gateway in gateways_on(lens, port.network):
        external, is_translated = gateway.network, gateway.snat or interface.version == 6
        if is_translated and (zone := lens.shared_zone(f"exit/{external}")) is not None:
            alias = str((alias_v6 if interface.version == 6 else alias_v4)(ofport, TRANSLATED))
            shared = _all(zone, original=OneWay(src=alias))
            own = _all(nat_zone(ofport), reply=OneWay(dst=alias))
            yield Mapping(f"{id} to {external} as {alias}", (*own, *shared))
    # A proxy outlasts the route, which ends with the host's last container, and must keep its connections.
    if port.is_auxiliary or (endpoint := lens.endpoint(id)) is None:
        return
    # A connection that began without SNAT would never get it. The flush also matches those to services.
    for address, _, _ in routed_addresses(lens, endpoint):
        sent = _all(nat_zone(ofport), original=OneWay(src=address), reply=OneWay(dst=address))
        received = _all(nat_zone(ofport), original=OneWay(dst=address))
        yield Mapping(f"{id} to its host as {address}", (*sent, *received))


def _all(zone: int, *, original: OneWay = _ANY, reply: OneWay = _ANY) -> tuple[FlushConnections, ...]:
    """All connections of an address; those of ICMPv6 have to age (`FlushConnections`)."""
    is_v6 = any(":" in address for address in (original.dst, original.src, reply.dst) if address is not None)
    protocols = (PROTO_TCP, PROTO_UDP, PROTO_SCTP) if is_v6 else (0,)
    return tuple(FlushConnections(zone, protocol=each, original=original, reply=reply) for each in protocols)


_MAPPINGS_OF: dict[KeyKind, Callable[[Lens, str], Iterator[Mapping]]] = {
    "floating": _floating,
    "publication": _publication,
    "exit": _exit,
    "router": _router,
    "port": _port,
}
"""By the kind of key that something has which translates."""


def udp_connections(lens: Lens, id: str, *, living: bool) -> frozenset[FlushConnections]:
    """Return the UDP connections to a service's living or dead backends, in any client's zone."""
    service = lens.service(id)
    if service is None:
        return frozenset()
    has_udp = any(port.protocol is Protocol.UDP for port in service.balanced_ports)
    backends = lens.backends(id) if has_udp else ()
    unchecked = unchecked_of(lens, service, backends)
    return frozenset(
        each
        for backend in backends
        if (is_healthy(lens, service, backend) and backend.key not in unchecked) == living
        for port in backend.served(service)
        if port.protocol is Protocol.UDP
        for each in _to(service, port, backend)
    )


class ServiceState(NamedTuple):
    """A service, and its backends at one moment."""

    service: Service
    backends: tuple[Backend, ...]

    @property
    def ways(self) -> frozenset[tuple[str, str]]:
        """Pairs of a service address and a backend address, of one family."""
        pairs = product(self.service.ips, (own for backend in self.backends for own in backend.ips))
        return frozenset((ip, own) for ip, own in pairs if (":" in ip) == (":" in own))


def served(lens: Lens, id: str) -> ServiceState | None:
    """A service as it is now."""
    service = lens.service(id)
    return None if service is None else ServiceState(service, lens.backends(id))


def ended(
    one: ServiceState, other: ServiceState | None, all_services: Iterable[ServiceState]
) -> Iterator[FlushConnections]:
    """Yield the connections to backends that the service has in `one` but not in `other`, in any zone.

    Tenants may use the same addresses: skip pairs that another service in `all_services` has, too.
    """
    protocols = {each.protocol for each in one.service.balanced_ports} - {Protocol.UDP}
    ways = one.ways if other is None else one.ways - other.ways
    if not ways or not protocols:
        return
    ips = {ip for ip, _ in ways}
    rivals = (each for each in all_services if each.service.id != one.service.id)
    ways -= {way for each in rivals if not ips.isdisjoint(each.service.ips) for way in each.ways}
    for ip, own in ways:
        for protocol in protocols:
            number = protocol.number
            yield FlushConnections(None, protocol=number, original=OneWay(dst=ip), reply=OneWay(src=own))


def _to(service: Service, port: ServicePort, backend: Backend) -> Iterator[FlushConnections]:
    for address in service.ips:
        for own in (each for each in backend.ips if (":" in each) == (":" in address)):
            yield FlushConnections(
                None,
                protocol=PROTO_UDP,
                original=OneWay(dst=address, dst_port=port.number or None),
                reply=OneWay(src=own, src_port=port.target or None),
            )
