"""An application: the services of a Compose project, and the hosts that each belongs to. Pure.

Plait starts no container by this record. Compose deploys, and a host refuses the services of other hosts.
"""

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from enum import StrEnum
from typing import ClassVar, NamedTuple, Self

import msgspec
from msgspec.structs import replace

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.cluster.grants import Grant
from plait.model.entities import DEFAULT_PROJECT, Port, ProjectObject
from plait.model.security.policy import Action, Group

MAX_SERVICES = 500
HOOK = "pre_start"
"""It precedes the path of a mount that only a service's hook has, as in `pre_start/cache`."""
_LAST_DATE_S = 2**37


class Mode(StrEnum):
    """A server always runs, and a job ends. An optional service needs no host. An unseen one has no port."""

    SERVER = "server"
    JOB = "job"
    OPTIONAL = "optional"
    UNSEEN = "unseen"


def service_name(text: str) -> str:
    """Return the name of a service of Compose. Raises Invalid."""
    if "/" in text or not checks.is_workload(text):
        raise Invalid(f"service {text[:100]!r} is not a name", "write it as the Compose file does")
    return text


class ApplicationService(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A service without `hosts` is not placed, and may start anywhere.

    `networks` and `groups`: the names of its networks, and those in its labels, at the last move.
    `grant`: all else that its containers need on a confined host.
    """

    name: str
    hosts: tuple[str, ...] = ()
    mode: Mode = Mode.SERVER
    networks: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    grant: Grant | None = None

    def __post_init__(self) -> None:
        service_name(self.name)
        for host in self.hosts:
            checks.name(host, "host")

    def at(self, hosts: Iterable[str]) -> Self:
        return replace(self, hosts=tuple(sorted(set(hosts))))

    def is_refused_on(self, host: str) -> bool:
        return bool(self.hosts) and host not in self.hosts


class Machine(NamedTuple):
    """A host with one installation of Docker. A reinstalled host keeps its name, but gets another `id`."""

    host: str
    id: str


class DataContents(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The files of a mount at `read_at`. Times are seconds since 1970, by the clock of their host.

    `changed_at`: that of the newest file. `is_partial`: there may be more. `is_remote`: it is another
    machine's storage, and was not read. `digest`: equal for a copy of the same files; "" if some are unread.
    `is_text` is only stored: a manager of version 0.5 refuses a confined host's write that drops it.
    """

    read_at: float = 0
    files: int = 0
    size_bytes: int = 0
    changed_at: int = 0
    is_partial: bool = False
    is_text: bool = False
    is_remote: bool = False
    digest: str = ""

    @property
    def is_empty(self) -> bool:
        return not (self.files or self.is_remote)

    def __str__(self) -> str:
        if not self.files:
            return "remote storage" if self.is_remote else "no files"
        if self.is_partial and not (self.size_bytes or self.changed_at):
            return "files that can't be read"
        date = datetime.fromtimestamp(min(max(self.changed_at, 0), _LAST_DATE_S), UTC)
        size = f"{self.size_bytes:,} bytes in {self.files:,} file{'' if self.files == 1 else 's'}"
        return f"{'at least ' if self.is_partial else ''}{size}, changed {date:%Y-%m-%d %H:%M:%S} UTC"


class DataMount(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A writable mount at a container's `path`. `contents`: when its service left the host; None: unknown.

    `source`: a volume's name, a path of the host, or "./PATH" in the project's folder; "" if it has no name.
    """

    path: str
    source: str = ""
    contents: DataContents | None = None

    @property
    def is_of_hook(self) -> bool:
        return self.path.startswith(HOOK)

    def __str__(self) -> str:
        return repr(f"{self.source}:{self.path}" if self.source else self.path)


class WatchedFiles(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A bind mount as its host has last seen it (`watched_files.py`). `source`: as in `DataMount`.

    `digest`: as in `DataContents`, or "remote"; "" if it is not compared.
    `is_written`: a service may have changed it.
    """

    source: str
    inode: int = 0
    digest: str = ""
    is_written: bool = False


class DataCopy(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The data of a service on one machine, at these `paths` of its containers (`service_data.py`).

    `machine_id` "": another host has recorded it, and any machine of that name counts.
    `taken_at`: when it has replaced another copy, in seconds since 1970, and later than all earlier ones.
    `term`: the number of the cluster's recoveries at that time.
    `first_hosts`: the other hosts of the service when its data was first recorded, while they stay placed.
    `mounts`: the volumes and folders at the `paths`. `former_names`: the service's names before a rename.
    `watched`: those of the mounts that are files or folders of the host.
    """

    service: str
    host: str
    machine_id: str
    paths: tuple[str, ...] = ()
    taken_at: int = 0
    term: int = 0
    first_hosts: tuple[str, ...] = ()
    is_outdated: bool = False
    mounts: tuple[DataMount, ...] = ()
    former_names: tuple[str, ...] = ()
    watched: tuple[WatchedFiles, ...] = ()

    def __post_init__(self) -> None:
        checks.name(self.host, "host")

    @property
    def machine(self) -> Machine:
        return Machine(self.host, self.machine_id)

    def mount_at(self, path: str) -> DataMount:
        return next((mount for mount in self.mounts if mount.path == path), DataMount(path=path))

    def with_mounts(self, mounts: Iterable[DataMount]) -> Self:
        by_path = {mount.path: mount for mount in mounts}
        paths = tuple(sorted(by_path))
        return replace(self, paths=paths, mounts=tuple(by_path[path] for path in paths))

    def without_contents(self) -> Self:
        return replace(self, mounts=tuple(replace(mount, contents=None) for mount in self.mounts))


class VolumeHolder(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A machine that has a copy of a volume, and the `services` whose containers have it there.

    `former_services`: those that have lost it there, until another one takes it.
    `replaced_at`: when another service has taken the volume over elsewhere, as `DataCopy.taken_at`.
    `contents`: as they were when its last container had stopped; None: unknown.
    """

    host: str
    machine_id: str = ""
    services: tuple[str, ...] = ()
    former_services: tuple[str, ...] = ()
    is_outdated: bool = False
    replaced_at: int = 0
    contents: DataContents | None = None

    def __post_init__(self) -> None:
        checks.name(self.host, "host")

    @property
    def machine(self) -> Machine:
        return Machine(self.host, self.machine_id)

    def is_on(self, machine: Machine) -> bool:
        return self.host == machine.host and self.machine_id in (machine.id, "")


class DataVolume(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A volume or a folder (`volumes.py`). `name`: its `DataMount.source`, or SERVICE:PATH if it has none.

    Moves write all fields but the `holders` (`volume_files.py`).
    `services`: those that mount it in the Compose files; None until a move has seen these.
    `of_images`: all whose image had a `VOLUME` there. `plain`: those whose image is known to have none.
    `is_no_data`: a label declares that. `needs_no_copy`: it is remote storage.
    `accepted`: each SERVICE@HOST that has a separate copy on purpose.
    `checkout` is only stored, as `DataContents.is_text` is.
    """

    name: str
    services: tuple[str, ...] | None = None
    holders: tuple[VolumeHolder, ...] = ()
    of_images: tuple[str, ...] = ()
    plain: tuple[str, ...] = ()
    is_no_data: bool = False
    needs_no_copy: bool = False
    accepted: tuple[str, ...] = ()
    checkout: str | None = None

    @property
    def is_anonymous(self) -> bool:
        return ":" in self.name.partition("/")[0]

    @property
    def current(self) -> list[VolumeHolder]:
        return [holder for holder in self.holders if not holder.is_outdated]

    @property
    def left(self) -> list[VolumeHolder]:
        """The current copies that have lost a service, or that one uses only by earlier files."""
        return [h for h in self.current if h.former_services or not all(map(self.is_used_by, h.services))]

    def is_used_by(self, service: str) -> bool:
        return self.services is None or service in self.services


def project_option(project: str) -> str:
    """Return the option that commands in a project need, behind a space."""
    return "" if project == DEFAULT_PROJECT else f" --project {project}"


class Application(ProjectObject, frozen=True, kw_only=True, gc=False):
    """`name` is that of the Compose project. A move places new services on the `default_hosts`.

    `data_copies` are no field of their services, because agents of 0.5.0 read and write them here.
    `ended_at`: when it was ended, in seconds since 1970. No host compares that with its own clock.
    `ended_on`: the hosts on which alone it was ended, each with that time. `ended_containers`: the ids of all
    that those hosts had then. `is_retired`: they have removed it, and the record stays for its `volumes`.
    """

    kind: ClassVar[str] = "application"

    id: str
    name: str
    project: str = DEFAULT_PROJECT
    services: tuple[ApplicationService, ...] = ()
    default_hosts: tuple[str, ...] = ()
    data_copies: tuple[DataCopy, ...] = ()
    volumes: tuple[DataVolume, ...] = ()
    ended_at: float = 0
    ended_on: tuple[tuple[str, float], ...] = ()
    ended_containers: tuple[str, ...] = ()
    is_retired: bool = False

    def __post_init__(self) -> None:
        checks.name(self.id, "application id")
        checks.name(self.name, self.kind)
        checks.name(self.project, "project")
        checks.at_most(MAX_SERVICES, self.services, "services", f"application {self.name!r}")
        for host in self.default_hosts:
            checks.name(host, "host")

    @property
    def hosts(self) -> set[str]:
        return {host for service in self.services for host in service.hosts}

    @property
    def is_ended(self) -> bool:
        """Whether the record has no placement since an end."""
        is_marked = self.ended_at or self.ended_on or self.is_retired
        return bool(is_marked) and not (self.services or self.default_hosts)

    @property
    def has_end(self) -> bool:
        """Whether any host is to remove its part."""
        return bool(self.ended_on or (self.ended_at and self.is_ended))

    @property
    def has_only_volumes(self) -> bool:
        return self.is_ended and not self.has_end

    def ends_on(self, host: str, containers: Iterable[str] = ()) -> bool:
        """Whether a host is to remove its part. `containers`: their ids. A further one cancels that."""
        is_named = host in dict(self.ended_on) or bool(self.ended_at and self.is_ended)
        return is_named and host not in self.hosts and {*containers} <= {*self.ended_containers}

    @property
    def hosts_with_data(self) -> set[str]:
        holders = (holder.host for volume in self.volumes for holder in volume.holders)
        return {*holders, *(copy.host for copy in self.data_copies)}

    @property
    def project_option(self) -> str:
        """The option that commands about it need, behind a space."""
        return project_option(self.project)

    def service_named(self, name: str) -> ApplicationService | None:
        return next((service for service in self.services if service.name == name), None)

    def volume_named(self, name: str) -> DataVolume:
        """Return its record, or a blank one."""
        return next((volume for volume in self.volumes if volume.name == name), DataVolume(name=name))

    def services_of(self, host: str) -> set[str]:
        return {service.name for service in self.services if host in service.hosts}

    def workload(self, service: str) -> str:
        """Return the `Port.workload` of a service's containers."""
        return f"{self.name}/{service}"

    def grant_of(self, service: ApplicationService) -> Grant:
        """Return the grant that a confined host has while the service is placed on it."""
        further = service.grant or Grant()
        return replace(
            further,
            project=self.project,
            networks=service.networks,
            groups=(*service.groups, *further.groups),
            workloads=(self.workload(service.name),),
        )

    def with_services(self, services: Iterable[ApplicationService]) -> Self:
        """Return it with exactly these services. Of two with one name, the later counts."""
        by_name = {service.name: service for service in services}
        copies = tuple(copy for copy in self.data_copies if copy.service in by_name)
        return replace(self, services=tuple(by_name[name] for name in sorted(by_name)), data_copies=copies)

    def with_host(self, host: str, services: Collection[str], *, is_default: bool = False) -> Self:
        """Return it with exactly these of its services on a host. Other hosts keep theirs."""

        def hosts(before: Iterable[str], is_among: bool) -> tuple[str, ...]:
            return tuple(sorted({*before, host} if is_among else {*before} - {host}))

        placed = (service.at(hosts(service.hosts, service.name in services)) for service in self.services)
        return replace(self, services=tuple(placed), default_hosts=hosts(self.default_hosts, is_default))


def running_ports(application: Application, ports: Iterable[Port]) -> dict[str, list[Port]]:
    """Return the ports of each service, also of one that the record lacks. `compose run` does not count."""
    running: dict[str, list[Port]] = {service.name: [] for service in application.services}
    for port in ports:
        name, _, service = (port.workload or "").partition("/")
        is_own = service and port.host and (port.project, name) == (application.project, application.name)
        if is_own and not port.shown_name.startswith(f"{name}-{service}-run-"):
            running.setdefault(service, []).append(port)
    return dict(sorted(running.items()))


def by_application(ports: Iterable[Port]) -> dict[str, list[Port]]:
    """Return the ports of one project by the first part of their workloads."""
    own: dict[str, list[Port]] = {}
    for port in ports:
        own.setdefault((port.workload or "").partition("/")[0], []).append(port)
    return own


def hosts_of(ports: Iterable[Port]) -> list[str]:
    return sorted({port.host for port in ports if port.host})


def open_services(application: Application, ports: Iterable[Port], groups: Iterable[Group]) -> list[str]:
    """Return the running services that no group closes, if the application is closed.

    It is closed if most of its running services are. A group for the database alone does not close it.
    """
    closing = {group.id for group in groups if Action.DENY in (group.ingress, group.egress)}
    running = {name: own for name, own in running_ports(application, ports).items() if own}
    unfiltered = [name for name, own in running.items() if all(closing.isdisjoint(p.groups) for p in own)]
    return unfiltered if 2 * len(unfiltered) < len(running) else []
