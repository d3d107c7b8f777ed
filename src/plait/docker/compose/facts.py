"""All that the planners know of a project, on this host and in the cluster. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import inf
from os.path import join, normpath, relpath
from pathlib import PurePath
from typing import NamedTuple

from plait.docker.adoption.records import HostState
from plait.docker.compose.client import Config, Network
from plait.docker.compose.folder import FolderState
from plait.intent.policy.connections import Connection
from plait.model.cluster.membership import Admission
from plait.model.compose.applications import Application, DataContents, DataMount, Machine, WatchedFiles
from plait.model.compose.service_data import is_data, source_name
from plait.model.compose.volumes import volume_name
from plait.model.compose.watched_files import Disk, known_on
from plait.model.engines.docker import MACHINE_NETWORK
from plait.model.entities import DEFAULT_PROJECT
from plait.model.security.policy import Group
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.objects import Image


class LocalMount(NamedTuple):
    """A `DataMount` on this host. `location`: a volume's name or an absolute path; "" if it has none."""

    path: str
    source: str
    location: str
    is_writable: bool = True

    @property
    def recorded(self) -> DataMount:
        return DataMount(path=self.path, source=self.source)


@dataclass(frozen=True, kw_only=True)
class Project:
    """A Compose project on this host."""

    config: Config
    files: FolderState
    active: frozenset[str]
    """The services without a profile, or in an active one."""
    containers: Sequence[Container]
    """All of Docker's, also those of other projects."""
    networks: Mapping[str, PresentNetwork]
    images: Mapping[str, Image]
    """By service, those that this host has."""
    hashes: Mapping[str, str]
    """By service, Compose's digest of its settings under the present override file."""
    agent: HostState | None
    disk: Disk = field(default_factory=Disk)
    """Reading contents is slow, so it waits for the first use."""
    volatile: Collection[str] = ()
    """The locations that keep no files: sockets, devices and volumes in memory."""
    watched: Mapping[str, WatchedFiles] = field(default_factory=dict)
    """By source, the records of all that this host holds."""
    no_data: Collection[str] = ()
    """The names of the volumes that are declared as no data. `data_mounts` and `mounts_in` skip them."""
    docker_version: tuple[int, ...] = ()
    compose_version: tuple[int, ...] = ()
    """Empty if it is unknown."""
    registered: frozenset[str] = frozenset()
    """The project's jobs that Docker has, whatever the files say."""
    dns_zone: str = "plait.internal"

    @cached_property
    def own(self) -> list[Container]:
        """The containers of the services in the files."""
        return self.containers_of(self.config.services)

    @property
    def orphans(self) -> list[Container]:
        """The containers of the services that the files lack."""
        return [container for container in self.strangers if container.origin.project == self.config.name]

    @property
    def strangers(self) -> list[Container]:
        own = {container.id for container in self.own}
        return [container for container in self.containers if container.id not in own]

    @property
    def running(self) -> set[str]:
        return set(services_of(running(self.own)))

    @property
    def wanted(self) -> set[str]:
        """The services that are to run somewhere, if nobody names further ones."""
        return self.running | self.active

    @property
    def adopted(self) -> Collection[str]:
        return self.agent.adoptions.keys() if self.agent else ()

    @property
    def plait_project(self) -> str:
        """The project in Plait that has its networks and its application."""
        for network in self.config.used_networks.values():
            if named := self.options_of(network).get("plait.project"):
                return named
        return DEFAULT_PROJECT

    def machine(self, host: str) -> Machine:
        network = self.networks.get(MACHINE_NETWORK)
        return Machine(host, network.id if network else "")

    def containers_of(self, services: Collection[str]) -> list[Container]:
        of_project = (
            container for container in self.containers if container.origin.project == self.config.name
        )
        return [container for container in of_project if container.origin.service in services]

    def with_providers(self, services: Collection[str]) -> set[str]:
        """Return services, and the providers that a host needs for them."""
        known = self.config.services.keys() & services
        return set(services).union(*(self.config.needed_providers(name, self.active) for name in known))

    def mounts(self, service: str) -> list[LocalMount]:
        """Return the volumes and bind mounts that the files give a service and its hooks."""
        mounts, folder = [], self.files.folder
        for mount in self.config.services[service].mounts:
            volume = self.config.volumes.get(mount.source)
            location = volume.name if volume else mount.source and normpath(mount.source.replace("$$", "$"))
            if is_data(mount.type, location):
                path, source = normpath(mount.target), source_name(location, str(folder.files[0].parent))
                mounts.append(LocalMount(path, source, location, not mount.read_only))
        return mounts

    def data_mounts(self, service: str) -> list[LocalMount]:
        return [mount for mount in self.mounts(service) if self._is_data(service, mount)]

    def passing_mounts(self, service: str) -> list[LocalMount]:
        """Return the `data_mounts` that no container shows: all of a job, and those of a service's hooks."""
        is_job = self.config.services[service].is_job
        return [mount for mount in self.data_mounts(service) if is_job or mount.recorded.is_of_hook]

    def _is_data(self, service: str, mount: LocalMount) -> bool:
        return mount.is_writable and volume_name(service, mount.recorded) not in self.no_data

    def as_recorded_in(self, application: Application, host: str) -> "Project":
        machine = self.machine(host)
        held = (v.name for v in application.volumes if any(holder.is_on(machine) for holder in v.current))
        return replace(
            self,
            no_data={volume.name for volume in application.volumes if volume.is_no_data},
            watched={name: known_on(application, machine, name) for name in held},
        )

    def image_volumes(self, service: str) -> set[str]:
        """Return the paths of the `VOLUME`s in a service's image, if this host has that."""
        return {*map(normpath, self.images[service].volumes)} if service in self.images else set()

    def location_of(self, source: str) -> str:
        """Return the `LocalMount.location` of a `DataMount.source`."""
        return normpath(self.files.folder.files[0].parent / source) if source.startswith("./") else source

    def former_location(self, source: str) -> str:
        """Return a source's location at this host's last move, which may have run in another folder."""
        moved = self.agent.moved.get(self.config.name) if self.agent else None
        location, folder = self.location_of(source), self.files.folder.path
        if moved is None or not source.startswith("./"):
            return location
        return normpath(join(moved.folder, relpath(location, folder)))

    def counterpart(self, service: str, recorded: DataMount) -> LocalMount | None:
        """Return the mount of the files that has a recorded one's source, or else its path."""
        mounts = sorted(self.mounts(service), key=lambda mount: mount.path != recorded.path)
        by_source = [mount for mount in mounts if mount.source and mount.source == recorded.source]
        return next(iter(by_source or [mount for mount in mounts if mount.path == recorded.path]), None)

    def mounts_in(self, containers: Iterable[Container], *, also_new: bool = False) -> list[LocalMount]:
        """Return the writable mounts of those that have run. A path with several volumes has no location."""
        by_path: dict[str, LocalMount] = {}
        for container in (container for container in containers if container.has_run or also_new):
            for mount in container.data_mounts:
                source = mount.recorded(container.origin.folder).source
                own = LocalMount(mount.destination, source, mount.location)
                if self._is_data(container.origin.service, own):
                    by_path[own.path] = (
                        own if by_path.get(own.path, own) == own else own._replace(location="")
                    )
        return [by_path[path] for path in sorted(by_path)]

    def contents(self, location: str) -> DataContents | None:
        """Return None if it is missing or unreadable."""
        return self.disk.contents(location)

    def look(self, mount: LocalMount) -> WatchedFiles:
        """Return whether a service has changed a mount here. No checkout brings a volume's files."""
        if not mount.location.startswith("/"):
            return WatchedFiles(source=mount.source, is_written=True)
        place, have_run = PurePath(mount.location), (c for c in self.containers if c.has_run)
        users = [
            c
            for c in have_run
            if any(place.is_relative_to(m.location) for m in c.data_mounts if m.location != "/")
        ]
        passing = (m.location for name in self.config.services for m in self.passing_mounts(name))
        if not self.files.before.project and any(map(place.is_relative_to, passing)):
            users += self.own  # Before the first move, a job or a hook may have run at any time.
        known = self.watched.get(mount.source, WatchedFiles(source=mount.source))
        unused = 0 if mount.source in self.watched else inf  # A removed container may have written there.
        created_at = min((container.created_at_s for container in users), default=unused)
        return self.disk.look(known, mount.location, created_at=created_at)

    def is_unchanged(self, mount: LocalMount) -> bool:
        """Whether a mount has files, and no service has changed them."""
        return bool(self.look(mount).digest)

    def has_data(self, mounts: Iterable[LocalMount]) -> bool:
        """Whether one of these mounts may have files that a service has written."""
        changed = (self.contents(mount.location) for mount in mounts if not self.is_unchanged(mount))
        return any(files is None or not files.is_empty for files in changed)

    def driver(self, network: str) -> str | None:
        """None: Docker has no such network."""
        return self.networks[network].definition.driver if network in self.networks else None

    def options_of(self, network: Network) -> dict[str, str]:
        present = self.networks.get(network.name)
        return network.driver_opts | (present.definition.options if present else {})

    def in_renamed_networks(self, services: Collection[str]) -> list[Container]:
        """Return the containers in a network whose `name` has changed. An older Compose leaves them there."""
        keys = {name: n.definition.compose_key for name, n in self.networks.items()}
        behind = []
        for container in self.containers_of(services):
            wanted = self.config.services[container.origin.service].networks
            missing = {key for key in wanted if self.config.networks[key].name not in container.networks}
            if missing.intersection(map(keys.get, container.networks)):
                behind.append(container)
        return behind

    def stranded(self, services: Collection[str]) -> list[Container]:
        """Return the stopped containers, if one can't start because its network was removed.

        The others may share its namespace.
        """
        stopped = [container for container in self.containers_of(services) if not container.state.running]
        named = {endpoint.network_id for container in stopped for endpoint in container.networks.values()}
        present = {network.id for network in self.networks.values()}
        return stopped if named - present - {""} else []


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """The store's records of a project, and this `host`'s name there."""

    host: str
    stored: Application
    """A blank one before the first move."""
    runs_on: Mapping[str, list[str]] = field(default_factory=dict)
    """By service, the other hosts that have its containers. A host that is `down` still has their data."""
    down: Collection[str] = ()
    confined: Admission | None = None
    """This host's record, if it is confined."""
    missing_groups: Mapping[str, str] = field(default_factory=dict)
    """The error for each security group that only a label has."""
    groups: Sequence[Group] = ()
    pairs: Sequence[Connection] = ()
    """The security groups of its project in Plait, and the pair policies between them, by ids."""

    def live_hosts(self, service: str) -> set[str]:
        """Return the other hosts that run a service."""
        return set(self.runs_on.get(service, ())).difference(self.down)

    def other_hosts(self, scheduled: Collection[str]) -> set[str]:
        """Return the other hosts that run a service, or have one of these jobs, which show no container."""
        of_jobs = {host for job in self.stored.services if job.name in scheduled for host in job.hosts}
        return of_jobs.union(*self.runs_on.values()).difference(self.down, [self.host])


def is_retired(container: Container) -> bool:
    """Whether a container is as `steps.retire` leaves it."""
    return container.has_anonymous_volumes and not container.state.running and not container.restarts


def running(containers: Iterable[Container]) -> list[Container]:
    return [container for container in containers if container.state.running]


def services_of(containers: Iterable[Container]) -> list[str]:
    return sorted({container.origin.service for container in containers})
