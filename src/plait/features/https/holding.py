"""The hold that containers have on their sites until they are removed, and the end of a site after that.

Each host reports its containers' sites among its needs (`intent/label_objects.py`), also of stopped ones.

Rule 1: a container holds a route if it asks for its name, and means its service or is of one of its
workloads. A copy in another network is neither. A confined host could claim any workload, so only its
services count.
Rule 2: a route keeps the options of the containers that hold it. It keeps all while none of these has
started, because a path below it would be public meanwhile.
Rule 3: a route without containers stays while a move takes its service to another host or renames it, and
while a path inherits its restrictions.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from plait.features.https import nesting
from plait.features.https.model import MAX_WORKLOADS, RESTRICTED, HttpRoute, deployed_at
from plait.features.https.records import ROUTE
from plait.intent import Intent, NotFound
from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_change, plan_deletion
from plait.intent.errors import IntentError
from plait.intent.label_objects import Census, read_census
from plait.model.checks import Invalid
from plait.model.compose.applications import Application
from plait.model.engines.label_needs import services_named
from plait.model.services import Service
from plait.store import keys
from plait.store.reads import read_item, readable


async def settle(intent: Intent, host: str) -> bool:
    """Remove all that only removed containers held in a project; return whether a route has ended.

    A manager does that for a confined `host`. Raises Stale, StoreError.
    """
    with suppress(Invalid):  # `plait status` reports a record that can't be read.
        if not (host and await read_item(intent.store, keys.confined(host))):
            return await _Settling(intent).run()
    return False


async def refuse_early_path(intent: Intent, name: str) -> None:
    """Raise IntentError for a new path whose restricted site has containers, but has not been served yet."""
    by_name = {route.name: route for route in await intent.http_routes.list()}
    if name in by_name or not await intent.http_routes.is_upgraded():
        return
    missing = set[str]()
    for enclosing in nesting.enclosing_names(name):
        if enclosing not in by_name:
            missing.add(enclosing)
        elif by_name[enclosing].options.names_clients:
            break
    for report in (await read_census(intent.store)).reports if missing else ():
        for need in report.needs:
            if need.project == intent.project and need.use in missing and need.digest.startswith(RESTRICTED):
                raise IntentError(
                    f"path {name!r} waits for the restrictions of {need.use}, which is not served yet",
                    f"start its container on {report.host}, or give the path its own plait.http.allow",
                )


def holders(route: HttpRoute, census: Census, services: Collection[Service]) -> Iterator[tuple[str, str]]:
    """Yield the entry for `workloads`, and the digest of the options, of the containers of rule 1.

    Those of confined hosts come last, so that they displace no others.
    """
    for report in sorted(census.reports, key=lambda report: report.host in census.confined):
        for need in (*report.needs, *report.leaving):
            if (need.project, need.use) == (route.project, route.name):
                workload = deployed_at(need.workload, report.host)
                is_successor = route.is_of(workload) and report.host not in census.confined
                if is_successor or route.service in services_named([need], services):
                    yield workload, need.digest


def awaits_move(route: HttpRoute, application: Application) -> bool:
    """Whether the last move has noted the site for a service that has left its hosts, or for a new one."""
    hosts = {workload.rpartition("@")[2] for workload in route.workloads}
    return any(
        hosts.isdisjoint(service.hosts)
        if route.is_of(deployed_at(application.workload(service.name), None))
        else service.hosts
        for service in application.services
        if service.grant and route.name in service.grant.sites
    )


class _Settling:
    """One pass over a project's routes. It reads everything again after a conflict."""

    def __init__(self, intent: Intent) -> None:
        self._intent = intent

    async def run(self) -> bool:
        await self._read()
        names = sorted(self._routes, reverse=True)  # A path ends before the site that encloses it.
        for name in names:
            if await carry_out(self._intent.store, partial(self._plan, name), f"host name {name!r}") is None:
                self._routes.pop(name, None)
        return not self._routes.keys() >= set(names)

    async def _read(self) -> None:
        store, project = self._intent.store, self._intent.project
        stored = (await store.snapshot(ROUTE.prefix)).items
        self._routes = {
            route.name: route for route in readable(HttpRoute, stored) if route.project == project
        }
        self._revisions = {key: item.revision for key, item in stored.items()}
        if any(route.held for route in self._routes.values()):
            self._services = await self._intent.services.list()
            self._census = await read_census(store)

    async def _plan(self, name: str, failed: Failed) -> Plan[HttpRoute | None]:
        if failed:
            await self._read()
        route = self._routes.get(name)
        if route is None or not route.held or route.project in self._census.unreported:
            return Plan(route)
        if (after := await self._settled(route)) == route:
            return Plan(route)
        revision, unchanged = self._revisions[ROUTE.key(route.id)], self._census.unchanged
        plan = (
            plan_deletion(route, revision, unchanged)
            if after is None
            else plan_change(route, after, revision, unchanged)
        )
        return Plan(after, plan.compares, plan.writes)

    async def _settled(self, route: HttpRoute) -> HttpRoute | None:
        holding = list(holders(route, self._census, self._services))
        digests = {digest for _, digest in holding} | {options.digest for options in route.running_options}
        held = tuple(options for options in route.held if options.digest in digests)
        if holding:
            workloads = [*dict.fromkeys(workload for workload, _ in holding)][:MAX_WORKLOADS]
            return replace(route, held=held or route.held, workloads=tuple(sorted(workloads)))
        if route.containers:
            return replace(route, held=held or route.held)
        if await self._is_moving(route):
            return route
        if not route.is_declared:
            return replace(route, held=(), workloads=())
        is_inherited = any(
            nesting.inherits_from(path, self._routes) is route for path in self._routes.values()
        )
        return replace(route, workloads=()) if is_inherited else None

    async def _is_moving(self, route: HttpRoute) -> bool:
        for name in sorted({workload.partition("/")[0] for workload in route.workloads if "/" in workload}):
            with suppress(NotFound):
                if awaits_move(route, await self._intent.applications.get(name)):
                    return True
        return False
