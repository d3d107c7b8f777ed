"""From routes, services and the host's view to Caddy's sites and the namespace's translations. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.apps.balance import is_healthy, is_local_backend
from plait.features.https import nesting
from plait.features.https.model import BackendProtocol, HttpRoute, RouteOptions, port_of, tcp_port
from plait.features.https.proxy import addresses
from plait.features.https.proxy.caddy_config import Route, Target
from plait.features.https.proxy.namespace import Upstream
from plait.features.https.proxy.ports import interface_in
from plait.features.https.syntax import DEVICES
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.host_uplink import version_of
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.store.reads import Items, readable

_NOBODY = RouteOptions(allow=(DEVICES,))
"""It admits no client to a site that has no devices."""


def routes_to_serve(stored: Items) -> list[HttpRoute]:
    """Return the routes with all their restrictions. A record with its id for a name has no host name."""
    return nesting.all_as_served(route for route in readable(HttpRoute, stored) if route.name != route.id)


class Probe(NamedTuple):
    """The connection that checks a route. `port` is the backends' own, and `service` is an id."""

    target: Target
    port: int
    protocol: BackendProtocol
    service: str = ""


class SitePlan:
    """`own`: the proxy's port by network. `devices`: their ports' ids. `former`: the last `ports`.

    `ports`: the real port behind each target. `probes`: by route, unless it has no port or no living backend.
    `unpicked`: the routes whose backends Caddy should pick, but can't. `closed`: see `nesting.closed_paths`.
    """

    def __init__(
        self,
        lens: Lens,
        routes: Sequence[HttpRoute],
        services: Sequence[Service],
        *,
        own: Mapping[str, Port],
        devices: Collection[str],
        former: Mapping[Target, int],
        closed: Mapping[str, HttpRoute],
    ) -> None:
        self.sites: dict[str, Route] = {}
        self.ports: dict[Target, int] = {}
        self.probes: dict[str, Probe] = {}
        self.unpicked: set[str] = set()
        self.problems: list[str] = []
        self.upstreams: dict[tuple[str, str], Upstream] = {}
        self._lens, self._own, self._devices, self._former = lens, own, devices, former
        picked = (
            each.key
            for route in routes
            if route.options.picks_backend
            for each in lens.backends(route.service)
        )
        self._endpoints = {
            id: found for id in (*picked, *devices) if (found := lens.endpoint(id)) is not None
        }
        self._aliases = addresses.aliases(
            services, ((id, ip) for id, endpoint in self._endpoints.items() for ip in endpoint.ips)
        )
        named = defaultdict[tuple[str, str], dict[str, HttpRoute]](dict)
        for route in routes:
            named[route.project, route.service][route.name] = route
        for service in services:
            address, alias = addresses.address_of(service), self._aliases[service.id]
            if not self._translate(alias, service.network, address, service.mac) and service.network in own:
                self.problems.append(
                    f"port {own[service.network].name!r} has no address to reach {address}: delete it"
                )
            of_service = named[service.project, service.id]
            for name, dialled in addresses.dialled_ports(of_service).items():
                self._add(of_service[name], service, Target(alias, dialled))
        self.closed = {
            path: Route(self.sites[above.name].target, _NOBODY)
            for path, above in closed.items()
            if above.name in self.sites
        }

    def _translate(
        self, alias: str, network: str, address: str, mac: str, *, is_device: bool = False
    ) -> bool:
        """Add an upstream; return False if the proxy has no address towards it."""
        ips = self._own[network].ips if network in self._own else ()
        source = next((ip for ip in ips if version_of(ip) == version_of(address)), None)
        if source is not None:
            self.upstreams[network, address] = Upstream(
                alias, address, mac, interface_in(network), source, is_device
            )
        return source is not None

    def _aliases_of(self, port: str, network: str) -> list[str]:
        """Return the aliases of an endpoint if it is in a network, IPv4 first."""
        if (endpoint := self._endpoints.get(port)) is None or endpoint.network != network:
            return []
        aliases = {ip: self._aliases[f"{port} {ip}"] for ip in sorted(endpoint.ips, key=version_of)}
        return [
            alias
            for ip, alias in aliases.items()
            if self._translate(alias, network, ip, endpoint.mac, is_device=port in self._devices)
        ]

    def _add(self, route: HttpRoute, service: Service, target: Target) -> None:
        options, backends = route.options, self._lens.backends(service.id)
        taking, picked = [backend for backend in backends if self._is_taking(backend)], list[Target]()
        if (number := self._port(route, service, taking, self._former.get(target))) is not None:
            self.ports[target], port = number, tcp_port(service, number)
            if any(is_healthy(self._lens, service, backend) for backend in taking):
                self.probes[route.name] = Probe(
                    target, taking[0].target(port) or port.target, options.backend, service.id
                )
            if options.picks_backend and any(backend.network != service.network for backend in backends):
                self.unpicked.add(route.name)
            elif options.picks_backend:
                if service.prefers_local and not options.sticky:  # A cookie holds at every proxy.
                    here = [each for each in taking if is_local_backend(self._lens, service, each)]
                    taking = [each for each in here if each.target(port)] or taking
                # A draining backend keeps its translation, and so its connections.
                for backend in backends:
                    aliases, own_port = self._aliases_of(backend.key, service.network), backend.target(port)
                    if aliases and own_port and backend in taking:
                        picked.append(Target(aliases[0], target.port))
                        self.ports[picked[-1]] = own_port
        admitted = self._devices if DEVICES in options.allow else ()
        devices = sorted(alias for id in admitted for alias in self._aliases_of(id, service.network))
        self.sites[route.name] = Route(target, options, tuple(picked), tuple(devices))

    def _is_taking(self, backend: Backend) -> bool:
        health = self._lens.backend_health(backend.service, backend.key)
        return not backend.is_draining and (health is None or health.is_alive)

    @staticmethod
    def _port(
        route: HttpRoute, service: Service, taking: Iterable[Backend], former: int | None
    ) -> int | None:
        """Return the port of the service that gets a route's requests. `states.py` reports a missing one.

        A route without a port keeps its `former` one when the service gains a second.
        """
        for number in (route.port_among({backend.key for backend in taking}), route.port or former):
            with suppress(Invalid):
                return port_of(service, number)
        return None
