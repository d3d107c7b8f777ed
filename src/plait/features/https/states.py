"""The problems of HTTP routes that the store shows. Each proxy's agent reports Caddy and its certificates."""

import asyncio
import shlex
from collections.abc import Iterator, Mapping, Sequence

from plait.diagnose.extension import ObjectOverview
from plait.features.https import faults, nesting
from plait.features.https.intent import lost_hosts, release_command
from plait.features.https.model import (
    GROUP,
    PROXY_NETWORK,
    PROXY_PROJECT,
    HttpRoute,
    ProxyReport,
    deployed_at,
    port_of,
)
from plait.features.https.records import REPORT, ROUTE
from plait.features.https.syntax import DEVICES
from plait.intent.cluster.containers import Containers, read_containers
from plait.intent.errors import IntentError
from plait.intent.label_objects import reports_among
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import older_agents
from plait.model.checks import Invalid
from plait.model.compose.applications import project_option
from plait.model.compose.compose_projects import runs
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import Network, Port
from plait.model.health.causes import at_port, on_hosts
from plait.model.health.faults import Fault
from plait.model.security.policy import Group, Protocol
from plait.model.services import Backend, Service
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import portions, read_all, read_item, readable
from plait.store.relations import ports_of_backends


async def proxies(store: Store) -> list[Port]:
    """Return the public ports of all proxies, by host."""
    claim = await read_item(store, names.name_key(Network, PROXY_PROJECT, PROXY_NETWORK))
    found = {} if claim is None else (await store.snapshot(keys.port.prefix(claim.value.decode()))).items
    return sorted(readable(Port, found), key=lambda each: each.host or "")


async def read_reports(store: Store) -> list[ProxyReport]:
    """Return a report for each proxy. It is empty unless the agent runs, and is new enough to write one."""
    hosts = [port.host or "" for port in await proxies(store)]
    running = await read_all(store, map(keys.health, hosts))
    records = await screened.read(store, (REPORT.key(host) for host in hosts if keys.health(host) in running))
    reports = {report.host: report for report in readable(ProxyReport, records)}
    return [reports.get(host, ProxyReport(host=host)) for host in hosts]


def state_of(route: HttpRoute, reports: Sequence[ProxyReport]) -> str:
    """Return the code of a route's first fault; else "ok", or "unknown" while a proxy has not checked it."""
    if route.is_stopped:
        return faults.STOPPED.code
    codes = [report.faults.get(route.name) for report in reports] or [faults.NO_PROXY.code]
    codes += [faults.FAILING.code for report in reports if route.name in report.failing]
    return next(filter(None, codes), "unknown" if None in codes else "ok")


async def overviews(store: Store) -> tuple[ObjectOverview, ...]:
    """Return all routes, by project and name, and the proxies whose host is lost."""
    routes = list(readable(HttpRoute, (await store.snapshot(ROUTE.prefix)).items))
    if not routes:
        return ()
    reports = await read_reports(store)
    hosts = [report.host for report in reports]
    records = await read_all(store, {keys.service(each.service) for each in routes})
    services = {each.id: each for each in readable(Service, records)}
    filtered = await _filtered(store, list(services))
    by_name = {route.name: route for route in routes}
    failing = {route.name for route in routes if _only_answers_fail(route, reports)}
    if failing and await older_agents(store):
        failing = set()
    is_any_broken = failing or any(route.is_stopped for route in routes)
    containers = await read_containers(store) if is_any_broken else Containers([], {})

    async def fault_of(route: HttpRoute, service: Service) -> Fault | None:
        if not hosts:
            return faults.NO_PROXY()
        try:
            number = port_of(service, route.port)
        except Invalid as error:
            return faults.NO_PORT.quoting(error)
        if service.id in filtered and (denial := await _denial(store, service, number)):
            return denial
        return await _failing(store, service, containers) if route.name in failing else None

    async def overview(route: HttpRoute) -> ObjectOverview:
        if route.is_stopped:
            notice = _stopped(route, containers)
            return ObjectOverview(HttpRoute.kind, route.name, route.project, "stopped", (notice,))
        problem = await fault_of(route, services[route.service])
        problems = (*([problem] if problem else ()), *_option_faults(route, by_name))
        condition = "ok" if all(fault.kind.is_notice for fault in problems) else "failing"
        return ObjectOverview(HttpRoute.kind, route.name, route.project, condition, problems)

    # A service may have been deleted with its route after that was read.
    served = sorted(
        (one for one in routes if one.service in services), key=lambda one: (one.project, one.name)
    )
    found = [one for portion in portions(served) for one in await asyncio.gather(*map(overview, portion))]
    return (*found, *await _closed(store, routes), *await _lost(store, hosts))


def _stopped(route: HttpRoute, containers: Containers) -> Fault:
    """A release would be harmful after a crash, because the container still needs the name."""
    fault = faults.STOPPED(command=release_command(route))
    crashed = (one for one in containers.records if one.is_failing or (one.restarts and runs(one)))
    for record in filter(containers.is_current, crashed):
        if record.project == route.project and route.is_of(deployed_at(record.workload, record.host)):
            logs = f"plait logs {shlex.quote(record.name)}@{record.host}{project_option(route.project)}"
            return fault.with_remedy(f"its container {record.name!r} has crashed, see '{logs}'")
    return fault


def _only_answers_fail(route: HttpRoute, reports: Sequence[ProxyReport]) -> bool:
    """Whether a proxy counts errors, and has found no fault of the backends that is a problem already."""
    return any(
        route.name in report.failing and report.faults.get(route.name) not in faults.WITHOUT_BACKEND
        for report in reports
    )


async def _failing(store: Store, service: Service, known: Containers) -> Fault:
    backends = readable(Backend, (await store.snapshot(keys.backend.prefix(service.id))).items)
    ports = list(readable(Port, await read_all(store, set(ports_of_backends(backends)))))
    records = [record for record in known.records if record.project == service.project]
    containers = sorted({_logs_around(port.workload, records) for port in ports if port.workload})
    fault = faults.FAILING(containers=" ".join(containers[:3]), options=project_option(service.project))
    if not containers:
        fault = fault.with_remedy(f"see the logs of the backends of service {service.name!r}")
    return fault.caused_by(*sorted(set(map(at_port, ports))))


def _logs_around(workload: str, records: Sequence[ContainerRecord]) -> str:
    """Return a backend's whole application for `plait logs`, because nginx only passes on an API's errors."""
    application = workload.partition("/")[0]
    if not any(application in (record.name, record.service) for record in records):
        return application
    # `plait logs` would read that name as a container's or a service's.
    services = (one.workload for one in records if one.application == application and not one.is_one_off)
    return " ".join(sorted({workload, *services}))


async def _closed(store: Store, routes: Sequence[HttpRoute]) -> list[ObjectOverview]:
    reported, confined = await store.snapshots([keys.HOST_REPORTS, keys.CONFINED])
    paths = nesting.closed_paths(
        routes, reports_among(reported.items), screened.confinements_in(confined.items)
    )
    return [
        ObjectOverview(
            HttpRoute.kind, path, above.project, "stopped", (faults.PATH_CLOSED(enclosing=above.name),)
        )
        for path, above in sorted(paths.items())
    ]


def _option_faults(route: HttpRoute, by_name: Mapping[str, HttpRoute]) -> Iterator[Fault]:
    if len(route.asked_options) > 1:
        yield faults.OPTIONS_DIFFER(site=route.name, options=project_option(route.project))
    if route.options.is_restricted and route.options not in route.asked_options:
        yield faults.RESTRICTION_KEPT(command=release_command(route))
    above = nesting.restricted_above(route, by_name)
    if above is not None and nesting.inherits_from(route, by_name) is None:
        yield faults.PATH_OPEN(enclosing=above.name)
    whole = by_name.get(route.host)
    if DEVICES in route.options.allow and (whole is None or DEVICES not in whole.options.allow):
        yield faults.PATH_FOR_DEVICES(host=route.host)


async def _lost(store: Store, hosts: Sequence[str]) -> list[ObjectOverview]:
    """Return the proxies on lost hosts. Only the operator can change the DNS records that name them.

    A CA tries just the first address of each IP version, so other records don't save a challenge. Source:
    boulder, va/http.go, newHTTPValidationTarget; pebble, va/va.go, fetchHTTP.
    """
    lost = sorted(await lost_hosts(store, hosts))
    by_host = {host: faults.PROXY_LOST().caused_by(on_hosts(host)) for host in lost}
    return [ObjectOverview("proxy", host, PROXY_PROJECT, "failing", (by_host[host],)) for host in by_host]


async def _filtered(store: Store, services: Sequence[str]) -> set[str]:
    """Return those of some services (ids) that have a backend in a security group, or one by address."""
    snapshots = await store.snapshots([keys.backend.prefix(id) for id in services])
    backends = [each for found in snapshots for each in readable(Backend, found.items)]
    ports = readable(Port, await read_all(store, set(ports_of_backends(backends))))
    in_groups = {each.id for each in ports if each.groups}
    return {each.service for each in backends if each.port is None or each.port in in_groups}


async def _denial(store: Store, service: Service, number: int) -> Fault | None:
    """Return why a proxy's requests don't reach a backend that is up; None if they do."""
    from plait.diagnose.why import Question, why_of_service  # It is large, and few calls need it.

    claim = await read_item(store, names.name_key(Group, service.project, GROUP))
    members = {} if claim is None else (await store.snapshot(keys.member.prefix(claim.value.decode()))).items
    ids = (key.rpartition("/")[2] for key in members)
    own = [keys.port(service.network, id) for id in ids if id.startswith(service.network)]
    for port in readable(Port, await read_all(store, own)):
        try:
            verdict = await why_of_service(
                store, port, service, Question(protocol=Protocol.TCP, number=number)
            )
        except IntentError:
            continue  # An end was deleted meanwhile.
        for choice in verdict.served.choices if verdict.served and not verdict.down else ():
            if choice.reason:
                project = project_option(service.project)
                arguments = f"{port.name} {service.name} --port {number}{project}"
                return faults.DENIED(backend=choice.state.name, reason=choice.reason, question=arguments)
    return None
