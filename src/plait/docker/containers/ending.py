"""This host's part of `plait application end`.

Rule 1: the host removes a whole Compose project only if it has moved or adopted it into the application's
project. Otherwise it removes what is in that project's networks and in no other project's, because a member
may end any name, also that of the operator's proxy.
Rule 2: a container whose id the end lacks cancels it on this host, because the project was deployed again,
or the record is an old backup's. A job's run does not, because Docker starts that by itself.
Rule 3: volumes and images stay, and so does a network in which another project's container runs.
Rule 4: the schedules of a whole project end first, because each would create further containers.
"""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

import structlog

from plait.agent.api.calls import Handler, NotNow
from plait.agent.frontend import Site
from plait.docker.adoption.records import Adoption
from plait.docker.containers.placement import PlacementGuard
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines import options
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import Intent, IntentError
from plait.model.compose.applications import Application
from plait.model.engines.docker import DRIVER, MOVED_NOTES, MovedProject
from plait.model.entities import DEFAULT_PROJECT
from plait.model.view.screening import confined_hosts
from plait.net.docker.containers import HAS_JOBS, Container, is_job_run
from plait.net.docker.engine import DockerEngine
from plait.net.docker.networks import PresentNetwork
from plait.store import keys

log = structlog.get_logger("plait.docker")


class Parts(NamedTuple):
    """An application's containers on this host, its `adopted` networks, and the `networks` of Compose."""

    containers: list[Container]
    adopted: list[str]
    networks: list[str]
    is_whole: bool


def is_cancelled(ended: Application, host: str, containers: Collection[Container]) -> bool:
    """Apply rule 2."""
    deployed = (one.id for one in _containers_of(ended, containers) if not is_job_run(one.labels))
    return not ended.ends_on(host, deployed)


def _containers_of(ended: Application, containers: Collection[Container]) -> list[Container]:
    named = [c for c in containers if c.labels.get("com.docker.compose.project") == ended.name]
    return [container for container in named if container.origin.project or container.is_one_off]


def parts_of(
    ended: Application,
    host: str,
    moved: MovedProject | None,
    adoptions: Mapping[str, Adoption],
    containers: Collection[Container],
    networks: Mapping[str, PresentNetwork],
) -> Parts | None:
    """Apply rules 1 to 3. `moved`: this host's note of that project. None: nothing ends here. Pure."""
    adopted = {
        name
        for name, adoption in adoptions.items()
        if adoption.bridge.compose_project == ended.name
        and options.read(adoption.wanted.options).project == ended.project
    }
    if is_cancelled(ended, host, containers):
        return None
    own = _containers_of(ended, containers)
    projects = {
        name: network.definition.options.get(options.PROJECT, DEFAULT_PROJECT)
        for name, network in networks.items()
        if network.definition.driver == DRIVER
    }
    composed = {name for name in projects if networks[name].definition.compose_project == ended.name}
    is_whole = bool(adopted or (moved and moved.placed_in == ended.project))
    if not is_whole:
        by_ref = {ref: container for container in containers for ref in (container.id, container.name)}

        def projects_of(container: Container) -> set[str]:
            owner = by_ref.get(container.owner or container.id, container)
            return {projects[name] for name in owner.networks if name in projects}

        own = [container for container in own if projects_of(container) == {ended.project}]
        composed = {name for name in composed if projects[name] == ended.project}
        if not own:
            return None
    used = {name for c in containers if c.state.running and c not in own for name in c.networks}
    return Parts(own, sorted(adopted - used), sorted(composed - adoptions.keys() - used), is_whole)


class EndedApplications:
    """`delete_adopted` is the agent's call that removes an adopted network."""

    def __init__(
        self,
        site: Site,
        networks: DockerNetworks,
        guard: PlacementGuard,
        queue: WorkQueue,
        delete_adopted: Handler,
    ) -> None:
        self._site, self._records, self._guard, self._queue = site, site.own.records, guard, queue
        self._adoptions, self._delete_adopted = networks.adoptions, delete_adopted
        self._engine = DockerEngine.at(site.config.docker_engine, timeout_s=None)  # A stop may take long.
        self._ended: dict[str, Application] = {}
        """By id, also after the command has finished their records."""
        self._records.watchers.append(self._read_records)
        self._read_records([keys.placement.prefix()])

    def _read_records(self, changed: Collection[str]) -> None:
        if not any(key.startswith(keys.placement.prefix()) for key in changed):
            return
        for application in self._records.find_all(Application, keys.placement.prefix()):
            if application.has_only_volumes:
                continue
            for id, ended in list(self._ended.items()):
                if (ended.project, ended.name) == (application.project, application.name):
                    del self._ended[id]
            if application.ends_on(self._site.config.host):
                self._ended[application.id] = application
                self._queue.add(application.id, self._end)

    async def _end(self, id: str) -> bool:
        await self._site.own.refresh()
        containers, networks = await self._engine.inspect(), await self._engine.networks_by_name()
        if (ended := self._ended.get(id)) is None:
            return True
        moved = self._records.notes(MOVED_NOTES, MovedProject).get(ended.name)
        host = self._site.config.host
        if parts := parts_of(ended, host, moved, self._adoptions.by_name, containers, networks):
            try:
                if parts.is_whole:
                    await self._remove_jobs(ended.name)
                await self._remove(parts)
            except NotNow:
                return False
            self._guard.put(MovedProject(ended.name, "", (), ""))
            log.info("application ended", application=ended.name, containers=len(parts.containers))
        if parts or is_cancelled(ended, host, containers):
            await self._site.own.stored()
            if host not in confined_hosts(self._site.engine.view):
                self._queue.add(f"{ended.project}/{id}", self._finish)
        if self._ended.get(id) is ended:
            del self._ended[id]
        return True

    async def _finish(self, key: str) -> bool:
        """Finish the record if no host has a part. This host's records of containers may not be gone yet."""
        project, _, id = key.partition("/")
        with suppress(IntentError):  # The next 'plait application end' finishes the record.
            hosts = await Intent(self._site.store, project=project).applications.finish_end(id)
            return self._site.config.host not in hosts
        return True

    async def _remove_jobs(self, project: str) -> None:
        """Raises NotNow."""
        if (await self._engine.info()).version >= HAS_JOBS:
            from plait.docker.containers.schedules import remove_jobs  # Not every agent has loaded gRPC.

            await remove_jobs(self._site.config.docker_engine, project)

    async def _remove(self, parts: Parts) -> None:
        """Raises NotNow."""
        stops = (self._engine.stop(container.id) for container in parts.containers)
        for failure in filter(None, await asyncio.gather(*stops, return_exceptions=True)):
            raise failure
        for container in parts.containers:
            await self._engine.remove_container(container.id)
        for name in parts.adopted:
            await self._delete_adopted({"network": name})
        for name in parts.networks:
            await self._engine.remove_network(name)
