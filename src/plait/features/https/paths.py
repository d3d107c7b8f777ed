"""The connections that routes declare, for the commands that judge security groups."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from plait.features.https import nesting
from plait.features.https.intent import HttpRoutes
from plait.features.https.model import GROUP, HTTP_PORT, HTTPS_PORT, HttpRoute, port_of, tcp_port
from plait.features.https.syntax import DEVICES
from plait.model.checks import Invalid
from plait.model.security.sites import Site
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_objects, readable


class SiteBackend(NamedTuple):
    """A port (an id) that serves a site at the TCP port `number`."""

    site: Site
    port: str
    number: int


def site_of(route: HttpRoute, service: Service) -> Site:
    """Raises Invalid if the service lacks the route's port."""
    options, port = route.options, tcp_port(service, port_of(service, route.port))
    clients = tuple(each for each in options.allow if each != DEVICES) if options.limits_clients else None
    return Site(route.name, (HTTP_PORT, HTTPS_PORT), GROUP, service, port, clients)


def sites_of(routes: Iterable[HttpRoute], services: Iterable[Service]) -> Iterator[Site]:
    by_id = {service.id: service for service in services}
    for route in (route for route in nesting.all_as_served(routes) if route.service in by_id):
        with suppress(Invalid):  # `plait status` reports a route without a port.
            yield site_of(route, by_id[route.service])


async def read_backends(store: Store, project: str) -> list[SiteBackend]:
    """Raises StoreError."""
    routes = await HttpRoutes(store, project).list()
    services = await read_objects(store, Service, {keys.service(route.service) for route in routes})
    sites = list(sites_of(routes, services))
    snapshots = await store.snapshots([keys.backend.prefix(site.service.id) for site in sites])
    return [
        SiteBackend(site, backend.key, number)
        for site, backends in zip(sites, snapshots, strict=True)
        for backend in readable(Backend, backends.items)
        if (number := backend.target(site.port))
    ]
