"""The connections from the proxies to the backends of sites, which need rules even if nobody has visited."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.features.https.model import port_of, tcp_port
from plait.features.https.proxy.addresses import address_of
from plait.features.suggest.edges import Edge, node_of
from plait.features.suggest.recording import Connection
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.reads import read_objects, readable


class SiteBackend(NamedTuple):
    """A port (an id) that serves a site at the TCP port `number`."""

    service: Service
    port: str
    number: int


async def read_backends(intent: Intent) -> list[SiteBackend]:
    """Raises StoreError."""
    routes, found = await intent.http_routes.list(), list[SiteBackend]()
    for service in await read_objects(
        intent.store, Service, {keys.service(route.service) for route in routes}
    ):
        asked = {route.port for route in routes if route.service == service.id}
        for backend in readable(
            Backend, (await intent.store.snapshot(keys.backend.prefix(service.id))).items
        ):
            with suppress(Invalid):  # `plait status` reports a route without a port.
                numbers = (backend.target(tcp_port(service, port_of(service, number))) for number in asked)
                found += (SiteBackend(service, backend.key, number) for number in numbers if number)
    return found


def connections(
    backends: Sequence[SiteBackend], ports: Mapping[str, Port], now: float
) -> Iterator[Connection]:
    """Yield one with a count of 0 for each proxy and backend among `ports`."""
    proxies = [port for port in ports.values() if port.is_auxiliary]
    for service, id, number in backends:
        for proxy in proxies:
            if proxy.network == service.network and id in ports:
                edge = Edge(node_of(proxy), node_of(ports[id]), "tcp", (number, number))
                yield Connection(edge, 6 if ":" in address_of(service) else 4, 0, now)
