"""The HTTP routes of a project.

Rule 1: a host name is claimed in the commit that creates its route, so only one project can have it.
All paths of a host name belong to one project, because they share cookies.
Rule 2: labels never change a route's service, and nothing else changes a route while containers declare it.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from plait.features.https.model import ABILITY, OPTIONS_ABILITY, PLAIN, HttpRoute, RouteOptions, port_of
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
from plait.intent.lookup import listing, names
from plait.intent.lookup.known_hosts import refuse_older_agents
from plait.intent.lookup.uses import uses_of
from plait.intent.objects import NamedObjects, given
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision
from plait.store.reads import read_item

MAX_ROUTES = 64
"""The routes of one service, which are deleted in one commit with it."""


class HttpRoutes(NamedObjects[HttpRoute]):
    """The HTTP routes of one project. A route is given by its id, or by any spelling of its host name."""

    kind = HttpRoute

    async def find(self, ref: str) -> tuple[HttpRoute, Revision]:
        """Return a route and its record's revision. Raises NotFound, Invalid."""
        if "." not in ref:
            return await super().find(ref)
        found = await self._owner(name := route_name(ref))  # It may be longer than other objects' names.
        if found is None or (found[0].project, found[0].name) != (self.project, name):
            raise names.not_found(HttpRoute, self.project, name)
        return found

    async def list(self) -> list[HttpRoute]:
        """Return all of the project, by name."""
        return await listing.things(self.store, HttpRoute, ROUTE.prefix, self.project)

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

    async def withdraw(self, container: str, kept: Collection[str]) -> None:
        """Remove a container (its port's id) from its routes, except those to the services `kept`."""

        async def make(failed: Failed) -> Plan[bool]:
            for use in (await uses_of(self.store, container)).found:
                if isinstance(use.thing, HttpRoute) and use.thing.service not in kept:
                    return Plan(True, [KeyAt(use.key, use.revision)], use.release())
            return Plan(False)

        while await carry_out(self.store, make, f"routes of port {container}"):
            pass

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
        await refuse_older_agents(self.store, ABILITY, "keep HTTP routes", project=self.project)

        def with_options(route: HttpRoute) -> HttpRoute:
            return (
                replace(route, own_options=options)
                if container is None
                else route.with_label(container, options)
            )

        async def make(failed: Failed) -> Plan[HttpRoute]:
            target, at = await self._resolve(Service, service)
            number, conditions = port_of(target, port), list[Compare]()
            if container is not None:
                own, revision = await self._resolve(Port, container)
                conditions.append(KeyAt(keys.port(own.network, own.id), revision))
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
                conditions += await self._check_names(route := with_options(route))
                return plan_creation(route, *conditions, *await self._capacity(target, at))
            route, revision = found
            is_of_labels = container is not None and route.is_declared
            is_same = route.service == target.id and (is_of_labels or port_of(target, route.port) == number)
            if not is_same or route.name != name or (container is None and not route.is_declared):
                raise await self._taken(name, route)
            if container is None:
                after = replace(route, port=port, is_declared=False, other_ports=())
            else:
                after = route.with_containers(
                    route.asked_ports | {container: number if is_of_labels else route.port}
                )
            conditions += await self._check_names(after := with_options(after))
            return plan_change(route, after, revision, *conditions)

        return await carry_out(self.store, make, f"host name {name!r}")

    async def _check_names(self, route: HttpRoute) -> Sequence[Compare]:
        """Return compares that hold while no other route conflicts with it. Raises Taken, IntentError."""
        if route.name != route.host or route.asked_options:
            await refuse_older_agents(
                self.store, OPTIONS_ABILITY, "serve paths and options of sites", project=self.project
            )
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
        return Taken(
            f"host name {route.name!r} is routed to {port}service {service.name!r} already",
            "remove the containers whose labels declare it first"
            if route.containers
            else f"change that by 'plait http set {route.name}', or delete it",
        )

    async def _capacity(self, service: Service, revision: Revision) -> Sequence[Compare]:
        """Return compares that hold while a service exists, and can take one more route. Raises Full."""
        uses = await uses_of(self.store, service.id)
        if len(uses.by(HttpRoute)) >= MAX_ROUTES:
            raise Full(
                f"service {service.name!r} has {MAX_ROUTES} host names, which is the limit",
                "use a second service",
            )
        return KeyAt(keys.service(service.id), revision), uses.unchanged


def _refuse_declared(route: HttpRoute) -> None:
    if route.containers:
        raise InUse(
            f"the labels of {counted(len(route.containers), 'container')} declare host name {route.name!r}",
            f"remove these first, which 'plait http show {route.name}' lists",
        )
