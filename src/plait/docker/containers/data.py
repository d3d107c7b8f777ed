"""This host's part in the rules of `model/compose/service_data.py` and `model/compose/volumes.py`.

It records the data of its containers in their applications, and keeps other hosts' superseded containers out
of its view. `placement.py` applies the verdicts to its own containers.
"""

from collections.abc import Collection, Iterable, Iterator
from math import inf

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.inventory import Doubts, Several
from plait.docker.containers.mount_watch import BindMount, MountWatch
from plait.frontends.engines.work_queue import WorkQueue
from plait.intent import Intent, IntentError
from plait.intent.cluster.applications import read_term, running_hosts
from plait.model.compose.applications import Application, DataCopy, DataMount, Machine, WatchedFiles
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import (
    Arrival,
    after_inspection,
    arrival,
    data_among,
    with_holders,
    without_no_data,
)
from plait.model.compose.watched_files import known_on, with_watched
from plait.model.entities import Endpoint, Network
from plait.model.view.screening import confined_hosts
from plait.net.docker.containers import ComposeOrigin, Container
from plait.store import keys

MACHINE, HANDOVERS = "machine", "handover"
"""Topics of notes."""


class DataKeeper:
    """The data of the services in the replica. A service's key is APPLICATION-ID/SERVICE."""

    def __init__(self, site: Site, queue: WorkQueue, doubts: Doubts) -> None:
        self._site, self._queue, self._records = site, queue, site.own.records
        self.machine = Machine(site.config.host, self._records.notes(MACHINE, str).get("id", ""))
        self._stored: dict[str, ServiceData] = {}
        self._known: dict[str, ServiceData] = {}
        """The services with data, including the handovers that only this host remembers."""
        self._keys: dict[tuple[str, str, str], str] = {}
        """By project, application and service."""
        self._applications: dict[tuple[str, str], Application] = {}
        """By project and name, with their volumes' holders."""
        self._containers: dict[str, dict[str, Container]] = {}
        """By key and id, the last inspections of the containers that have run."""
        self._seen: dict[str, dict[str, WatchedFiles]] = {}
        """By key and source, the last looks at the bind mounts of these containers."""
        self._one_off_at: dict[str, float] = {}
        """By key, the last start by `docker compose run`, which may write after a move has measured."""
        self.watch = MountWatch(self._bind_mounts, self._note_files)
        self._doubts = doubts

    def note_machine(self, id: str) -> None:
        self.machine = self.machine._replace(id=id)
        self._records.note(MACHINE, "id", id or None)
        self.read_records()

    def read_records(self) -> None:
        """Take over the replica's applications."""
        before = self._stored.keys(), self._known
        self._stored, self._known, self._keys = {}, {}, {}
        handovers = self._records.notes(HANDOVERS, DataCopy)
        applications = self._records.find_all(Application, keys.placement.prefix())
        self._applications = {(a.project, a.name): with_holders(a) for a in applications}
        for application in applications:
            for service in application.services:
                key = f"{application.id}/{service.name}"
                self._keys[application.project, application.name, service.name] = key
                self._stored[key] = ServiceData(application, service.name)
                self._read_service(key, handovers.pop(key, None))
        for key in handovers:
            self._records.note(HANDOVERS, key, None)
        if self._known != before[1] and self._site.others is not None:
            self._site.others.withhold(self._hides)
        if (self._stored.keys(), self._known) != before:
            self.watch.wake()
            self._doubts.add(Several.JUDGED)

    def _read_service(self, key: str, handover: DataCopy | None) -> None:
        data = self._stored[key]
        if handover is not None and handover.machine == self.machine:
            data = data.remembering(handover)
        data = ServiceData(without_no_data(data.application), data.name)
        if data.current:
            self._known[key] = data
        own = data.copy_on(self.machine)
        self._records.note(HANDOVERS, key, own if own and own.taken_at and not own.is_outdated else None)
        self._record_later(key)

    # -- verdicts

    def of(self, origin: ComposeOrigin, projects: Iterable[str]) -> ServiceData | None:
        """Return the recorded data of a container's service; None also until Docker has shown the machine."""
        return self._known.get(self._key(origin, projects)) if self.machine.id else None

    def arrival(self, origin: ComposeOrigin, project: str, mounts: Collection[DataMount]) -> Arrival | None:
        """Return the verdict on a container with these mounts; None if its application is unknown."""
        data = self.of(origin, [project])
        application = data.application if data else self._applications.get((project, origin.project))
        if application is None or not self.machine.id:
            return None
        return arrival(application, origin.service, self.machine, mounts)

    def lacks_any(self, project: str) -> bool:
        """Whether a service of a project may lack its data here."""
        of_project = (data for data in self._known.values() if data.application.project == project)
        applications = (a for a in self._applications.values() if a.project == project)
        left = (holder for a in applications for volume in a.volumes for holder in volume.left)
        return any(data.needs_move(self.machine) for data in of_project) or any(
            not holder.is_on(self.machine) for holder in left
        )

    def _hides(self, endpoint: Endpoint) -> bool:
        if endpoint.host == self.machine.host or not (self._known and endpoint.names):
            return False
        network = self._records.find(Network, keys.network(endpoint.network))
        network = network or self._site.engine.view.get(Network, endpoint.network)
        return network is not None and any(data.hides(endpoint, network) for data in self._known.values())

    def _key(self, origin: ComposeOrigin, projects: Iterable[str]) -> str:
        known = (self._keys.get((project, origin.project, origin.service)) for project in projects)
        return next(filter(None, known), "")

    # -- recording

    def note(self, container: Container, projects: Collection[str]) -> None:
        """Take an inspection. `projects`: those in which its application may be."""
        if container.has_run and (key := self._key(container.origin, projects)):
            self._containers.setdefault(key, {})[container.id] = container
            self._record_later(key)
            self.watch.wake()
        else:
            self.forget(container.id)
        origin = ComposeOrigin.of_any(container.labels)
        if container.is_one_off and container.has_run and (key := self._key(origin, projects)):
            self._one_off_at[key] = max(container.state.started_at_s, self._one_off_at.get(key, 0))
            self._record_later(key)

    def forget(self, id: str) -> None:
        for key in [key for key, containers in self._containers.items() if id in containers]:
            del self._containers[key][id]
            if not self._containers[key]:
                self._seen.pop(key, None)
            self._record_later(key)

    def _bind_mounts(self) -> Iterator[BindMount]:
        """Yield those that no service has changed yet, and those that the status compares among hosts."""
        for key, data in self._known.items():
            own, created_at = data.copy_on(self.machine), dict[tuple[str, str], float]()
            for container in self._containers.get(key, {}).values() if own in data.current else ():
                for mount in (mount for mount in container.data_mounts if mount.type == "bind"):
                    place = mount.recorded(container.origin.folder).source, mount.source
                    created_at[place] = min(created_at.get(place, inf), container.created_at_s)
            for source, (path, time_s) in {
                source: (path, at) for (source, path), at in created_at.items()
            }.items():
                volume = self._applications[data.application.project, data.application.name].volume_named(
                    source
                )
                stored = known_on(data.application, self.machine, source)
                known = self._seen.get(key, {}).get(source, stored)
                known = replace(known, is_written=known.is_written or stored.is_written)
                is_compared = len(volume.current) > 1 and not volume.accepted
                if not volume.is_no_data and (is_compared or known.digest or not known.is_written):
                    yield BindMount(key, path, known, time_s, is_compared)

    def _note_files(self, key: str, files: WatchedFiles) -> None:
        if self._containers.get(key) and self._seen.setdefault(key, {}).get(files.source) != files:
            self._seen[key][files.source] = files
            self._record_later(key)

    def _record_later(self, key: str) -> None:
        if key in self._stored and self._updated(key, self._stored[key]) != self._stored[key]:
            self._queue.add(key, self._record)

    def _updated(self, key: str, data: ServiceData) -> ServiceData:
        """Return a record with this host's facts. A confined host leaves the volumes to the others."""
        application = after_inspection(data, self._observed(key, data))
        if self.machine.host in confined_hosts(self._site.engine.view):
            application = replace(application, volumes=data.application.volumes)
        return ServiceData(application, data.name)

    def _observed(self, key: str, data: ServiceData) -> ServiceData:
        if key in self._known and (own := self._known[key].copy_on(self.machine)) and not own.is_outdated:
            data = data.remembering(own)
        if own := data.copy_on(self.machine) if key in self._one_off_at else None:
            data = data.mounted(self.machine, own.without_contents().mounts, started_at=self._one_off_at[key])
        containers = sorted(self._containers.get(key, {}).values(), key=lambda c: c.state.started_at_s)
        mounts = [mount.recorded(c.origin.folder) for c in containers for mount in c.data_mounts]
        mounts += data.of_hooks(self.machine) if containers else ()
        mounts = data_among(data.application, data.name, mounts)
        if not self.machine.id or not (mounts or data.copies):
            return data
        paths = {mount.path for mount in mounts}
        data = data.observed(self.machine, paths, runs=any(c.state.running for c in containers))
        if not mounts:
            return data
        data = data.mounted(self.machine, mounts, started_at=containers[-1].state.started_at_s)
        return with_watched(data, self.machine, self._seen.get(key, {}).values())

    async def _record(self, key: str) -> bool:
        try:
            await self._write(key)
        except IntentError as error:
            problem = f"the data of service {key.partition('/')[2]!r} is not recorded: {error}"
            self._queue.report(key, self._record, [problem])
            return False
        self._queue.report(key, self._record, ())
        return True

    async def _write(self, key: str) -> None:
        store, handover = self._site.store, self._records.notes(HANDOVERS, DataCopy).get(key)
        if handover is not None and await read_term(store) < handover.term:
            self._records.note(HANDOVERS, key, None)
            self.read_records()
        stored = self._stored.get(key)
        if stored is None or (updated := self._updated(key, stored)) == stored:
            return
        others = set[str]()
        if key not in self._known:
            others = {*await running_hosts(store, stored)} - {self.machine.host}
            if not self._may_record_first(key, stored, others):
                return
        if updated.copy_on(self.machine) is None:
            self._records.note(HANDOVERS, key, None)  # It would bring the record back.
        applications = Intent(store, project=stored.application.project).applications
        await applications.change_data(
            stored.application.id, stored.name, lambda data: self._updated(key, data).also_on(others)
        )

    def _may_record_first(self, key: str, data: ServiceData, others: set[str]) -> bool:
        """`others` run the service, too. A running copy comes first, and then a placed one."""
        host, placed = self.machine.host, {*data.service.hosts}
        if host in confined_hosts(self._site.engine.view) and placed != {host}:
            return False
        if data.service.is_refused_on(host):
            return others.isdisjoint(placed)
        runs = any(container.state.running for container in self._containers.get(key, {}).values())
        return runs or others <= placed
