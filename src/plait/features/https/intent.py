"""The HTTP routes of a project.

Rule 1: a host name is claimed in the commit that creates its route, so only one project can have it.
All paths of a host name belong to one project, because they share cookies.
Rule 2: labels change a route's service only while none of its containers runs, and only for their successor.
Nothing else changes a route while containers declare it.
Rule 3: routes get `held` and `is_nested` only once all hosts follow these fields.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from plait.features.https import nesting
from plait.features.https.model import (
    PLAIN,
    HttpRoute,
    RouteOptions,
    deployed_at,
    port_of,
)
from plait.features.https.records import ROUTE, hostname_claim
from plait.features.https.syntax import route_name
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    plan_change,
    plan_creation,
    plan_deletion,
)
from plait.intent.errors import Full, InUse, Stale, Taken, counted
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import older_agents
from plait.intent.lookup.uses import uses_of
from plait.intent.objects import NamedObjects, given
from plait.model.cluster.reachability import not_lost
from plait.model.codec import decode
from plait.model.compose.applications import project_option
from plait.model.entities import Port
from plait.model.services import Service
from plait.store import keys, screened
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision, Store
from plait.store.reads import read_item, read_objects

MAX_ROUTES = 64
"""The routes of one service, which are deleted in one commit with it."""


async def lost_hosts(store: Store, hosts: Iterable[str]) -> set[str]:
    """Return those of some hosts that serve nothing."""
    living = not_lost(await screened.live_hosts(store))
    held = (await store.snapshot(keys.HELD)).items  # Such a host serves, but does not report.
    return {host for host in hosts if host not in living and keys.held(host) not in held}


def release_command(route: HttpRoute) -> str:
    return f"plait http release {route.name}{project_option(route.project)}"


class HttpRoutes(NamedObjects[HttpRoute]):
    """The HTTP routes of one project. A route is given by its id, or by any spelling of its host name."""

    kind = HttpRoute
    _prefix = ROUTE.prefix

    async def find(self, ref: str) -> tuple[HttpRoute, Revision]:
        """Return a route and its record's revision. Raises NotFound, Invalid."""
        if "." not in ref:
            return await super().find(ref)
        found = await self._owner(name := route_name(ref))  # It may be longer than other objects' names.
        if found is None or (found[0].project, found[0].name) != (self.project, name):
            raise names.not_found(HttpRoute, self.project, name)
        return found

    async def is_upgraded(self) -> bool:
        """Whether rule 3 is met."""
        return not await older_agents(self.store, project=self.project)

    async def as_served(self, routes: Sequence[HttpRoute]) -> Sequence[HttpRoute]:
        """Return routes with the restrictions that they inherit."""
        if all(route.name == route.host for route in routes):
            return routes
        by_name = {route.name: route for route in await self.list()}
        return [nesting.as_served(route, by_name) for route in routes]

    async def create(self, name: str, *, service: str, port: int | None = None, **options: Any) -> HttpRoute:
        """Create a route with the fields of `RouteOptions`, or take over the same one from labels.

        Raises NotFound, Taken, Full, Invalid.
        """
        return await self._claim(route_name(name), service, port, RouteOptions(**options), container=None)

    async def declare(
        self, name: str, *, service: str, port: int, container: str, options: RouteOptions = PLAIN
    ) -> HttpRoute:
        """Note that the labels of a container (its port's id) ask for a route. Raises as `create`."""
        return await self._claim(route_name(name), service, port, options, container=container)

    async def move(self, route: HttpRoute, *, service: str, ports: Mapping[str, str]) -> None:
        """Give a route of labels another service. `ports` maps its containers' ids. Raises Stale, Full."""

        async def make(failed: Failed) -> Plan[HttpRoute]:
            before, revision = await self.find(route.id)
            if before != route:
                raise Stale(f"the containers of {route.name} have changed meanwhile", "the agent tries again")
            conditions = list(await self._capacity(*await self._resolve(Service, service)))
            for id in ports.values():
                port, at = await self._resolve(Port, id)
                conditions.append(KeyAt(keys.port(port.network, id), at))
            labelled = tuple((ports[id], options) for id, options in route.labelled)
            asked = {ports[id]: number for id, number in route.asked_ports.items()}
            after = replace(route, service=service, labelled=labelled).with_containers(asked)
            return plan_change(route, after, revision, *conditions)

        await carry_out(self.store, make, f"host name {route.name!r}")

    async def withdraw(self, container: str, kept: Collection[str]) -> bool:
        """Remove a container (its port's id) from its routes, except those to the services `kept`.

        Return whether it had any.
        """

        async def make(failed: Failed) -> Plan[bool]:
            for use in (await uses_of(self.store, container)).found:
                if isinstance(use.thing, HttpRoute) and use.thing.service not in kept:
                    return Plan(True, [KeyAt(use.key, use.revision)], use.release())
            return Plan(False)

        had_routes = False
        while await carry_out(self.store, make, f"routes of port {container}"):
            had_routes = True
        return had_routes

    async def release(self, ref: str) -> HttpRoute:
        """Take a route from the containers that are stopped, or on lost hosts. Raises NotFound, InUse.

        A route of labels ends unless it has other containers.
        """

        async def make(failed: Failed) -> Plan[HttpRoute]:
            route, revision = await self.find(ref)
            port_keys = (keys.port(names.network_of_port(id) or "", id) for id in route.containers)
            ports = await read_objects(self.store, Port, port_keys)
            lost = await lost_hosts(self.store, {port.host or "" for port in ports})
            running = {port.id: port for port in ports if port.host not in lost}
            after = route.with_containers({id: route.asked_ports[id] for id in running})
            if after.is_stopped:
                return plan_deletion(route, revision)
            after, labelled = replace(after, held=(), workloads=()), dict(after.labelled)
            for id, port in running.items() if route.held else ():
                after = after.held_by(deployed_at(port.workload, port.host), labelled.get(id, PLAIN))
            if running and len(running) == len(ports) and {*after.held} >= {*route.held}:
                _refuse_declared(route)
            return plan_change(route, after, revision)

        return await carry_out(self.store, make, f"host name {ref!r}")

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        service: str | UnsetType = UNSET,
        port: int | UnsetType | None = UNSET,
        **options: Any,
    ) -> HttpRoute:
        """Change the given fields. Raises NotFound, Taken, InUse, Full, Invalid."""
        fields = given({"name": name if name is UNSET else route_name(name), "port": port})

        async def make(failed: Failed) -> Plan[HttpRoute]:
            before, revision = await self.find(ref)
            target, at = await self._resolve(Service, before.service if service is UNSET else service)
            own_options = RouteOptions(**asdict(before.own_options) | given(options))
            after = replace(before, service=target.id, own_options=own_options, **fields)
            port_of(target, after.port)
            if after != before:
                _refuse_declared(before)
                _refuse_stopped(before)
                after = after.nested_since(before) if await self.is_upgraded() else after
            conditions = () if after.service == before.service else await self._capacity(target, at)
            return plan_change(before, after, revision, *conditions, *await self._check_names(after))

        return await carry_out(self.store, make, f"host name {ref!r}")

    async def delete(self, ref: str) -> HttpRoute:
        """Remove a route, and free its host name. Raises NotFound, InUse."""

        async def make(failed: Failed) -> Plan[HttpRoute]:
            route, revision = await self.find(ref)
            _refuse_declared(route)
            return plan_deletion(route, revision)

        return await carry_out(self.store, make, f"host name {ref!r}")

    async def _claim(
        self, name: str, service: str, port: int | None, options: RouteOptions, *, container: str | None
    ) -> HttpRoute:

        is_upgraded = await self.is_upgraded()

        def with_options(route: HttpRoute, before: HttpRoute | None, workload: str) -> HttpRoute:
            if container is None:
                route = replace(route, own_options=options)
            else:
                route = route.with_label(container, options)
                route = route.held_by(workload, options) if is_upgraded else route
            return route.nested_since(before) if is_upgraded else route

        async def make(failed: Failed) -> Plan[HttpRoute]:
            target, at = await self._resolve(Service, service)
            number, conditions, workload = port_of(target, port), list[Compare](), ""
            if container is not None:
                own, revision = await self._resolve(Port, container)
                conditions.append(KeyAt(keys.port(own.network, own.id), revision))
                workload = deployed_at(own.workload, own.host)
            if (found := await self._owner(name)) is None:
                route = HttpRoute(
                    id=names.new_id(),
                    name=name,
                    project=self.project,
                    service=target.id,
                    port=port,
                    containers=() if container is None else (container,),
                    is_declared=container is not None,
                )
                conditions += await self._check_names(route := with_options(route, None, workload))
                return plan_creation(route, *conditions, *await self._capacity(target, at))
            before, revision = found
            route, is_of_labels = before, container is not None and before.is_declared
            is_other_service = route.project == self.project and route.service != target.id
            if is_of_labels and is_other_service and await self._may_succeed(route, workload, options):
                route = replace(route, service=target.id)
                conditions += await self._capacity(target, at)
            is_same = route.service == target.id and (is_of_labels or port_of(target, route.port) == number)
            if not is_same or route.name != name or (container is None and not route.is_declared):
                raise await self._taken(name, route)
            if container is None:
                after = replace(route, port=port, is_declared=False, other_ports=())
            else:
                after = route.with_containers(
                    route.asked_ports | {container: number if is_of_labels else route.port}
                )
            conditions += await self._check_names(after := with_options(after, before, workload))
            return plan_change(before, after, revision, *conditions)

        return await carry_out(self.store, make, f"host name {name!r}")

    async def _may_succeed(self, route: HttpRoute, workload: str, options: RouteOptions) -> bool:
        """Whether a container of another service gets a route. One on a confined host waits for its end."""
        only_restricts_paths = not route.workloads
        if not route.is_stopped or not (
            options.is_restricted if only_restricts_paths else route.is_of(workload)
        ):
            return False
        return await read_item(self.store, keys.confined(workload.rpartition("@")[2])) is None

    async def _check_names(self, route: HttpRoute) -> Sequence[Compare]:
        """Return compares that hold while no other route conflicts with it. Raises Taken, IntentError."""
        compares: list[Compare] = []
        for host in (route.host, *route.claimed_redirects):
            claims = await self.store.snapshot(hostname_claim(host))
            compares.append(PrefixUnchanged(hostname_claim(host), claims.revision))
            for name in (key.removeprefix(hostname_claim("")) for key in claims.items):
                found = await self._owner(name) if name.partition("/")[0] == host else None
                if found is None or (other := found[0]).id == route.id:
                    continue
                is_other_path = other.host == route.host == host and name != route.name
                if other.project != self.project or not is_other_path:
                    raise await self._taken(host, other)
        return compares

    async def _owner(self, name: str) -> tuple[HttpRoute, Revision] | None:
        """Return the route that has a host name, in any project."""
        claim = await read_item(self.store, hostname_claim(name))
        item = None if claim is None else await read_item(self.store, ROUTE.key(claim.value.decode()))
        return None if item is None else (decode(HttpRoute, item.value), item.revision)

    async def _taken(self, name: str, route: HttpRoute) -> Taken:
        if route.project != self.project:
            return Taken(f"host name {name!r} belongs to another project", "choose another name")
        if name in route.claimed_redirects:
            return Taken(
                f"host name {name!r} redirects to {route.host} already", "remove that redirect first"
            )
        service = (await self._resolve(Service, route.service))[0]
        port = "" if route.port is None else f"port {route.port} of "
        remedy = f"change that by 'plait http set {route.name}', or delete it"
        if route.containers or route.is_declared:
            remedy = (
                "remove the containers whose labels declare it first; if they are stopped or their host is "
                f"dead, run '{release_command(route)}'"
            )
        return Taken(f"host name {route.name!r} is routed to {port}service {service.name!r} already", remedy)

    async def _capacity(self, service: Service, revision: Revision) -> Sequence[Compare]:
        """Return compares that hold while a service exists, and can take one more route. Raises Full."""
        uses = await uses_of(self.store, service.id)
        if len(uses.by(HttpRoute)) >= MAX_ROUTES:
            raise Full(
                f"service {service.name!r} has {MAX_ROUTES} host names, which is the limit",
                "use a second service",
            )
        return KeyAt(keys.service(service.id), revision), uses.unchanged


def _refuse_stopped(route: HttpRoute) -> None:
    if route.is_stopped:
        raise InUse(
            f"the labels of stopped containers declare host name {route.name!r}",
            f"change these labels, or run '{release_command(route)}'",
        )


def _refuse_declared(route: HttpRoute) -> None:
    if route.containers:
        raise InUse(
            f"the labels of {counted(len(route.containers), 'container')} declare host name {route.name!r}",
            f"remove these first, which 'plait http show {route.name}' lists",
        )
