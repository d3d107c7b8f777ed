"""The work of an agent beside a swarm's manager: it writes the catalog, and ends the swarm's waits.

The swarm's allocator repeats a failed request only at a commit, and only after a release or five minutes. The
removal of any service is both. Source: swarmkit, manager/allocator/network.go (`somethingWasDeallocated`).

Rule 1: the swarm's state shows what waits, because a request also fails while no agent runs.
Rule 2: a leader that was elected while the agent was down lacks Plait's driver, until the plugin is enabled
again. Source: moby, libnetwork/drivers/remote (`Register`).
Rule 3: a network that brings no request even then has another driver, and is left alone.
"""

from collections.abc import Collection

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.swarm.allocator import SwarmAllocator
from plait.docker.swarm.catalog import Catalog, Catalogs, decode_catalogs
from plait.docker.swarm.survey import RETRY_SERVICE, Survey, own_labels
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent.commit.transactions import remove_all
from plait.model.health import fault_kinds
from plait.net.docker.engine import DockerEngine
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Committed, Delete, Put, Write
from plait.store.reads import Items, as_read

log = structlog.get_logger("plait.docker")

STUCK_AFTER_S = 3.0
"""Every new task waits for a moment."""
_LONGEST_PAUSE_S = 60.0
_NAMED = 5
_FAULTS, _LABELS = "swarm's tasks", "swarm's labels"


class CatalogWriter:
    """Writes the catalog beside a swarm's manager, and does nothing on a worker."""

    def __init__(
        self,
        site: Site,
        engine: DockerEngine,
        queue: WorkQueue,
        catalogs: Catalogs,
        allocator: SwarmAllocator,
    ) -> None:
        self._site = site
        self._engine = engine
        self._queue = queue
        self._catalogs = catalogs
        self._allocator = allocator
        self._drivers: Collection[str] = ()
        self._waiting_since: dict[str, float] = {}
        self._retry = Retry(max, first_s=STUCK_AFTER_S, last_s=_LONGEST_PAUSE_S)
        self._retry_at = 0.0
        self._requests_at_retry: int | None = None
        self._has_restarted_plugins = False
        self._foreign: Collection[str] = ()
        self._unstored_since: dict[str, float] = {}

    async def follow(self, node: str, drivers: Collection[str], now: float) -> bool:
        """Survey the swarm, and return whether anything waits. Raises as `DockerEngine`."""
        self._drivers, requests = drivers, self._allocator.requests
        if (survey := await self._survey(with_tasks=bool(drivers))) is None:
            self.rest(now)
            return False
        wanted = survey.catalog if survey.catalog.uses_plait else None
        if wanted != self._catalogs.by_id.get(survey.swarm):
            self._queue.add(survey.swarm, self._write_catalog)
        if not drivers:
            self.rest(now)
            self._report((), [f"network {network.name}" for network in survey.catalog.networks.values()])
            return False
        self._allocator.follow(survey.addresses(), now)
        self._report_unstored(survey.catalog, now)
        self._waiting_since = {
            name: self._waiting_since.get(name, now) for name in survey.unallocated(self._foreign)
        }
        stuck = [name for name, since in self._waiting_since.items() if now - since >= STUCK_AFTER_S]
        self._report(stuck, survey.without_plugin())
        if not self._waiting_since:
            self._retry.succeeded()
            self._retry_at, self._requests_at_retry, self._has_restarted_plugins = 0.0, None, False
            if requests == self._allocator.requests:  # Otherwise the refusal may be newer than the survey.
                self._allocator.refusals = []
        elif stuck and now >= self._retry_at and survey.is_leader(node):
            self._retry_at = now + self._retry.next_delay_s()
            await self._repeat_allocation(survey)
        return bool(self._waiting_since or self._unstored_since)

    def rest(self, now: float) -> None:
        """Forget the swarm's addresses and waits, because this node allocates nothing."""
        self._allocator.follow({}, now)
        self._site.engine.faults.clear(_FAULTS)
        self._site.engine.faults.clear(_LABELS)

    async def _survey(self, *, with_tasks: bool) -> Survey | None:
        engine = self._engine
        if (swarm := await engine.swarm()) is None:
            return None
        # An object is read before those that it refers to. Without a leader, Docker leaves out the swarm's
        # networks silently, but the last request fails.
        tasks = await engine.tasks() if with_tasks else []
        services = await engine.services()
        networks = [network for network in await engine.networks() if network.scope == "swarm"]
        nodes = await engine.nodes()
        # A manager without the plugin must not take the networks from the catalog.
        known = self._catalogs.by_id.get(swarm, Catalog(id=swarm)).networks
        drivers = {*self._drivers, *(network.driver for network in networks if network.id in known)}
        return Survey(swarm, drivers, nodes, services, networks, tasks)

    def _report(self, stuck: Collection[str], without_plugin: Collection[str]) -> None:
        faults = []
        if stuck:
            reason = "; ".join(self._allocator.refusals) or "this host's agent has refused nothing"
            faults.append(fault_kinds.SWARM_WAITS(waiting=_listed(stuck), reason=reason))
        if without_plugin:
            faults.append(fault_kinds.SWARM_LACKS_PLUGIN(waiting=_listed(without_plugin)))
        self._site.engine.faults.set(_FAULTS, *faults)

    async def _repeat_allocation(self, survey: Survey) -> None:
        has_asked_nothing = self._requests_at_retry == self._allocator.requests
        if has_asked_nothing and self._has_restarted_plugins:
            self._foreign = survey.driverless
        elif has_asked_nothing:
            self._has_restarted_plugins = True
            for name in self._drivers:
                await self._engine.disable_plugin(name)
                await self._engine.enable_plugin(name)
        log.info("swarm was made to retry its address allocations", waiting=len(self._waiting_since))
        self._requests_at_retry = self._allocator.requests
        self._allocator.begin_round()
        await self._engine.create_idle_service(RETRY_SERVICE)
        await self._engine.remove_service(RETRY_SERVICE)

    # -- the store

    def _report_unstored(self, catalog: Catalog, now: float) -> None:
        stored = self._catalogs.by_id.get(catalog.id, Catalog(id=catalog.id)).labels
        names = [
            service.name for id, service in catalog.services.items() if service.labels != stored.get(id, {})
        ]
        self._unstored_since = {name: self._unstored_since.get(name, now) for name in names}
        if late := [name for name, since in self._unstored_since.items() if now - since >= STUCK_AFTER_S]:
            self._site.engine.faults.set(_LABELS, fault_kinds.SWARM_LABELS_UNSTORED(services=_listed(late)))
        else:
            self._site.engine.faults.clear(_LABELS)

    async def store_labels(self, stored: Catalog) -> None:
        """Write the catalog now, if labels have changed. Raises StoreError, and as `DockerEngine`."""
        labels = stored.labels
        if any(
            own_labels(service) != labels.get(service.id, {}) for service in await self._engine.services()
        ):
            await self._queue.attempt(stored.id, self._write_catalog)

    async def _write_catalog(self, swarm: str) -> bool:
        # The store is read first, so the commit fails if another manager has written a newer catalog.
        items = (await self._site.own.replica.verify([keys.swarm_catalog(swarm)])).items
        survey = await self._survey(with_tasks=False)
        if survey is None or survey.swarm != swarm:
            return True
        return await self._replace_catalog(items, survey.catalog)

    async def resign(self, swarm: str, node: str) -> bool:
        """Note that a node has left; the catalog ends with its last manager. Return whether that is done."""
        items = (await self._site.store.get([keys.swarm_catalog(swarm)])).items
        catalog = decode_catalogs(item.value for item in items.values()).get(swarm)
        if catalog is None or node not in catalog.managers:
            return True
        others = tuple(manager for manager in catalog.managers if manager != node)
        return await self._replace_catalog(
            items, replace(catalog, managers=others) if others else Catalog(id=swarm)
        )

    async def _replace_catalog(self, read: Items, catalog: Catalog) -> bool:
        store, key = self._site.store, keys.swarm_catalog(catalog.id)
        before = decode_catalogs(item.value for item in read.values()).get(catalog.id, Catalog(id=catalog.id))
        if before == catalog:
            return True
        # Version 0.5.0 reads the labels from this key while its replica lags behind.
        labels = keys.service_labels(catalog.id)
        writes: list[Write] = [
            Put(key, msgspec.json.encode(catalog)) if catalog.uses_plait else Delete(key),
            Put(labels, msgspec.json.encode(catalog.labels)) if catalog.labels else Delete(labels),
        ]
        for id in before.networks.keys() - catalog.networks.keys():
            for prefix in before.networks[id].pools:
                await remove_all(store, list((await store.snapshot(keys.swarm_prefix(prefix))).items))
        return isinstance(await store.commit([as_read(read, key)], writes), Committed)


def _listed(names: Collection[str]) -> str:
    """Tasks come first, because an operator looks for them."""
    first = sorted(names, key=lambda name: (not name.startswith("task"), name))[:_NAMED]
    return ", ".join(first) + (f" and {len(names) - _NAMED} more" if len(names) > _NAMED else "")
