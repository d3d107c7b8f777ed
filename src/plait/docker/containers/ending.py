"""This host's part of `plait application end`.

Rule 1: the host removes only a Compose project that it has moved or adopted into the application's project.
Rule 2: a container from after the end cancels it on this host, because the record may be an old backup's.
Rule 3: volumes and images stay, and so does a network in which another project's container runs.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress

import structlog

from plait.agent.api.calls import Handler, NotNow
from plait.agent.frontend import Site
from plait.docker.containers.placement import PlacementGuard
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines import options
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import Intent, IntentError
from plait.model.applications import Application
from plait.model.docker import DRIVER, MOVED_NOTES, MovedProject
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.store import keys

log = structlog.get_logger("plait.docker")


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
        """By id, also after the command has deleted their records."""
        self._records.watchers.append(self._read_records)
        self._read_records([keys.placement.prefix()])

    def _read_records(self, changed: Collection[str]) -> None:
        if not any(key.startswith(keys.placement.prefix()) for key in changed):
            return
        for application in self._records.find_all(Application, keys.placement.prefix()):
            for id, ended in list(self._ended.items()):
                if (ended.project, ended.name) == (application.project, application.name):
                    del self._ended[id]
            if application.ended_at and (self._networks_of(application) or self._was_moved(application)):
                self._ended[application.id] = application
                self._queue.add(application.id, self._end)

    def _was_moved(self, application: Application) -> bool:
        moved = self._records.notes(MOVED_NOTES, MovedProject).get(application.name)
        return moved is not None and moved.placed_in == application.project

    def _networks_of(self, application: Application) -> list[str]:
        own = application.name, application.project
        return [
            name
            for name, adoption in self._adoptions.by_name.items()
            if (adoption.bridge.compose_project, options.read(adoption.wanted.options).project) == own
        ]

    async def _end(self, id: str) -> bool:
        await self._site.own.refresh()
        containers = await self._engine.inspect()
        if (application := self._ended.get(id)) is None:
            return True
        own = [c for c in containers if c.labels.get("com.docker.compose.project") == application.name]
        own = [container for container in own if container.origin.project or container.is_one_off]
        if all(container.created_at_s < application.ended_at for container in own):
            for failure in await asyncio.gather(*map(self._remove, own), return_exceptions=True):
                if failure is not None:
                    raise failure
            try:
                await self._remove_networks(application, [c for c in containers if c not in own])
                self._guard.put(MovedProject(application.name, "", (), ""))
                await self._site.own.stored()
            except NotNow:
                return False
            log.info("application ended", application=application.name, containers=len(own))
            with suppress(IntentError):  # A confined host may not delete the record.
                await Intent(self._site.store, project=application.project).applications.finish_end(id)
        if self._ended.get(id) is application:
            del self._ended[id]
        return True

    async def _remove(self, container: Container) -> None:
        await self._engine.stop(container.id)
        await self._engine.remove_container(container.id)

    async def _remove_networks(self, application: Application, others: Collection[Container]) -> None:
        """Raises NotNow."""
        used = {name for container in others if container.state.running for name in container.networks}
        for name in set(self._networks_of(application)) - used:
            await self._delete_adopted({"network": name})
        for name, network in (await self._engine.networks_by_name()).items():
            is_own = (network.definition.compose_project, network.definition.driver) == (
                application.name,
                DRIVER,
            )
            if is_own and name not in used:
                await self._engine.remove_network(network.id)
