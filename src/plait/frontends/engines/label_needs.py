"""This host's report of the names in its containers' labels, and the end of the objects that it drops.

    a container has the label --> needs --its last one is removed--> leaving --GRACE_S--> released

`intent/label_objects.py` decides from all hosts' reports whether a released object ends.

Rule 1: the host releases nothing until it knows all containers of its Docker.
Rule 2: podman reports no removal, so its database is asked for a container that has stopped.
Rule 3: nothing tells whether a container of a CNI runtime was removed. It counts while its objects exist.
Rule 4: the report names the containers of rules 2 and 3, so a host that has lost its disk still counts them.
Rule 5: a service is not released while it has a backend on this host, whose port may outlast its container.
Neither is a feature's use of it, while that backend's container has ended.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress

from plait.agent.frontend import Site
from plait.frontends.engines.containers import Container
from plait.frontends.engines.labels import ContainerSettings, feature_label, service_names
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import Intent, Stale, domain_groups
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.label_objects import end_unused
from plait.model.codec import encode
from plait.model.engines.docker import is_podman_id
from plait.model.engines.label_needs import LabelNeed, LabelReport, services_named
from plait.model.entities import Network
from plait.model.security.policy import Group
from plait.model.services import Service
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Delete, Put, Store
from plait.store.reads import as_read, readable

GRACE_S = 2.0
"""A replacement that comes within this time finds the name in force. A later one gets the same address."""
_STOPPED, _OF_CNI = "labels of stopped", "cni"
"""The topic of notes by podman's ids, and the one note for all containers of CNI runtimes."""
_BACKENDS = "backends"
"""The holder of rule 5."""


def groups_needed(settings: ContainerSettings, project: str) -> Iterator[LabelNeed]:
    own = (domain_groups.group_name(settings.domains),) if settings.domains else ()
    names = (name for name in (*own, *settings.groups) if name.startswith(domain_groups.PREFIX))
    return (LabelNeed(project, name) for name in names)


def needs_in(
    settings: ContainerSettings, project: str, network: str, workload: str | None = None
) -> Iterator[LabelNeed]:
    """Yield the needs of a container in a network (an id)."""
    yield from groups_needed(settings, project)
    yield from (LabelNeed(project, name, network) for name in service_names(settings))
    for label, text in settings.of_features:
        for use in feature_label(label).uses(text, settings):
            yield LabelNeed(project, use.service, network, use.name, workload or "", use.digest)


class LabelNeeds:
    """The needs of this host's containers, by holders such as a container's record."""

    def __init__(self, site: Site, queue: WorkQueue) -> None:
        self._site, self._queue = site, queue
        self._records = site.own.records
        self._host = self._records.host
        self._held: dict[str, frozenset[LabelNeed]] = {}
        self._attached: dict[str, str] = {}
        """For each holder of rule 4, podman's id or `_OF_CNI`."""
        self._running: dict[str, set[str]] = {}
        """The ids of the ports of each running container with needs."""
        self._counts = Counter[LabelNeed]()
        self._leaving, self._expiring, self._released = set[LabelNeed](), set[LabelNeed](), set[LabelNeed]()
        self._projects = set[str]()
        """The projects that may have objects to end."""
        self._stored: LabelReport | None = None
        self._is_read = self._was_read = self._knows_docker = False
        self._storing = asyncio.Lock()
        for id, needs in self._records.notes(_STOPPED, frozenset[LabelNeed]).items():
            self._hold_stopped(id, needs)
        self._records.watchers.append(self._records_changed)

    def begin(self) -> None:
        """Look for the objects that were left while this agent did not run."""
        if self._site.own.replica.is_active:
            networks = (
                self._records.find(Network, keys.network(id)) for id in self._site.own.addresses.networks
            )
            self._projects.update(thing.project for thing in (*self._records.dockers(), *networks) if thing)
            self._queue.add("", self._report)

    def put(self, holder: str, needs: Iterable[LabelNeed], *, attached: str = "") -> None:
        """Replace the needs of a holder. `attached`: its key in `LabelReport.attached`."""
        before, after = self._held.pop(holder, frozenset()), frozenset(needs)
        if (self._attached.pop(holder, "") or attached) and before != after:
            self._queue.add("", self._report)
        if after:
            self._held[holder] = after
        if after and attached:
            self._attached[holder] = attached
        for need in after - before:
            self._counts[need] += 1
            if self._counts[need] == 1:
                self._leaving.discard(need)
                self._expiring.discard(need)
                self._queue.add("", self._report)
        for need in before - after:
            self._counts[need] -= 1
            if not self._counts[need]:
                del self._counts[need]
                self._leaving.add(need)
                self._queue.add("", self._report)

    @contextmanager
    def holding(self, needs: Iterable[LabelNeed]) -> Iterator[None]:
        """Hold needs during a block and for a moment after it, for a container that is not known yet."""
        holder = f"starting {id(asyncio.current_task())}"
        self.put(holder, needs)
        try:
            yield
        finally:
            self.put(holder, ())

    def put_running(self, id: str, before: Container | None, after: Container | None) -> None:
        """Replace the record of a running container; None: it has none."""
        needs = _needs_of(after)
        self._running.pop(id, None)
        if after is not None and needs:
            self._running[id] = {endpoint.port for endpoint in after.endpoints}
        if (holder := _attached_as(before)) and (ended := _needs_of(before) - needs):
            self._hold_stopped(holder, ended.union(self._held.get(f"stopped {holder}", ())))
        self.put(f"running {id}", needs, attached=_attached_as(after))

    def note_docker(self, *, is_known: bool) -> None:
        """Note whether the holders include all containers of Docker."""
        if is_known and not self._knows_docker and self._records.dockers():
            self._queue.add("", self._report)
        self._knows_docker = is_known

    # -- the report

    def _is_complete(self) -> bool:
        return self._knows_docker or all(is_podman_id(docker.id) for docker in self._records.dockers())

    def _wanted(self) -> LabelReport | None:
        """Return the report to store. Without one, the host may need anything in its networks' projects."""
        needs = set(self._counts)
        if not self._is_complete():
            if self._stored is None:
                return None
            needs.update(self._stored.needs)
        elif not (needs or self._leaving or self._records.dockers()):
            return None
        attached: dict[str, set[LabelNeed]] = {}
        for holder, id in self._attached.items():
            attached.setdefault(id, set()).update(self._held[holder])
        return LabelReport(
            host=self._host,
            needs=tuple(sorted(needs)),
            leaving=tuple(sorted(self._leaving - needs)),
            attached={id: tuple(sorted(own)) for id, own in attached.items()},
        )

    async def store(self, store: Store) -> None:
        """Make the stored report current; usually it is. Raises Stale, StoreError."""
        key = keys.label_needs(self._host)

        async def make(failed: Failed) -> Plan[LabelReport | None]:
            items = (await store.get([key])).items
            self._stored = next(readable(LabelReport, items), None)
            if self._stored is not None and not self._was_read:
                for id, needs in self._stored.attached.items():
                    if id not in self._attached.values():
                        self._hold_stopped(id, needs)
            self._was_read = True
            if self._stored is not None:  # An earlier agent may have written it.
                self._leaving |= (
                    {*self._stored.needs, *self._stored.leaving} - self._released - {*self._counts}
                )
            if (wanted := self._wanted()) == self._stored:
                return Plan(wanted)
            return Plan(wanted, [as_read(items, key)], [Put(key, encode(wanted)) if wanted else Delete(key)])

        async with self._storing:
            if not self._is_read or self._wanted() != self._stored:
                self._is_read = False  # The answer of the commit may be lost.
                self._stored = await carry_out(store, make, "the report of labels")
                self._is_read = True

    async def _report(self, _: str) -> bool:
        await self._site.own.burst.over()
        try:
            await self._site.store_backends((), self.store)
        except Stale:
            return False
        if self._leaving or self._projects:
            self._queue.add("", self._release)
        return True

    async def _release(self, _: str) -> bool:
        self._expiring = set(self._leaving)
        await asyncio.sleep(GRACE_S)
        if not self._is_complete():
            return True  # `note_docker` repeats this.
        self.put(_BACKENDS, self._with_backends({*self._held.get(_BACKENDS, ()), *self._expiring}))
        self._leaving -= self._expiring
        self._released |= self._expiring
        self._expiring = set()
        try:
            await self._site.store_backends((), self._end_released)
        except Stale:
            return False
        return True

    async def _end_released(self, store: Store) -> None:
        await self.store(store)
        for project in sorted(self._projects | {need.project for need in self._released}):
            released = {need for need in self._released if need.project == project}
            if released:
                await end_unused(Intent(store, project=project), host=self._host, released=released)
                self._released -= released
            if project in self._projects:
                await end_unused(Intent(store, project=project), host=self._host)
                self._projects.discard(project)

    def _records_changed(self, changed: Collection[str]) -> None:
        prefix, items = keys.docker.prefix(self._host), self._records.items
        for key in changed:
            if key.startswith(prefix):
                if self._stored is None:  # The lack of its report may have kept objects from ending.
                    self._projects.update(docker.project for docker in self._records.dockers())
                self._queue.add("", self._report)
            elif key.endswith("/info") and key not in items and f"stopped {_OF_CNI}" in self._held:
                self._queue.add(_OF_CNI, self._follow_stopped)
            elif key.startswith((keys.BOUND, keys.SERVICES)) and key not in items and _BACKENDS in self._held:
                self._queue.add("", self._follow_backends)

    # -- rule 5

    def _with_backends(self, needs: Collection[LabelNeed]) -> set[LabelNeed]:
        services = {project: self._services_in(project) for project in {need.project for need in needs}}
        running = set[str]().union(*self._running.values())

        def has_backend(need: LabelNeed) -> bool:
            ids = services_named([need], services[need.project])
            ports = {port for id in ids for port in self._records.values(keys.backend.prefix(id))}
            return any(map(self._records.port, ports - running if need.use else ports))

        return set(filter(has_backend, needs))

    async def _follow_backends(self, _: str) -> bool:
        self.put(_BACKENDS, self._with_backends(self._held.get(_BACKENDS, ())))
        return True

    # -- rules 2 and 3

    def _hold_stopped(self, id: str, needs: Collection[LabelNeed]) -> None:
        self._records.note(_STOPPED, id, sorted(needs) or None)
        self.put(f"stopped {id}", needs, attached=id)
        if needs:
            self._queue.add(id, self._follow_stopped)

    async def _follow_stopped(self, id: str) -> bool:
        if id == _OF_CNI:
            await self._site.own.loaded()
            needs = self._held.get(f"stopped {id}", frozenset())
            if (existing := set(filter(self._exists, needs))) != needs:
                self._hold_stopped(id, existing)
            return True
        # Most hosts have no podman.
        from plait.frontends.podman.container_config import is_removed, storage_folders

        option = self._site.config.podman_storage
        with suppress(OSError, ValueError):  # The removal is unknown.
            if await to_its_end(lambda: is_removed(storage_folders(option), id)):
                self._hold_stopped(id, ())
                return True
        return False

    def _exists(self, need: LabelNeed) -> bool:
        if not need.network:
            return keys.name(Group.kind, need.project, need.name) in self._records.items
        return bool(services_named([need], self._services_in(need.project)))

    def _services_in(self, project: str) -> list[Service]:
        records = self._records
        ids = records.values(keys.name.prefix(Service.kind, project)).values()
        return [service for id in ids if (service := records.find(Service, keys.service(id.decode())))]


def _attached_as(container: Container | None) -> str:
    """Return podman's id of a container, or `_OF_CNI`; "" for Docker's."""
    if container is None or any(endpoint.engine_network for endpoint in container.endpoints):
        return ""
    return container.podman_id or _OF_CNI


def _needs_of(container: Container | None) -> frozenset[LabelNeed]:
    if container is None:
        return frozenset()
    return frozenset(
        need
        for endpoint in container.endpoints
        for settings in (endpoint.options, *(member.settings for member in container.members))
        for need in needs_in(settings, endpoint.project, endpoint.network, container.workload)
    )
