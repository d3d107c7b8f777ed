"""NAT mappings: the conntrack entries to flush when a translation or a service's backend is removed.

After a NAT flow is removed, conntrack goes on translating the connections that it knows. So each object that
causes NAT (a floating IP, a published port, a SNAT address, a router or a local port) has mappings:
records that select its conntrack entries. The agent keeps the mappings of removed objects until those entries
are flushed. A local port's own zones are flushed whole when it is removed (`agent/switch/conntrack.py`).

When a service's backend is unhealthy or removed, the protocol decides which connections are flushed:

UDP     All datagrams from one client port are one connection. A client that gets no reply may repeat its
        request for ever, which keeps the connection, and with it the unhealthy backend. So connections to
        unhealthy backends are flushed, and the next datagram begins a new connection.
others  Connections to an unhealthy backend stay, because it may recover. When the backend is removed from the
        service, they are flushed: the client's next packet reaches another backend, which resets it.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import product
from typing import NamedTuple

import msgspec

from plait.apps.address_backends import local_owner
from plait.apps.balance import is_healthy, unchecked_backend_keys
from plait.apps.host_routes import routed_addresses
from plait.apps.ingress import egress_gateways
from plait.flows.alias import SNAT_INDEX, alias_v4, alias_v6
from plait.flows.zones import nat_zone
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, Publication
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Key, KeyKind
from plait.model.view.view import View
from plait.wire.internet import PROTO_SCTP, PROTO_TCP, PROTO_UDP
from plait.wire.openflow.mods import FlushConnections, OneWay

_ANY = OneWay()


class Mapping(msgspec.Struct, frozen=True):
    """A record of one NAT translation on this host, with the conntrack entries to flush when it is removed.

    `owner` describes the translation in words, for the log. The agent stores these records on disk, as JSON.
    """

    owner: str
    connections: tuple[FlushConnections, ...]


class Translations:
    """The NAT translations that this host is configured for, each with the conntrack entries that it causes.

    The agent flushes those entries when a translation leaves this set. An update recomputes only the objects,
    such as floating IPs, whose inputs have changed.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._mappings: dict[Key, frozenset[Mapping]] = {}
        self._owners: dict[Mapping, set[Key]] = {}
        self._readers: Readers[Key] = Readers()

    def __contains__(self, mapping: Mapping) -> bool:
        return mapping in self._owners

    def touched_by(self, dirty: Iterable[Key]) -> set[Key]:
        """Return the keys of the objects, such as floating IPs, whose NAT translations need recomputing.

        `dirty` holds the keys of the records that have changed in this host's view of the cluster.
        """
        dirty = set(dirty)
        return self._readers.of(dirty).union(key for key in dirty if key.kind in _MAPPINGS_OF)

    def update(self, owners: Iterable[Key]) -> set[Mapping]:
        """Recompute the NAT translations of some objects, and return the added and removed ones in one set.

        `owners` holds the keys of those objects, such as floating IPs and routers. `mapping in self` tells
        whether a returned translation is still configured.
        """
        changed: set[Mapping] = set()
        for owner in owners:
            lens = Lens(self._view)
            before = self._mappings.pop(owner, frozenset())
            after = frozenset(_MAPPINGS_OF[owner.kind](lens, owner.id))
            # The owner's own key needs no dependency: `touched_by` includes it whenever it changes.
            self._readers.remember(owner, lens.reads - {owner})
            for mapping in before - after:
                self._owners[mapping].remove(owner)
                if not self._owners[mapping]:
                    del self._owners[mapping]
            for mapping in after - before:
                self._owners.setdefault(mapping, set()).add(owner)
            if after:
                self._mappings[owner] = after
            changed |= before ^ after
        return changed


def mapping_owners(view: View) -> set[Key]:
    """Return the keys of all objects that can cause NAT, and so leave conntrack entries to flush.

    These are the floating IPs, published ports, hosts' SNAT addresses, routers and endpoints' ports.
    """
    keys: set[Key] = {Key("floating", floating.id) for floating in view.all(FloatingAddress)}
    keys |= {Key("publication", publication.id) for publication in view.all(Publication)}
    keys |= {Key("exit", snat.id) for snat in view.all(HostSnatAddresses)}
    keys |= {Key("router", router.id) for router in view.all(Router)}
    return keys | {Key("port", port.id) for port in view.all(Port)}


def encode_mapping(mapping: Mapping) -> str:
    """Return the record of a NAT translation as JSON text, under which the agent stores it on disk."""
    return msgspec.json.encode(mapping).decode()


def decode_mapping(text: str) -> Mapping:
    """Return the record of a NAT translation from its stored JSON text. Raises msgspec.DecodeError."""
    return msgspec.json.decode(text.encode(), type=Mapping)


def _floating_ip_mappings(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield the conntrack entries to flush when the floating IP `id` is removed from its local endpoint.

    One `Mapping` selects both inbound and outbound connections, in the endpoint's NAT zone. Yield nothing if
    the floating IP has no endpoint on this host.
    """
    floating = lens.floating(id)
    if floating is None:
        return
    endpoint = lens.floating_holder(floating)
    if endpoint is not None and endpoint.ofport is not None:
        zone, to_floating_ip = nat_zone(endpoint.ofport), OneWay(dst=floating.address)
        connections = (
            *_flush_requests(zone, original=to_floating_ip),
            *_flush_requests(zone, reply=to_floating_ip),
        )
        yield Mapping(f"floating {floating.address} of {endpoint.id} at {floating.inside}", connections)


def _published_port_mappings(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield the conntrack entries to flush when the published port `id` is removed or retargeted.

    The target is an endpoint or a service; a remote endpoint yields nothing. A local endpoint's entries are
    in its NAT zone. They are selected by the published port and also by the source of their replies, to spare
    the connections that the endpoint opened itself.
    """
    publication = lens.publication(id)
    if publication is None:
        return
    name = f"{publication.protocol} {publication.number} of {publication.network} at {publication.holder}"
    floating = None if publication.floating is None else lens.floating(publication.floating)
    if publication.floating is not None and floating is None:
        return
    # Another floating IP may publish the same number, even for the same endpoint.
    to_published_port = OneWay(
        dst=None if floating is None else floating.address, dst_port=publication.number
    )
    if publication.service is not None:
        yield from _published_service_mappings(
            lens, publication, publication.service, name, to_published_port
        )
        return
    for inside_address in _of_same_version(publication.inside, to_published_port):
        port = lens.receiver(publication, inside_address)
        if port is not None and (ofport := lens.ofport(port)) is not None:
            connections = FlushConnections(
                nat_zone(ofport),
                protocol=publication.protocol.number,
                original=to_published_port,
                reply=OneWay(src=inside_address, src_port=publication.target_port),
            )
            yield Mapping(name, (connections,))


def _of_same_version(addresses: Iterable[str], original: OneWay) -> list[str]:
    """Return the addresses that have the IP version of the destination of `original`; all if it has none."""
    return [each for each in addresses if original.dst is None or (":" in each) == (":" in original.dst)]


def _published_service_mappings(
    lens: Lens, publication: Publication, service: str, name: str, to_published_port: OneWay
) -> Iterator[Mapping]:
    """Yield the conntrack entries to flush when a service's published port is removed, or loses a backend.

    One `Mapping` selects the connections to the published port `publication` in the published zone. One for
    each backend selects those that this host DNATs to it, at any backend port, because the service may change
    that port. `service` is the service's id, and `name` describes the published port for the log.
    """
    protocol = publication.protocol.number
    if (zone := lens.shared_zone(f"published/{publication.network}")) is not None:
        inbound = FlushConnections(zone, protocol=protocol, original=to_published_port)
        yield Mapping(f"{name} to service {service}", (inbound,))
    for backend in lens.backends(service):
        if (
            backend.target(
                ServicePort(publication.protocol, publication.target_port, publication.target_port)
            )
            is None
        ):
            continue
        addresses = _of_same_version(backend.ips, to_published_port)
        zones = ((_backend_zone(lens, publication, backend, address), address) for address in addresses)
        to_backend = tuple(
            FlushConnections(zone, protocol=protocol, original=to_published_port, reply=OneWay(src=address))
            for zone, address in zones
            if zone is not None
        )
        if to_backend:
            yield Mapping(f"{name} to backend {backend.id}", to_backend)


def _backend_zone(lens: Lens, publication: Publication, backend: Backend, address: str) -> int | None:
    """Return the conntrack zone in which this host DNATs a published port's connections to `backend`.

    `address` is one of the backend's IP addresses. If the backend is a local port, or is given by an address
    that a local port has, return that port's NAT zone. All other backends given by address share one zone for
    each external network. Return None if the backend is a port on another host, or if the shared zone is not
    allocated yet.
    """
    if backend.port is not None:
        return None if (ofport := lens.ofport(backend.port)) is None else nat_zone(ofport)
    service = lens.service(backend.service)
    endpoint = None if service is None else local_owner(lens, service, address)
    if endpoint is None or endpoint.ofport is None:
        return lens.shared_zone(f"translated/{publication.network}")
    return nat_zone(endpoint.ofport)


def _snat_address_mappings(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield the conntrack entries to flush when one of this host's SNAT addresses is removed.

    Each address has one `Mapping`, which selects the external network's whole SNAT zone. `id` has the form
    `<network id>/<host>`, but only the network counts: the addresses are always this host's.
    """
    network = id.partition("/")[0]
    snat = lens.exit(network)
    if snat is not None and (zone := lens.shared_zone(f"exit/{network}")) is not None:
        for fixed in snat.addresses:
            yield Mapping(f"exit {fixed.address} of {network}", (FlushConnections(zone),))


def _router_mappings(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield, for each external address of the router `id`, the conntrack entries to flush on its removal.

    These are all entries in the router's conntrack zone. Only the router's gateway hosts yield any.
    """
    router = lens.router(id)
    if router is None or router.gateway is None or lens.here_is() not in router.gateway.hosts:
        return
    if (zone := lens.shared_zone(f"router/{id}")) is not None:
        for fixed in router.gateway.addresses:
            yield Mapping(f"router {fixed.address} of {id}", (FlushConnections(zone),))


def _port_mappings(lens: Lens, id: str) -> Iterator[Mapping]:
    """Yield the filters that select the conntrack entries to flush when a local port loses an egress path.

    The port `id` has one `Mapping` for each path. For SNAT, it selects the entries of both translation steps:
    in the port's NAT zone and in the host's SNAT zone. For an address that the host's kernel routes without
    NAT, it selects all connections from and to that address in the port's NAT zone.
    """
    port = lens.port(id)
    if port is None or (ofport := lens.ofport(id)) is None:
        return
    for interface, _, gateway in egress_gateways(lens, port.network):
        external, is_translated = gateway.network, gateway.snat or interface.version == 6
        if is_translated and (zone := lens.shared_zone(f"exit/{external}")) is not None:
            alias = str((alias_v6 if interface.version == 6 else alias_v4)(ofport, SNAT_INDEX))
            in_snat_zone = _flush_requests(zone, original=OneWay(src=alias))
            in_port_zone = _flush_requests(nat_zone(ofport), reply=OneWay(dst=alias))
            yield Mapping(f"{id} to {external} as {alias}", (*in_port_zone, *in_snat_zone))
    # An auxiliary port (a proxy) must keep its connections when the host route ends with the last container.
    if port.is_auxiliary or (endpoint := lens.endpoint(id)) is None:
        return
    # A connection that began without SNAT would never get it. The flush also matches connections to services.
    for address, _, _ in routed_addresses(lens, endpoint):
        sent = _flush_requests(nat_zone(ofport), original=OneWay(src=address), reply=OneWay(dst=address))
        received = _flush_requests(nat_zone(ofport), original=OneWay(dst=address))
        yield Mapping(f"{id} to its host as {address}", (*sent, *received))


def _flush_requests(
    zone: int, *, original: OneWay = _ANY, reply: OneWay = _ANY
) -> tuple[FlushConnections, ...]:
    """Return the flush requests for a conntrack zone's connections that match `original` and `reply`.

    These give the addresses in a connection's original and reply tuples; the default matches any tuple. IPv4
    takes one request for all protocols, and IPv6 one each for TCP, UDP and SCTP. ICMPv6 entries can't be
    flushed by address, and have to expire (`FlushConnections`).
    """
    is_v6 = any(":" in address for address in (original.dst, original.src, reply.dst) if address is not None)
    protocols = (PROTO_TCP, PROTO_UDP, PROTO_SCTP) if is_v6 else (0,)
    return tuple(
        FlushConnections(zone, protocol=protocol, original=original, reply=reply) for protocol in protocols
    )


_MAPPINGS_OF: dict[KeyKind, Callable[[Lens, str], Iterator[Mapping]]] = {
    "floating": _floating_ip_mappings,
    "publication": _published_port_mappings,
    "exit": _snat_address_mappings,
    "router": _router_mappings,
    "port": _port_mappings,
}
"""For each kind of object that causes NAT, the function that yields its conntrack entries to flush."""


def udp_connections(lens: Lens, id: str, *, living: bool) -> frozenset[FlushConnections]:
    """Return the conntrack flush requests for UDP connections to backends of the service `id`, in any zone.

    `living` chooses the backends. True selects the healthy ones: the caller keeps these requests, and sends
    them once a backend fails. False selects the unhealthy ones. A backend given by address counts as
    unhealthy while it gets no new connections because no host runs its health check.
    """
    service = lens.service(id)
    if service is None:
        return frozenset()
    has_udp = any(port.protocol is Protocol.UDP for port in service.balanced_ports)
    backends = lens.backends(id) if has_udp else ()
    unchecked = unchecked_backend_keys(lens, service, backends)
    return frozenset(
        flush
        for backend in backends
        if (is_healthy(lens, service, backend) and backend.key not in unchecked) == living
        for port in backend.served(service)
        if port.protocol is Protocol.UDP
        for flush in _udp_flush_requests(service, port, backend)
    )


class ServiceState(NamedTuple):
    """A snapshot of a load-balanced service and its backends."""

    service: Service
    backends: tuple[Backend, ...]

    @property
    def address_pairs(self) -> frozenset[tuple[str, str]]:
        """Return all pairs of a virtual IP of the service and a backend address of the same IP version."""
        pairs = product(
            self.service.ips, (backend_ip for backend in self.backends for backend_ip in backend.ips)
        )
        return frozenset(
            (vip, backend_ip) for vip, backend_ip in pairs if (":" in vip) == (":" in backend_ip)
        )


def service_snapshot(lens: Lens, id: str) -> ServiceState | None:
    """Return a snapshot of the service `id` and its backends; None if the service is unknown."""
    service = lens.service(id)
    return None if service is None else ServiceState(service, lens.backends(id))


def removed_backend_connections(
    before: ServiceState, after: ServiceState | None, all_services: Iterable[ServiceState]
) -> Iterator[FlushConnections]:
    """Yield the conntrack flush requests for non-UDP connections to backends removed from a service.

    A removed backend is in `before` but not in `after`, which is None for a deleted service. The requests
    apply to all conntrack zones, and tenants may use the same addresses. So a pair of virtual IP and backend
    address is skipped if another service in `all_services` has it, too.
    """
    protocols = {port.protocol for port in before.service.balanced_ports} - {Protocol.UDP}
    removed_pairs = before.address_pairs if after is None else before.address_pairs - after.address_pairs
    if not removed_pairs or not protocols:
        return
    vips = {vip for vip, _ in removed_pairs}
    other_services = (state for state in all_services if state.service.id != before.service.id)
    removed_pairs -= {
        pair
        for state in other_services
        if not vips.isdisjoint(state.service.ips)
        for pair in state.address_pairs
    }
    for vip, backend_ip in removed_pairs:
        for protocol in protocols:
            number = protocol.number
            yield FlushConnections(
                None, protocol=number, original=OneWay(dst=vip), reply=OneWay(src=backend_ip)
            )


def _udp_flush_requests(service: Service, port: ServicePort, backend: Backend) -> Iterator[FlushConnections]:
    """Yield the conntrack flush requests for UDP connections via a service's L4 `port` to one backend.

    Each pair of a virtual IP and an address of `backend` with the same IP version gets one request, which
    applies to all zones.
    """
    for vip in service.ips:
        for backend_ip in (ip for ip in backend.ips if (":" in ip) == (":" in vip)):
            yield FlushConnections(
                None,
                protocol=PROTO_UDP,
                original=OneWay(dst=vip, dst_port=port.number or None),
                reply=OneWay(src=backend_ip, src_port=port.target or None),
            )
