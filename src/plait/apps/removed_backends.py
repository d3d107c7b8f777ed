"""Connections to flush when a service's backend is dead or removed.

UDP     All datagrams from one client port are one connection. A client that gets no answer may repeat its
        question for ever, which keeps the connection, and with it the dead backend. So connections to dead
        backends are flushed, and the next datagram begins a new connection.
others  Connections to a dead backend stay, because it may come back. When the backend is removed from the
        service, they are flushed: the client's next packet reaches another backend, which resets it.
"""

from collections.abc import Iterable, Iterator
from itertools import product
from typing import NamedTuple

from plait.apps.balance import is_living
from plait.model.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_UDP
from plait.wire.openflow.mods import FlushConnections, OneWay


def connections(lens: Lens, id: str, *, living: bool) -> frozenset[FlushConnections]:
    """Return the UDP connections to a service's living or dead backends, in any client's zone."""
    service = lens.service(id)
    if service is None:
        return frozenset()
    ports = [port for port in service.ports if port.protocol is Protocol.UDP]
    return frozenset(
        each
        for backend in (lens.backends(id) if ports else ())
        if is_living(lens, service, backend) == living
        for port in ports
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
    protocols = {each.protocol for each in one.service.ports} - {Protocol.UDP}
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
                original=OneWay(dst=address, dst_port=port.number),
                reply=OneWay(src=own, src_port=port.target),
            )
