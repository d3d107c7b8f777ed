"""Keeps one host's proxy as the store describes it, and reports its problems.

    routes, services, the other proxies --_wire--> ports, the namespace, the wanted sites
    the wanted sites --_serve--> Caddy's configuration --> its certificates

Rule 1: the proxy reads the host's replica, so it also starts while the store is unavailable.
Rule 2: Caddy gets its first sites once the CA can reach it, because it repeats an order only after minutes.
Rule 3: a network that refuses the proxy's port hinders no other.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from functools import partial
from time import monotonic

import structlog

from plait.agent.frontend import Site
from plait.features.https.faults import ORDER_FAILED, ORDERING
from plait.features.https.model import HttpRoute, host_name, port_of
from plait.features.https.proxy import addresses, caddy, namespace
from plait.features.https.proxy.caddy import Validity
from plait.features.https.proxy.caddy_config import Sites, Target
from plait.features.https.proxy.namespace import PUBLIC_INTERFACE, Upstream, Wiring
from plait.features.https.proxy.ports import ProxyPorts, interface_in
from plait.features.https.proxy.reloads import Reloads
from plait.features.https.records import ROUTE
from plait.features.https.settings import COMPONENT, ProxySettings, namespace_of
from plait.frontends.attachments import REFUSALS, Attachments
from plait.frontends.http import HttpError
from plait.intent import IntentError
from plait.model.checks import Invalid
from plait.model.entities import Endpoint, Port
from plait.model.faults import Fault
from plait.model.host_uplink import version_of
from plait.model.services import Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net import namespaces
from plait.net.links import LinkUnusable
from plait.net.threads import to_its_end
from plait.retry import Retry
from plait.store import keys
from plait.store.follow import follow
from plait.store.reads import read_all, readable
from plait.tasks import wait_at_most

log = structlog.get_logger("plait.proxy")

FAILURES = (*REFUSALS, namespaces.NamespaceUnusable, OSError)
CHECK_S, ORDER_CHECK_S = 2.0, 0.5
"""The pause between two checks of Caddy, which reports nothing by itself; and while it orders."""
CERTIFICATES_CHECK_S = 60.0
_JOURNAL = "'journalctl -u plait-proxy'"


class Proxy:
    """This host's proxy. It does nothing while it has no settings."""

    def __init__(self, site: Site, attachments: Attachments) -> None:
        self._site = site
        self._namespace = namespace_of(site.config)
        self._ports = ProxyPorts(site, attachments, self._namespace)
        self._settings: ProxySettings | None = None
        self._wiring: Wiring | None = None
        self._watched: set[Key] = set()
        """The keys of the view that have the services, and the other proxies."""
        self._sites: Sites | None = None
        self._served_ports: Mapping[Target, int] = {}
        self._reloads = Reloads()
        self._certificates: dict[str, Validity | None] = {}
        self._checked_at = 0.0
        self._ordering: set[str] = set()
        self._problems = {"ports": "", "caddy": ""}
        self._wiring_turn, self._caddy_turn = asyncio.Lock(), asyncio.Lock()
        self._store_changed, self._sites_changed = asyncio.Event(), asyncio.Event()
        site.engine.on_dirty(self._view_changed)

    async def run(self, settings: ProxySettings | None) -> None:
        """Run until cancelled."""
        self._settings = settings
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_wired())
            group.create_task(self._keep_serving())
            group.create_task(self._follow_routes())

    async def prepare(self) -> None:
        """Return once the proxy has its public port. Raises `FAILURES`."""
        async with self._wiring_turn:
            await self._wire()

    def use(self, settings: ProxySettings) -> None:
        """Serve with these settings from now on."""
        self._settings = settings
        self._store_changed.set()

    async def remove(self) -> None:
        """Remove the ports and the namespace. Raises `FAILURES`."""
        async with self._wiring_turn, self._caddy_turn:
            self._settings = self._wiring = self._sites = None
            self._reloads, self._certificates = Reloads(), {}
            self._site.engine.faults.clear(COMPONENT)
            self._report(ports="", caddy="")
            try:
                await self._ports.remove()
            finally:
                self._site.own.replica.keep(COMPONENT, ())
                self._ports.known.clear()
                await to_its_end(partial(namespaces.remove, self._namespace))

    async def check(self) -> None:
        """Give Caddy its configuration if it lacks it, and report the state of Caddy and the certificates."""
        async with self._caddy_turn:
            if self._settings is not None and self._sites is not None:
                self._report(caddy=await self._serve(self._settings, self._sites))

    # -- the store and the namespace

    async def _follow_routes(self) -> None:
        async with aclosing(follow(self._site.own.records, ROUTE.prefix)) as events:
            async for _ in events:
                self._store_changed.set()

    def _view_changed(self, dirty: set[Key]) -> None:
        known = self._ports.known
        changed = {key.id for key in dirty if key.kind == "port"}
        has_other_mtu = any(key.kind == "room" for key in dirty)
        stale = [name for name, each in known.items() if has_other_mtu or each.port.id in changed]
        for name in stale:
            del known[name]
        if stale or not self._watched.isdisjoint(dirty) or any(key.kind == "publication" for key in dirty):
            self._store_changed.set()

    async def _keep_wired(self) -> None:
        while True:
            async for retry in Retry(wake=self._store_changed):
                self._store_changed.clear()
                async with self._wiring_turn:
                    try:
                        problem = "" if self._settings is None else await self._wire()
                    except FAILURES as error:
                        problem, self._wiring = str(error), None
                        self._ports.known.clear()
                    self._report(ports=problem)
                if not problem:
                    break
                log.log(retry.level, "proxy is not as desired, trying again", reason=problem)
            await self._store_changed.wait()

    async def _wire(self) -> str:
        """Return the problems of single networks. Raises `FAILURES`."""
        await to_its_end(partial(namespace.create, self._namespace))
        await self._site.engine.gate.opened()
        self._site.own.replica.keep(COMPONENT, [ROUTE.prefix])
        await self._site.own.loaded()
        if not self._site.own.replica.has(ROUTE.prefix):
            await self._site.own.replica.complete()
        store = self._site.own.records
        public = await self._ports.public()
        ends = {PUBLIC_INTERFACE: public.config.end}
        await self._site.own.loaded()
        routes = list(readable(HttpRoute, (await store.snapshot(ROUTE.prefix)).items))
        ids = {each.service for each in routes}
        self._watched = {Key("endpoints", public.port.network), *(Key("service", id) for id in ids)}
        updating = (each.service for each in routes if each.other_ports)
        self._watched |= {key for id in updating for key in (Key("backends", id), Key("healths", id))}
        services = list(readable(Service, await read_all(store, map(keys.service, ids))))
        aliases, upstreams, problems = addresses.aliases(services), [], []
        await self._ports.keep_only({PUBLIC_INTERFACE, *(interface_in(each.network) for each in services)})
        for service in services:
            interface, address = interface_in(service.network), addresses.address_of(service)
            try:
                attached = await self._ports.in_network(service.project, service.network)
            except (IntentError, Invalid, LinkUnusable) as error:
                problems.append(f"it has no port in the network of service {service.name!r}, {error}")
                continue
            ends[interface] = attached.config.end
            if own := [each for each in attached.port.ips if version_of(each) == version_of(address)]:
                upstreams.append(Upstream(aliases[service.id], address, service.mac, interface, own[0]))
            else:
                problems.append(f"port {attached.port.name!r} has no address to reach {address}: delete it")
        sites, ports = {}, {}
        for route, service, target in _targets(routes, services, aliases):
            sites[route.name] = target
            if (port := self._port(route, service, self._served_ports.get(target))) is not None:
                ports[target] = port
        wiring = Wiring(
            ends=ends, upstreams=tuple(sorted(upstreams)), peers=self._peers(public.port), ports=ports
        )
        if wiring != self._wiring:
            await to_its_end(partial(namespace.apply, self._namespace, wiring))
            self._wiring = wiring
        self._sites, self._served_ports = sites, ports
        self._sites_changed.set()
        return "; ".join(problems[:3])

    def _port(self, route: HttpRoute, service: Service, former: int | None) -> int | None:
        """Return the port of the service that gets a route's requests. `states.py` reports a missing one.

        A route without a port keeps its `former` one when the service gains a second.
        """
        lens = Lens(self._site.engine.view)
        taking = {
            each.key
            for each in (lens.backends(service.id) if route.other_ports else ())
            if not each.is_draining
            and ((health := lens.backend_health(service.id, each.key)) is None or health.is_alive)
        }
        for number in (route.port_among(taking), route.port or former):
            with suppress(Invalid):
                return port_of(service, number)
        return None

    def _peers(self, own: Port) -> tuple[str, ...]:
        """Return the addresses of the other proxies."""
        found = self._site.engine.view.members("endpoints", own.network).values()
        announced = {ip for each in found if isinstance(each, Endpoint) for ip in each.ips}
        return tuple(each for each in addresses.PROXIES if each in announced and each not in own.ips)

    # -- Caddy

    async def _keep_serving(self) -> None:
        while True:
            self._sites_changed.clear()
            await self.check()
            pause_s = ORDER_CHECK_S if self._ordering else CHECK_S
            await wait_at_most(self._sites_changed, None if self._settings is None else pause_s)

    async def _serve(self, settings: ProxySettings, wanted: Sites) -> str:
        """Return Caddy's problem, or "". The problems of certificates are faults of the host."""
        sites = self._reloads.sites(wanted, self._ordering, monotonic())
        try:
            if await caddy.load(settings, sites):
                log.info("proxy has its configuration", names=len(sites))
                self._checked_at = 0.0
        except HttpError as error:
            return f"Caddy refuses its configuration ({caddy.printable(str(error))}): see {_JOURNAL}"
        except OSError:
            return f"Caddy does not answer: run 'plait proxy setup' again, or see {_JOURNAL}"
        self._reloads.loaded(sites, monotonic())
        if monotonic() - self._checked_at > CERTIFICATES_CHECK_S:
            self._certificates, self._checked_at = {}, monotonic()
        due = [name for name in sites if not _is_fine(self._certificates.get(name))]
        try:
            probe = partial(caddy.certificates, due)
            self._certificates |= await to_its_end(partial(namespaces.inside, self._namespace, probe))
        except OSError as error:
            if isinstance(error, ConnectionRefusedError):
                await caddy.stop(settings)
            self._ports.known.clear()
            self._wiring = None
            self._store_changed.set()
            return f"Caddy does not listen in the namespace {self._namespace}: restart it"
        lacking = [name for name in sorted(wanted) if not _is_fine(self._certificates.get(name))]
        reasons = await to_its_end(partial(caddy.failures, settings)) if lacking else {}
        self._ordering = {
            name for name in lacking if name not in reasons and not self._certificates.get(name)
        }
        faults = self._site.engine.faults
        texts = (_certificate_problem(name, self._certificates.get(name), reasons) for name in lacking)
        faults.replace(COMPONENT, map(faults.problem, texts))
        return ""

    def _report(self, **problems: str) -> None:
        self._problems |= problems
        self._site.engine.components.set(COMPONENT, "; ".join(filter(None, self._problems.values())) or "ok")


def _targets(
    routes: Sequence[HttpRoute], services: Sequence[Service], aliases: Mapping[str, str]
) -> Iterator[tuple[HttpRoute, Service, Target]]:
    """Yield each route of these services with its service, and with the target that Caddy dials."""
    named: defaultdict[tuple[str, str], dict[str, HttpRoute]] = defaultdict(dict)
    for route in routes:
        with suppress(Invalid):
            named[route.project, route.service][host_name(route.name)] = route
    for service in services:
        own = named[service.project, service.id]
        for name, number in addresses.dialled_ports(own).items():
            yield own[name], service, Target(aliases[service.id], number)


def _is_fine(certificate: Validity | None) -> bool:
    return certificate is not None and not certificate.is_overdue(datetime.now(UTC))


def _certificate_problem(name: str, certificate: Validity | None, reasons: Mapping[str, str]) -> Fault:
    if certificate is None and name not in reasons:
        return ORDERING(site=name)
    state = (
        "has no certificate" if certificate is None else f"is valid only until {certificate.last:%F %R} UTC"
    )
    return ORDER_FAILED(site=name, state=state, reason=reasons.get(name, "it is not renewed"))
