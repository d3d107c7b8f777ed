"""The applications of a project. Each change is a function of the stored record, so hosts can deploy at once.

A host need not exist: an export applies before its hosts do, and a service stays with a deleted host, which
has its data. Commands, the API and manifests get the doubts about a placement from `review`.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from plait.intent.cluster.containers import read_containers
from plait.intent.cluster.deployed import is_stored, read_deployed
from plait.intent.cluster.host_states import host_states
from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    plan_change,
    plan_creation,
    plan_deletion,
)
from plait.intent.errors import InUse, NotFound
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import known_hosts
from plait.intent.objects import NamedObjects
from plait.model.cluster.membership import Admission, Recovery
from plait.model.compose.applications import (
    Application,
    ApplicationService,
    DataMount,
    Machine,
    Mode,
    by_application,
    hosts_of,
    running_ports,
)
from plait.model.compose.compose_projects import ProjectName, compose_projects, is_ending_on
from plait.model.compose.service_data import GUIDE, ServiceData
from plait.model.compose.volumes import taken_over, with_holders, without_service
from plait.model.engines.container_records import ContainerRecord
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Network, Port
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_below, read_object, readable


async def container_ports(store: Reader, project: str) -> list[Port]:
    """Return the ports in those networks of a project that a host's Docker has."""
    return (await container_ports_by_project(store, [project]))[project]


async def container_ports_by_project(store: Reader, projects: Iterable[str]) -> dict[str, list[Port]]:
    """As `container_ports`, for several projects."""
    ports: dict[str, list[Port]] = {project: [] for project in projects}
    if not ports:
        return ports
    *claims, docked = await store.snapshots(
        [*(names.name_key(Network, one, "") for one in ports), keys.DOCKED]
    )
    owners = {
        claim.value.decode(): project
        for project, own in zip(ports, claims, strict=True)
        for claim in own.items.values()
    }
    networks = sorted(
        owners.keys() & {key.removeprefix(keys.DOCKED).partition("/")[0] for key in docked.items}
    )
    snapshots = await store.snapshots([keys.port.prefix(id) for id in networks]) if networks else []
    for network, snapshot in zip(networks, snapshots, strict=True):
        ports[owners[network]] += readable(Port, snapshot.items)
    return ports


async def down_hosts(store: Reader, *, also: Iterable[str] = ()) -> set[str]:
    """Return the hosts whose containers don't run, though the store still has their ports.

    `also`: hosts that count as down if they were deleted.
    """
    states = await host_states(store)
    down = {*also} - {state.host.name for state in states}
    down.update(state.host.name for state in states if state.is_down)
    return down - {key.removeprefix(keys.HELD) for key in (await store.snapshot(keys.HELD)).items}


async def running_hosts(store: Reader, data: ServiceData) -> list[str]:
    """Return the hosts that have ports of a service, alive or not."""
    ports = await container_ports(store, data.application.project)
    return hosts_of(running_ports(data.application, ports).get(data.name, ()))


async def hosts_with_parts(
    store: Reader, applications: Sequence[Application], records: Iterable[ContainerRecord]
) -> list[list[str]]:
    """Return for each the hosts with its containers, or with an adopted network that only it uses."""
    if not applications:
        return []
    hosts = defaultdict[ProjectName, set[str]](set)
    used: set[tuple[str | None, str]] = set()
    ports_of: dict[str, dict[str, list[Port]]] = {}
    projects = sorted({one.project for one in applications})
    for project, ports in (await container_ports_by_project(store, projects)).items():
        ports = [port for port in ports if not port.is_auxiliary]
        used.update((port.host, port.network) for port in ports)
        ports_of[project] = by_application(ports)
    for docker in await read_below(store, DockerNetwork, keys.DOCKER):
        if docker.bridge and (docker.host, docker.network) not in used:
            hosts[ProjectName(docker.project, docker.bridge.compose_project)].add(docker.host)
    for key, services in compose_projects(records, ()).items():
        hosts[key].update(record.host for of_service in services.values() for record in of_service)
    for one in applications:
        for own in running_ports(one, ports_of[one.project].get(one.name, ())).values():
            hosts[ProjectName(one.project, one.name)].update(hosts_of(own))
    return [sorted(hosts[ProjectName(one.project, one.name)]) for one in applications]


async def ending_hosts(
    store: Reader, ended: Sequence[Application], records: Sequence[ContainerRecord]
) -> list[list[str]]:
    """Return for each the hosts that still have parts which its end concerns. `records`: of all projects."""
    named = defaultdict[str, list[ContainerRecord]](list)
    for record in records:
        named[record.application].append(record)
    return [
        [host for host in hosts if is_ending_on(one, host, named[one.name])]
        for one, hosts in zip(ended, await hosts_with_parts(store, ended, records), strict=True)
    ]


async def read_term(store: Reader) -> int:
    """Return the number of the cluster's recoveries."""
    item = (await store.get([keys.RECOVERY])).items.get(keys.RECOVERY)
    return 0 if item is None else msgspec.json.decode(item.value, type=Recovery).term


def refuse_running(data: ServiceData, hosts: Iterable[str]) -> None:
    """Raise InUse if one of the live `hosts` that run a service is not among its own."""
    if former := ", ".join(sorted({*hosts} - {*data.service.hosts})):
        raise InUse(
            f"service {data.name!r} still runs on {former}, with its data",
            f"run 'docker compose stop {data.name}' there, and then copy the data ({GUIDE})",
        )


def without_placement(application: Application) -> NotFound:
    remedy = f"'plait application end {application.name}{application.project_option}' removes its containers"
    return NotFound(f"application {application.name!r} has no placement", remedy)


def with_end(
    application: Application, hosts: Collection[str], containers: Iterable[str], now: float
) -> Application:
    """Return an application that is ended on some hosts, or on all, with these ids. Raises InUse."""
    blank = _with_only_volumes(application)
    if not hosts:
        return replace(blank, ended_at=now, ended_containers=tuple(sorted(containers)))
    ids = tuple(sorted({*application.ended_containers, *containers}))
    ended_on = tuple(sorted((dict(application.ended_on) | dict.fromkeys(hosts, now)).items()))
    if application.hosts.isdisjoint(hosts):
        return replace(application, ended_on=ended_on, ended_containers=ids)
    if others := ", ".join(sorted(application.hosts - {*hosts})):
        raise InUse(
            f"application {application.name!r} is also placed on {others}",
            "name all its hosts, or take its services off one with 'plait docker move --remove'",
        )
    return replace(blank, ended_on=ended_on, ended_containers=ids)


def _with_only_volumes(application: Application) -> Application:
    """Keep the named volumes that a machine holds. Their services become former ones."""
    volumes = with_holders(replace(with_holders(application), data_copies=())).volumes
    held = tuple(volume for volume in volumes if volume.holders)
    return Application(id=application.id, name=application.name, project=application.project, volumes=held)


class PlacementReview(NamedTuple):
    unknown_hosts: list[NotFound]
    warnings: list[str]


class Applications(NamedObjects[Application]):
    """The applications of one project."""

    kind = Application
    _prefix = keys.APPLICATIONS

    async def named(self, name: str) -> Application | None:
        """Return the application of a Compose project, if it has one. Raises Invalid."""
        return (await names.find_all(self.store, Application, self.project, [name])).get(name)

    async def get_any(self, ref: str) -> Application:
        """As `get`, but also return one that only its hosts report (`deployed.py`). Raises NotFound."""
        try:
            return await self.get(ref)
        except NotFound:
            deployed = await read_deployed(self.store, self.project)
            if (application := deployed.applications.get(ProjectName(self.project, ref))) is None:
                raise
            return application

    def blank(self, name: str) -> Application:
        """Return an application without services, which is not stored. Raises Invalid."""
        return Application(id=names.new_id(), name=name, project=self.project)

    async def change(self, ref: str, edit: Callable[[Application], Application]) -> Application:
        """Store the result of `edit`, which gets a blank one if there is none. Raises Invalid."""

        async def make(failed: Failed) -> Plan[Application]:
            try:
                before, revision = await self.find(ref)
            except NotFound:
                return plan_creation(edit(self.blank(ref)))
            after = edit(replace(before, ended_at=0, is_retired=False))
            ended_on = tuple(end for end in after.ended_on if end[0] not in after.hosts)
            ids = after.ended_containers if ended_on else ()
            return plan_change(before, replace(after, ended_on=ended_on, ended_containers=ids), revision)

        return await carry_out(self.store, make, f"application {ref!r}")

    async def create(self, name: str, *, default_hosts: Iterable[str] = ()) -> Application:
        """Create an application without services. Raises Taken, Invalid."""
        hosts = tuple(sorted({*default_hosts}))
        if (stored := await self.named(name)) and stored.has_only_volumes:
            return await self.change(name, lambda before: replace(before, default_hosts=hosts))

        async def make(failed: Failed) -> Plan[Application]:
            await self._refuse_taken(name, failed)
            return plan_creation(replace(self.blank(name), default_hosts=hosts))

        return await carry_out(self.store, make, f"application {name!r}")

    async def set(self, ref: str, *, default_hosts: Iterable[str]) -> Application:
        """Replace the hosts of new services. Raises NotFound, Invalid."""
        return await self._update(ref, {"default_hosts": tuple(sorted({*default_hosts}))})

    async def review(self, name: str, service: str | None, hosts: Collection[str]) -> PlacementReview:
        """Check the new hosts of a service, or else the default hosts. Changes nothing. Raises Invalid."""
        review = PlacementReview([], [])
        for host in hosts:
            try:
                await known_hosts(self.store, [host])
            except NotFound as error:
                review.unknown_hosts.append(error)
        stored = await self.named(name)
        former = stored.service_named(service) if stored and service else None
        if former and hosts and (left := ", ".join(sorted({*former.hosts} - {*hosts}))):
            review.warnings.append(
                f"service {service!r} can't start on {left} any more, and its volumes stay there"
            )
        if stored and service and (data := ServiceData(stored, service)).current:
            has, lacks = ", ".join(data.hosts), ", ".join(sorted({*hosts} - {*data.hosts}))
            if len(hosts) == 1 and len(data.current) > 1:
                review.warnings.append(
                    f"service {service!r} has data on {has}: all copies but one are cut off"
                )
            if lacks and {*hosts}.isdisjoint(data.hosts):
                review.warnings.append(
                    f"service {service!r} needs its data from {has} on {lacks}: see {GUIDE}"
                )
            elif lacks:
                review.warnings.append(
                    f"service {service!r} gets separate data on {lacks}, and clients reach all copies: "
                    f"that needs the move's option '--accept-data {service}'; to move it, see {GUIDE}"
                )
        return review

    async def place(
        self, ref: str, service: str, hosts: Iterable[str], *, mode: Mode | None = None
    ) -> Application:
        """Replace the hosts of a service. A missing service or application is created. Raises Invalid."""
        hosts = tuple(hosts)

        def edit(before: Application) -> Application:
            placed = (before.service_named(service) or ApplicationService(name=service)).at(hosts)
            return before.with_services((*before.services, replace(placed, mode=mode or placed.mode)))

        return await self.change(ref, edit)

    async def change_data(self, ref: str, service: str, edit: Callable[[ServiceData], ServiceData]) -> None:
        """Change the record of the machines that have a service's data. Raises NotFound."""

        async def make(failed: Failed) -> Plan[Application]:
            before, revision = await self.find(ref)
            return plan_change(before, edit(ServiceData(before, service)).application, revision)

        await carry_out(self.store, make, f"application {ref!r}")

    async def hand_over(
        self,
        ref: str,
        service: str,
        machine: Machine,
        *,
        has_data: bool = True,
        mounts: Collection[DataMount] | None = None,
    ) -> None:
        """Record that a machine has a service's data from now on. Raises NotFound, InUse.

        A former host may still run it only if its mounts have no data. `mounts`: its new ones.
        """
        ports = running_ports(await self.get(ref), await container_ports(self.store, self.project))
        down = await down_hosts(self.store)
        alive = {name: hosts for name, own in ports.items() if (hosts := {*hosts_of(own)} - down)}
        term = await read_term(self.store)
        member, _ = await read_object(self.store, Admission, keys.admitted(machine.host))
        is_confined = member is not None and member.is_confined

        def edit(data: ServiceData) -> ServiceData:
            if machine.host not in data.service.hosts:
                raise InUse(f"service {service!r} does not belong to {machine.host}", "place it there first")
            if has_data and not data.is_further_host(machine.host):
                refuse_running(data, alive.get(service, ()))
            own = [replace(mount, contents=None) for mount in data.mounts] if mounts is None else mounts
            return taken_over(
                data, machine, own, now=time.time(), term=term, apart_from=alive, is_confined=is_confined
            )

        await self.change_data(ref, service, edit)

    async def forget(self, ref: str, service: str) -> Application:
        """Remove a service. Raises NotFound."""

        def edit(before: Application) -> Application:
            if before.service_named(service) is None:
                remedy = f"see 'plait application show {before.name}{before.project_option}'"
                raise NotFound(f"application {before.name!r} has no service {service!r}", remedy)
            return without_service(before, service)

        if not is_stored(application := await self.get_any(ref)):
            raise without_placement(application)
        return await self.change(application.name, edit)

    async def leave(self, ref: str, host: str) -> None:
        """Take all services from a host, and delete the application with its last host. Raises NotFound."""

        async def make(failed: Failed) -> Plan[Application]:
            before, revision = await self.find(ref)
            after = before.with_host(host, ())
            return plan_change(before, after, revision) if after.hosts else plan_deletion(before, revision)

        await carry_out(self.store, make, f"application {ref!r}")

    async def end(self, ref: str, hosts: Collection[str] = ()) -> Application:
        """Let some hosts, or all, remove its present containers and networks. Raises NotFound, InUse.

        The placement is removed, unless it has only other hosts. The records of the volumes stay.
        """

        async def make(failed: Failed) -> Plan[Application]:
            now = math.ceil(time.time())
            application, records = await self.get_any(ref), (await read_containers(self.store)).records
            ids = [
                r.id for r in records if r.application == application.name and (r.host in hosts or not hosts)
            ]
            if not is_stored(application):
                return plan_creation(with_end(self.blank(ref), hosts, ids, now))
            before, revision = await self.find(ref)
            return plan_change(before, with_end(before, hosts, ids, now), revision)

        return await carry_out(self.store, make, f"application {ref!r}")

    async def finish_end(self, ref: str) -> Sequence[str]:
        """Forget an end, unless hosts still have parts that it concerns. Return those hosts.

        An application that has neither a placement nor volumes then is deleted.
        """
        hosts: Sequence[str] = ()

        async def make(failed: Failed) -> Plan[Application]:
            nonlocal hosts
            before, revision = await self.find(ref)
            hosts = ()
            if before.has_end:
                records = (await read_containers(self.store)).records
                (hosts,) = await ending_hosts(self.store, [before], records)
            if before.is_ended and not (hosts or before.volumes):
                return plan_deletion(before, revision)
            after = replace(before, ended_at=0, ended_on=(), ended_containers=(), is_retired=before.is_ended)
            return plan_change(before, before if hosts else after, revision)

        with suppress(NotFound):
            await carry_out(self.store, make, f"application {ref!r}")
        return hosts

    async def delete(self, ref: str) -> Application:
        """Remove an application; its containers run on. Raises NotFound."""
        return await self._delete(ref)
