"""Labels of a swarm's services, which only its managers know: the store has them for the hosts of the tasks.

    a manager gives an address      --> the labels of all services are read from its Docker, and written
    a manager's service has changed --> the same
    a host starts a task            --> its service's labels count as its own

Rule 1: a task runs only after a manager has given it an address, so its labels are in the store by then. If
the manager's Docker does not answer in time, the store records that, and new tasks are closed until it
answers.
Rule 2: a record has only labels that may be meant for Plait, so most swarms have none.
"""

import asyncio
from collections.abc import Mapping

import msgspec
import structlog

from plait.agent.frontend import Site
from plait.frontends.engines import labels
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import Stale
from plait.net.docker.engine import DockerEngine
from plait.net.unix_http import HttpError
from plait.store import keys
from plait.store.api import ABSENT, Compare, Delete, KeyAt, Put, Write

log = structlog.get_logger("plait.docker")

SERVICE_ID = "com.docker.swarm.service.id"
"""The label of a task's container that has its service's id."""
_ANSWERS_WITHIN_S = 5.0

Labels = Mapping[str, str]
_Record = dict[str, dict[str, str]]
"""The labels of a swarm's services, by their ids."""


class ServiceLabels:
    """Writes the labels of a swarm's services to the store, and reads them for tasks."""

    def __init__(self, site: Site, engine: DockerEngine, queue: WorkQueue) -> None:
        self._store = site.store
        self._engine = engine
        self._queue = queue

    def write_later(self) -> None:
        """Write the labels as soon as Docker and the store answer."""
        self._queue.add("", self._write_again)

    async def _write_again(self, _: str) -> bool:
        if not await self.write():
            raise TimeoutError("Docker has not answered")
        return True

    async def write_for_task(self) -> None:
        """Write the labels that a new task may have, or that they are unknown. Raises StoreError."""
        if not await self.write():
            await self._store.commit((), (Put(keys.UNREAD_SERVICE_LABELS, b"{}"),))
            self.write_later()

    async def write(self) -> bool:
        """Write the labels of all services, if this host is a manager; return whether Docker answered.

        Raises StoreError.
        """

        async def make(failed: Failed) -> Plan[None]:
            if (swarm := await self._engine.swarm()) is None:
                return Plan(None, (), ())
            key = keys.service_labels(swarm)
            # The store first: a manager that has written since then makes this plan fail.
            items = (await self._store.get([key, keys.UNREAD_SERVICE_LABELS])).items
            item, unread = items.get(key), items.get(keys.UNREAD_SERVICE_LABELS)
            by_service = {
                service.id: ours
                for service in await self._engine.services()
                if (ours := {name: value for name, value in service.labels.items() if labels.is_ours(name)})
            }
            conditions: list[Compare] = []
            writes: list[Write] = []
            if by_service != (msgspec.json.decode(item.value, type=_Record) if item is not None else {}):
                conditions.append(KeyAt(key, ABSENT if item is None else item.revision))
                writes.append(Put(key, msgspec.json.encode(by_service)) if by_service else Delete(key))
            if unread is not None:
                conditions.append(KeyAt(keys.UNREAD_SERVICE_LABELS, unread.revision))
                writes.append(Delete(keys.UNREAD_SERVICE_LABELS))
            return Plan(None, tuple(conditions), tuple(writes))

        try:
            async with asyncio.timeout(_ANSWERS_WITHIN_S):
                await carry_out(self._store, make, "labels of services")
        except (OSError, HttpError, msgspec.DecodeError, Stale) as error:
            log.warning("labels of services can't be read from Docker", reason=str(error) or "no answer")
            return False
        return True

    async def of(self, container: Labels) -> Labels | None:
        """Return the labels that a container has from its service; None while they are unknown.

        Raises StoreError.
        """
        if (service := container.get(SERVICE_ID)) is None:
            return {}
        items = (await self._store.snapshot(keys.SERVICE_LABELS)).items
        for item in items.values():
            if (stored := msgspec.json.decode(item.value, type=_Record).get(service)) is not None:
                return stored
        return None if keys.UNREAD_SERVICE_LABELS in items else {}
