"""Entries for a host's resolver, made of its view: all names that its own endpoints can reach."""

from collections.abc import Callable, Mapping

from plait.features.dns.resolver.entries import (
    CLIENT,
    ENDPOINT,
    NETWORK,
    SERVICE,
    Client,
    Entry,
    EntryKey,
    NamedEndpoint,
    NamedNetwork,
    NamedService,
)
from plait.model.dns_names import names_of_service
from plait.model.entities import OtherNames
from plait.model.services import Backend
from plait.model.view.autoconfiguration import named
from plait.model.view.lens import Lens
from plait.model.view.records import Key, KeyKind

KIND_OF: Mapping[KeyKind, str] = {
    "network": NETWORK,
    "station": ENDPOINT,
    "service": SERVICE,
    "ofport": CLIENT,
}
"""By the kind of a key of the view: the kind of the entry that is made of it."""
_SOURCE_KINDS = {kind: source for source, kind in KIND_OF.items()}


def entry_of(lens: Lens, key: EntryKey) -> Entry | None:
    """Return the present entry; None if there is none."""
    return _MAKERS[key.kind](lens, key.id)


def key_of(key: Key) -> EntryKey | None:
    """The entry that is made of what a key of the view names."""
    kind = KIND_OF.get(key.kind)
    return None if kind is None else EntryKey(kind, key.id)


def source_of(key: EntryKey) -> Key:
    """Return the key of the view that an entry is made of; the inverse of `key_of`."""
    return Key(_SOURCE_KINDS[key.kind], key.id)


def _client(lens: Lens, ofport: str) -> Client | None:
    port = lens.port_at(int(ofport))
    endpoint = None if port is None else lens.endpoint(port)
    if port is None or endpoint is None:
        return None
    record = lens.port(port)
    other_names = OtherNames.FORWARD if record is None else record.other_names
    return Client(endpoint.network, lens.networks_beside(port), other_names)


def _network(lens: Lens, id: str) -> NamedNetwork | None:
    network = lens.network(id)
    if network is None:
        return None
    prefixes = tuple((subnet.prefix, subnet.domain) for subnet in lens.subnets(id))
    joined = tuple(other for other in lens.joined(id) if other != id)
    flags = network.is_internal, lens.asks(id), network.physical is not None
    return NamedNetwork(network.name, network.project, prefixes, joined, *flags)


def _endpoint(lens: Lens, id: str) -> NamedEndpoint | None:
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.names:
        return None
    return NamedEndpoint(endpoint.network, endpoint.names, named(endpoint))


def _service(lens: Lens, id: str) -> NamedService | None:
    service = lens.service(id)
    if service is None:
        return None
    living = [backend for backend in lens.backends(id) if _is_living(lens, backend)]
    return NamedService(
        network=service.network,
        names=names_of_service(service),
        ips=service.ips,
        backends=tuple(
            address for backend in lens.attended(living, lambda each: each.port) for address in backend.ips
        ),
        ports=tuple((str(port.protocol), port.number, port.name) for port in service.ports),
    )


def _is_living(lens: Lens, backend: Backend) -> bool:
    """Whether it gets new connections: what its host says of it, and whether there still is such a host."""
    endpoint = lens.endpoint(backend.port)
    health = lens.backend_health(backend.service, backend.port)
    if backend.is_draining or endpoint is None or (health is not None and not health.is_alive):
        return False
    return endpoint.host is None or lens.host(endpoint.host) is not None


_MAKERS: Mapping[str, Callable[[Lens, str], Entry | None]] = {
    CLIENT: _client,
    NETWORK: _network,
    ENDPOINT: _endpoint,
    SERVICE: _service,
}
