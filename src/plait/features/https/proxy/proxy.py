"""Keeps one host's proxy as the store describes it, and reports its problems.

    routes, services, the other proxies --_wire--> ports, the namespace, the wanted sites
    the wanted sites --_serve--> Caddy's configuration --> its certificates

Rule 1: the proxy reads the host's replica, so it also starts while the store is unavailable.
Rule 2: Caddy gets its first sites once the CA can reach it, because it repeats an order only after minutes.
Rule 3: a network that refuses the proxy's port hinders no other.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import aclosing
from datetime import UTC, datetime
from functools import partial
from time import monotonic, time

import structlog

from plait.agent.frontend import Site
from plait.features.devices.model import Device
from plait.features.devices.records import DEVICE
from plait.features.https import faults, nesting
from plait.features.https.model import BackendProtocol, ProxyReport
from plait.features.https.proxy import addresses, caddy, namespace
from plait.features.https.proxy.answers import SiteAnswers
from plait.features.https.proxy.caddy import Validity
from plait.features.https.proxy.caddy_config import Configuration, OwnCertificate, host_names
from plait.features.https.proxy.certificates import ca_file_faults, read_certificates
from plait.features.https.proxy.checks import BackendChecks, ReportWriter
from plait.features.https.proxy.namespace import PUBLIC_INTERFACE, Wiring
from plait.features.https.proxy.ports import ProxyPorts, interface_in
from plait.features.https.proxy.reloads import Reloads
from plait.features.https.proxy.sites import SitePlan, routes_to_serve
from plait.features.https.records import REPORT, ROUTE
from plait.features.https.settings import COMPONENT, ProxySettings, namespace_of
from plait.features.https.syntax import DEVICES, split_name
from plait.frontends.attachments import REFUSALS, Attachments
from plait.intent import IntentError
from plait.intent.label_objects import reports_among
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.entities import Endpoint, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message, first_of
from plait.model.services import Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net.devices import namespaces
from plait.net.devices.links import LinkUnusable
from plait.net.http.unix_http import HttpError
from plait.net.processes.watchdog import Watchdog
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.runtime.threads import to_its_end
from plait.store import keys, screened
from plait.store.follow import follow
from plait.store.reads import read_all, readable

log = structlog.get_logger("plait.proxy")

FAILURES = (*REFUSALS, namespaces.NamespaceUnusable, OSError)
CHECK_S, ORDER_CHECK_S = 2.0, 0.5
"""The pause between two checks of Caddy, which reports nothing by itself; and while it orders."""
CERTIFICATES_CHECK_S, COUNT_S = 60.0, 10.0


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
        self._plan: SitePlan | None = None
        self._loader = caddy.Loader()
        self._reloads = Reloads()
        self._certificates: dict[str, Validity | None] = {}
        self._checked_at = self._counted_at = 0.0
        self._ordering: set[str] = set()
        self._problems = {"ports": "", "caddy": ""}
        self._wiring_turn, self._caddy_turn = asyncio.Lock(), asyncio.Lock()
        self._store_changed, self._sites_changed = asyncio.Event(), asyncio.Event()
        self._checks = BackendChecks(self._namespace, self._sites_changed.set)
        self.report = ReportWriter(site.store)
        site.engine.on_dirty(self._view_changed)
        site.own.records.watchers.append(self._records_changed)

    @property
    def count(self) -> int:
        """The number of proxies that this one knows, with itself."""
        return 0 if self._wiring is None else 1 + len(self._wiring.peers)

    @property
    def refusals(self) -> dict[str, str]:
        """By host name, the fault of own directives that Caddy refuses."""
        return {name: fault.text for name, fault in self._refused().items()}

    @property
    def remarks(self) -> list[str]:
        """The faults of own certificates that were read."""
        return [fault.text for fault in self._own_faults()]

    async def run(self, settings: ProxySettings | None) -> None:
        """Run until cancelled."""
        self._settings = settings
        watchdog = Watchdog(
            lambda: [] if self._settings is None else [caddy.helper(self._settings)],
            partial(self._site.engine.faults.set, "proxy hangs"),
        )
        async with asyncio.TaskGroup() as group:
            group.create_task(watchdog.run())
            group.create_task(self._keep_wired())
            group.create_task(self._keep_serving())
            group.create_task(self._follow(ROUTE.prefix))
            group.create_task(self._follow(DEVICE.prefix))
            group.create_task(self._checks.run())
            group.create_task(self.report.run())

    async def prepare(self, settings: ProxySettings) -> None:
        """Return once the proxy has its public port. Raises `FAILURES`."""
        new = [
            pair
            for pair in settings.certificates
            if self._settings is None or pair not in self._settings.certificates
        ]
        for fault in (await to_its_end(partial(read_certificates, new)))[1]:
            raise Invalid(fault.problem, fault.remedy)
        async with self._wiring_turn:
            await self._wire(settings)

    def use(self, settings: ProxySettings) -> None:
        """Serve with these settings from now on."""
        self._settings = settings
        self._loader = caddy.Loader()
        self._store_changed.set()

    async def remove(self) -> None:
        """Remove the ports and the namespace. Raises `FAILURES`."""
        async with self._wiring_turn, self._caddy_turn:
            self._settings = self._wiring = self._plan = None
            self._checks.want({})
            self.report.set(self._site.config.host, None)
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
            if self._settings is not None and (plan := self._plan) is not None:
                self._report(caddy=(problem := await self._serve(self._settings, plan)))
                if problem:
                    self._write_report(dict.fromkeys(plan.sites, COMPONENT))

    # -- the store and the namespace

    async def _follow(self, prefix: str) -> None:
        async with aclosing(follow(self._site.own.records, prefix)) as events:
            async for _ in events:
                self._store_changed.set()

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key == keys.label_needs(screened.author_of(key)) for key in changed):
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
                        problem = "" if self._settings is None else await self._wire(self._settings)
                    except FAILURES as error:
                        problem, self._wiring = Message.quoting(error), None
                        self._ports.known.clear()
                    self._report(ports=problem)
                if not problem:
                    break
                log.log(retry.level, "proxy's ports can't be set up, trying again", reason=problem)
            await self._store_changed.wait()

    async def _wire(self, settings: ProxySettings) -> str:
        """Return the problems of single networks. Raises `FAILURES`."""
        await to_its_end(partial(namespace.create, self._namespace))
        await self._site.engine.gate.opened()
        self._site.own.replica.keep(COMPONENT, [ROUTE.prefix, DEVICE.prefix, keys.HOST_REPORTS])
        await self._site.own.loaded()
        if not self._site.own.replica.has(ROUTE.prefix):
            await self._site.own.replica.complete()
        store = self._site.own.records
        public = await self._ports.public(settings)
        ends = {PUBLIC_INTERFACE: public.config.end}
        await self._site.own.loaded()
        routes = routes_to_serve((await store.snapshot(ROUTE.prefix)).items)
        reports = reports_among((await store.snapshot(keys.HOST_REPORTS)).items)
        confined = {host for host in reports if self._site.engine.view.get(Confinement, host)}
        closed = nesting.closed_paths(routes, reports, confined)
        ids = {each.service for each in routes}
        watched = {Key("endpoints", public.port.network), *(Key("service", id) for id in ids)}
        self._watched |= watched
        services = list(readable(Service, await read_all(store, map(keys.service, ids))))
        for_devices = [route for route in routes if DEVICES in route.options.allow]
        devices = readable(Device, (await store.snapshot(DEVICE.prefix)).items if for_devices else {})
        own, problems = {}, []
        await self._ports.keep_only({PUBLIC_INTERFACE, *(interface_in(each.network) for each in services)})
        for network, service in {each.network: each for each in services}.items():
            here = {each.id for each in services if each.network == network}
            names = [each.name for each in for_devices if each.service in here and each.name == each.host]
            try:
                attached = await self._ports.in_network(service.project, network)
                own[network], ends[interface_in(network)] = attached.port, attached.config.end
                await self._ports.serve_devices(attached.port, names)
            except (IntentError, Invalid, LinkUnusable) as error:
                lack = "serves no devices" if network in own else "has no port"
                problems.append(f"it {lack} in the network of service {service.name!r}, {error}")
        lens, former = Lens(self._site.engine.view), {} if self._plan is None else self._plan.ports
        of_devices = {each.port for device in devices for each in device.ports}
        plan = SitePlan(lens, routes, services, own=own, devices=of_devices, former=former, closed=closed)
        self._watched = watched | lens.reads
        upstreams = tuple(sorted(plan.upstreams.values()))
        wiring = Wiring(ends=ends, upstreams=upstreams, peers=self._peers(public.port), ports=plan.ports)
        if wiring != self._wiring:
            await to_its_end(partial(namespace.apply, self._namespace, wiring))
            self._wiring = wiring
        if self._plan is None:
            reported = readable(ProxyReport, await read_all(store, [REPORT.key(self._site.config.host)]))
            self._checks.answers = SiteAnswers(name for report in reported for name in report.failing)
        self._plan = plan
        self._checks.want(plan.probes)
        self._sites_changed.set()
        return Message.joined(first_of([*problems, *plan.problems], 4))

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

    async def _serve(self, settings: ProxySettings, plan: SitePlan) -> str:
        """Return Caddy's problem, or "". The problems of sites are faults of the host."""
        ordering = {name for name in plan.sites if split_name(name)[0] in self._ordering}
        sites = self._reloads.sites(plan.sites | plan.closed, ordering, monotonic())
        own, unusable = await to_its_end(partial(read_certificates, settings.certificates))
        try:
            if await self._loader.load(Configuration(settings, sites, own)):
                log.info("proxy has its configuration", names=len(sites))
                self._checked_at = 0.0
        except HttpError as error:
            return Message(
                f"Caddy refuses its configuration ({caddy.printable(str(error))})", f"see {faults.JOURNAL}"
            )
        except OSError:
            return Message("Caddy does not answer", f"run 'plait proxy setup' again, or see {faults.JOURNAL}")
        self._reloads.loaded(sites, monotonic())
        if monotonic() - self._checked_at > CERTIFICATES_CHECK_S:
            self._certificates, self._checked_at = {}, monotonic()
        due = [name for name in host_names(sites) if not _is_fine(self._certificates.get(name))]
        try:
            probe = partial(caddy.certificates, due)
            self._certificates |= await to_its_end(partial(namespaces.inside, self._namespace, probe))
            await self._count(plan)
        except OSError as error:
            if isinstance(error, ConnectionRefusedError):
                await caddy.stop(settings)
            self._ports.known.clear()
            self._wiring = None
            self._store_changed.set()
            return Message(f"Caddy does not listen in the namespace {self._namespace}", "restart it")
        lacking = [name for name in host_names(plan.sites) if not _is_fine(self._certificates.get(name))]
        reasons = await to_its_end(partial(caddy.failures, settings)) if lacking else {}
        self._ordering = {
            name for name in lacking if name not in reasons and not self._certificates.get(name)
        }
        of_names = {
            name: _certificate_fault(
                name, self._certificates.get(name), reasons.get(name), self._loader.certificates
            )
            for name in lacking
        }
        of_files = [*unusable, *self._own_faults(), *ca_file_faults(settings.ca_file, time())]
        self._report_sites(plan, of_names | self._refused(), of_files)
        return ""

    async def _count(self, plan: SitePlan) -> None:
        """Read the counters of the sites whose backends speak plain HTTP. Raises OSError."""
        sites = {
            name: route for name, route in plan.sites.items() if route.options.backend is BackendProtocol.HTTP
        }
        if monotonic() - self._counted_at >= COUNT_S or sites.keys() - self._checks.answers.percents.keys():
            read = partial(namespaces.inside, self._namespace, namespace.answers)
            tls = {
                name for name, route in plan.sites.items() if route.options.backend is BackendProtocol.HTTPS
            }
            self._checks.answers.count(sites, await to_its_end(read), monotonic(), sampled=tls)
            self._counted_at = monotonic()

    def _refused(self) -> dict[str, Fault]:
        return {
            name: faults.CUSTOM_REFUSED(site=name, reason=reason)
            for name, reason in self._loader.refused.items()
            if isinstance(name, str)
        }

    def _own_faults(self) -> Iterator[Fault]:
        for own, reason in self._loader.refused.items():
            if isinstance(own, OwnCertificate):
                yield faults.OWN_REFUSED(file=own.file, reason=reason)
        yield from (faults.OWN_ALONE(file=own.file) for own in self._loader.certificates if own.lacks_issuer)

    def _report_sites(self, plan: SitePlan, of_names: Mapping[str, Fault], others: Sequence[Fault]) -> None:
        """Report the faults of host names and of backends, and each route's first."""
        checked, codes = self._checks.results, {}
        of_routes = {name: faults.NOT_PICKED(site=name) for name in sorted(plan.unpicked)}
        of_routes |= {name: fault for name, fault in sorted(checked.items()) if fault}
        self._site.engine.faults.set(COMPONENT, *others, *of_routes.values(), *of_names.values())
        for name, route in plan.sites.items():
            found = (*map(of_names.get, host_names({name: route})), of_routes.get(name))
            if fault := next(filter(None, found), None):
                codes[name] = fault.kind.code
            elif name not in plan.probes:
                codes[name] = (
                    fault_kinds.SERVICE_DEAD if route.target in plan.ports else faults.NO_PORT
                ).code
            elif name in checked:
                codes[name] = ""
        self._write_report(codes)

    def _write_report(self, codes: dict[str, str]) -> None:
        host, answers = self._site.config.host, self._checks.answers
        expiries = {name: int(valid.last.timestamp()) for name, valid in self._certificates.items() if valid}
        report = ProxyReport(
            host=host,
            certificates=expiries,
            faults=codes,
            failing=answers.failing,
            error_percents=answers.percents,
        )
        self.report.set(host, report)

    def _report(self, **problems: str) -> None:
        self._problems |= problems
        self._site.engine.faults.set_component(COMPONENT, filter(None, self._problems.values()))


def _is_fine(certificate: Validity | None) -> bool:
    return certificate is not None and not certificate.is_overdue(datetime.now(UTC))


def _certificate_fault(
    name: str, certificate: Validity | None, reason: str | None, own: Sequence[OwnCertificate]
) -> Fault:
    if certificate is None and reason is None:
        return faults.ORDERING(site=name)
    state = (
        "has no certificate" if certificate is None else f"is valid only until {certificate.last:%F %R} UTC"
    )
    if file := next((each.file for each in own if each.covers(name)), None):
        return faults.OWN_EXPIRES(site=name, state=state, file=file)
    kind = faults.RATE_LIMITED if caddy.RATE_LIMITED in (reason or "") else faults.ORDER_FAILED
    reason = caddy.without_challenge(reason or "it is not renewed")
    return kind(site=name, state=state, reason=caddy.printable(reason))
