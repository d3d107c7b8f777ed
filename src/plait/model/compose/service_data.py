"""The machines on which a service has used its volumes, and the containers that may answer. Pure.

`volumes.py` derives each volume's holders from these copies, and decides whether a service may start.

Data is the files in a writable volume or bind mount (`is_data`).

Rule 1: the first machine that runs a service with data has that data. A new placement does not move it.
Rule 2: another machine gets it only by a handover, which makes the former copy outdated.
Rule 3: a service that is placed on one host has one holder. No other copy starts or answers.
Rule 4: beside a placed host that has the data, each further host of the placement may have its own copy.
It starts only by a move, unless it was placed before any host had data: its move then had nothing to record.
Rule 5: a machine remembers its handover, and writes it again into a store from an older backup. It
forgets the handover if the operator gives up the recovery that came before it.
Rule 6: a new service on the volumes of one that has left the files gets that one's copies. While both names
are stored, a handover counts for both.
Rule 7: recorded contents hold until the service starts on that machine again.
Rule 8: a move records the mounts of jobs and hooks, because their containers may be gone within a moment.

`docs/design/applications.md` has the reasons.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from math import inf
from pathlib import PurePosixPath

from msgspec.structs import replace

from plait.migrations.data_copies import shared_by_path
from plait.model.compose.applications import Application, ApplicationService, DataCopy, DataMount, Machine
from plait.model.entities import Endpoint, Network

GUIDE = "docs/how-to/replace-server.md"
_OF_THE_SYSTEM = ("/dev", "/proc", "/sys", "/run", "/var/run", "/etc/localtime", "/etc/timezone")


def is_data(kind: str, source: str) -> bool:
    """Whether a writable mount keeps files for longer than its container."""
    if kind != "bind":
        return kind == "volume"
    return not source.endswith(".sock") and not any(map(PurePosixPath(source).is_relative_to, _OF_THE_SYSTEM))


def source_name(location: str, folder: str) -> str:
    """Return the `DataMount.source` of a volume or a path. Hosts may keep a project in different folders."""
    if folder and (path := PurePosixPath(location)).is_relative_to(folder):
        return f"./{'/'.join(path.relative_to(folder).parts)}"
    return location


@dataclass(frozen=True, slots=True)
class ServiceData:
    """A service's part of its application. The methods that change it return a new one."""

    application: Application
    name: str

    @property
    def service(self) -> ApplicationService:
        return self.application.service_named(self.name) or ApplicationService(name=self.name)

    @property
    def copies(self) -> list[DataCopy]:
        return [copy for copy in self.application.data_copies if copy.service == self.name]

    @property
    def current(self) -> list[DataCopy]:
        return [copy for copy in self.copies if not copy.is_outdated]

    @property
    def hosts(self) -> list[str]:
        """The hosts of the current copies."""
        return [copy.host for copy in self.current]

    @property
    def mounts(self) -> list[DataMount]:
        """The mounts of the current copies. Their contents are known only if there is one copy."""
        copies = self.current if len(self.current) == 1 else map(DataCopy.without_contents, self.current)
        by_path = {path: copy.mount_at(path) for copy in copies for path in copy.paths}
        return [by_path[path] for path in sorted(by_path)]

    @property
    def other_names(self) -> list[str]:
        """The stored services that are this one under another name, by rule 6."""
        current = [copy for copy in self.application.data_copies if not copy.is_outdated]
        own = {self.name}.union(*(copy.former_names for copy in self.current))
        return sorted({c.service for c in current if own & {c.service, *c.former_names}} - {self.name})

    @property
    def holder(self) -> DataCopy | None:
        """The copy of rule 3: that of the placed host, or else a former host's."""
        if len(self.service.hosts) != 1:
            return None
        return min(self.current, key=lambda copy: copy.host not in self.service.hosts, default=None)

    @property
    def is_left_behind(self) -> bool:
        """Whether it has data, but on none of its hosts."""
        return bool(self.current) and set(self.hosts).isdisjoint(self.service.hosts)

    def copy_on(self, machine: Machine) -> DataCopy | None:
        of_host = (copy for copy in self.copies if copy.host == machine.host)
        return next((copy for copy in of_host if copy.machine_id in (machine.id, "")), None)

    def mounts_on(self, machine: Machine) -> list[DataMount]:
        """Return the mounts of a machine's copy, without their contents."""
        own = self.copy_on(machine)
        return [*map(own.without_contents().mount_at, own.paths)] if own else []

    def of_hooks(self, machine: Machine) -> list[DataMount]:
        return [mount for mount in self.mounts_on(machine) if mount.is_of_hook]

    def whereabouts(self, machine: Machine) -> str:
        """Return where the data is, for a message on a machine that lacks it."""
        if machine.host in self.hosts and self.copy_on(machine) is None:
            return f"the machine that was {machine.host} before"
        return ", ".join(host for host in self.hosts if host != machine.host)

    # -- verdicts

    def is_further_host(self, host: str) -> bool:
        """Whether a host without the data is placed beside one that has it."""
        lacks_data = host in self.service.hosts and host not in self.hosts
        return lacks_data and bool(self.current) and not self.is_left_behind

    def is_late_host(self, host: str) -> bool:
        """Whether a further host was placed after the first deployment."""
        return self.is_further_host(host) and all(host not in copy.first_hosts for copy in self.current)

    def needs_move(self, machine: Machine) -> bool:
        """Whether the service must not start on a machine, by rules 2 and 4."""
        return self.needs_handover(machine) or self.is_late_host(machine.host)

    def needs_handover(self, machine: Machine) -> bool:
        """Whether a machine's copy is outdated, or would replace another one."""
        if not self.current or self.copy_on(machine) in self.current:
            return False
        return not self.is_further_host(machine.host) or self.copy_on(machine) is not None

    def is_superseded(self, machine: Machine) -> bool:
        """Whether a container that runs on a machine must not answer."""
        if self.holder is not None:
            return self.holder != self.copy_on(machine)
        if not self.service.hosts and self.copy_on(machine) is None:
            return False  # It ran on several hosts before the first of them recorded its data.
        return self.needs_handover(machine)

    def hides(self, endpoint: Endpoint, network: Network) -> bool:
        """Whether another host announces a superseded container. Endpoints show no machine, only a host."""
        if network.project != self.application.project or not self._is_container(endpoint, network):
            return False
        known = (copy.machine for copy in self.copies if copy.host == endpoint.host)
        return self.is_superseded(next(known, Machine(endpoint.host, "")))

    def _is_container(self, endpoint: Endpoint, network: Network) -> bool:
        """Compose names a container PROJECT-SERVICE-NUMBER, unless it has a `container_name`."""
        name = self.name.lower()
        matches = (re.fullmatch(rf"(.+)[-_]{re.escape(name)}[-_]\d+", own) for own in endpoint.names)
        if projects := [match[1] for match in matches if match]:
            return self.application.name.lower() in projects
        service = self.service
        if service.grant is None or network.name not in service.networks or name not in endpoint.names:
            return False
        return any(given.lower() in endpoint.names for given in service.grant.names)

    # -- changes

    def handed_to(
        self, machine: Machine, *, now: float, term: int, apart_from: Collection[str] = ()
    ) -> "ServiceData":
        """Apply rule 2 or 4. The other hosts of the placement keep their copies.

        `apart_from`: those of the `other_names` that keep their own data.
        """
        own = DataCopy(service=self.name, host=machine.host, machine_id=machine.id).with_mounts(self.mounts)
        own = own.without_contents() if any(c.mounts for c in self.current) else replace(own, mounts=())
        if self.is_further_host(machine.host):  # It replaces no copy, not even in an older store.
            return self._with_copy(own, staying=self.hosts)
        names = tuple(name for name in self.other_names if name not in apart_from)
        own = replace(own, taken_at=max(int(now), self._last_taken_at + 1), term=term, former_names=names)
        application = self._with_copy(own, staying=self.service.hosts).application
        for other in (ServiceData(self.application, name) for name in names):
            if other.is_covered_by(self.mounts):
                former = ServiceData(application, other.name)
                application = former._with_copy(replace(own, service=other.name), staying=()).application
        return ServiceData(application, self.name)

    def succeeding(self, former: "ServiceData", mounts: Collection[DataMount]) -> "ServiceData":
        """Apply rule 6 if one of this service's `mounts` has data of the `former` one."""
        if not any(_shared(copy, mounts) for copy in former.current):
            return self
        copies = {copy.host: copy for copy in self.copies}
        for copy in former.copies:
            own = copies.get(copy.host)
            if own is None or own.is_outdated:
                own = replace(copy, service=self.name, mounts=())
            names = tuple(sorted({*own.former_names, former.name, *former.other_names} - {self.name}))
            copies[copy.host] = replace(own, former_names=names).with_mounts(
                (*own.mounts, *_shared(copy, mounts))
            )
        return self._with_copies(copies.values())

    def is_covered_by(self, mounts: Collection[DataMount]) -> bool:
        """Whether these mounts have all of its volumes and folders that have a name."""
        sources = {mount.source for mount in mounts}
        return all(mount.source in sources for mount in self.mounts if mount.source)

    def left_on(self, machine: Machine, mounts: Iterable[DataMount]) -> "ServiceData":
        """Record the contents with which the service has stopped, unless another machine has its data."""
        own = self.copy_on(machine) or DataCopy(service=self.name, host=machine.host, machine_id=machine.id)
        if self.current and own not in self.current:
            return self
        return self._with_copy(own.with_mounts(mounts), staying=self.hosts)

    def mounted(self, machine: Machine, mounts: Iterable[DataMount], *, started_at: float) -> "ServiceData":
        """Record the sources of a machine's containers, and apply rule 7 to their last start."""
        own, by_path = self.copy_on(machine), {mount.path: mount for mount in mounts}
        if own is None or own.is_outdated or by_path.keys() != {*own.paths}:
            return self
        by_path |= {
            mount.path: mount
            for mount in map(own.mount_at, own.paths)
            if mount.contents and mount.contents.read_at > started_at
        }
        return self._with_copy(own.with_mounts(by_path.values()), staying=self.hosts)

    def with_passing(self, machine: Machine, mounts: Collection[DataMount]) -> "ServiceData":
        """Apply rule 8: record these mounts as if a container ran with them."""
        if {*mounts} == {*self.mounts_on(machine)}:
            return self
        data = self.observed(machine, [mount.path for mount in mounts], runs=True)
        return data.mounted(machine, mounts, started_at=inf)

    def remembering(self, own: DataCopy) -> "ServiceData":
        """Apply rule 5."""
        if own.taken_at <= self._last_taken_at:
            return self
        return self._with_copy(own, staying=self.service.hosts if own.host in self.service.hosts else ())

    def observed(self, machine: Machine, paths: Collection[str], *, runs: bool) -> "ServiceData":
        """Apply rules 1 and 4 to the containers that have run on a machine, with data at `paths`."""
        is_placed = machine.host in self.service.hosts
        if self.is_superseded(machine) or not (runs or (is_placed and paths)):
            return self
        if self.is_late_host(machine.host) and not runs:
            return self  # Its container is left from an earlier time.
        if not paths:  # A new version has no volume any more.
            return self._with_copies(copy for copy in self.copies if copy != self.copy_on(machine))
        own = self.copy_on(machine) or DataCopy(service=self.name, host=machine.host, machine_id=machine.id)
        if own.is_outdated and not (runs and is_placed):
            return self
        is_alone = runs and self.service.hosts == (machine.host,)
        own = replace(own, machine_id=machine.id, paths=tuple(sorted(paths)), is_outdated=False)
        if is_placed:
            others = (host for host in self.service.hosts if host != machine.host)
            first_hosts = tuple(host for host in others if not self.current or host in own.first_hosts)
            own = replace(own, first_hosts=first_hosts)
        if is_alone and {*self.hosts} - {machine.host}:
            return self._with_copy(replace(own, taken_at=self._last_taken_at + 1), staying=())
        return self._with_copy(own, staying=self.hosts)

    def also_on(self, hosts: Collection[str]) -> "ServiceData":
        """Add the placed hosts that run the service, and whose agents may be too old to record that.

        They are no first hosts, because they may have run it before they were placed.
        """
        unrecorded = {*hosts}.intersection(self.service.hosts) - {copy.host for copy in self.copies}
        further = (
            replace(copy, host=host, machine_id="", first_hosts=())
            for copy in self.current[:1]
            for host in unrecorded
        )
        known = (
            replace(copy, first_hosts=tuple(host for host in copy.first_hosts if host not in unrecorded))
            for copy in self.copies
        )
        return self._with_copies((*known, *further))

    @property
    def _last_taken_at(self) -> int:
        return max((copy.taken_at for copy in self.copies), default=0)

    def _with_copy(self, own: DataCopy, *, staying: Collection[str]) -> "ServiceData":
        """Replace a host's copy. Those of all hosts that are not `staying` become outdated."""
        copies = [own]
        for copy in self.copies:
            if copy.host == own.host:
                continue
            copies.append(copy if copy.host in staying else replace(copy, is_outdated=True))
        return self._with_copies(copies)

    def _with_copies(self, copies: Iterable[DataCopy]) -> "ServiceData":
        if self.application.service_named(self.name) is None:
            return self
        others = (copy for copy in self.application.data_copies if copy.service != self.name)
        ordered = sorted((*others, *copies), key=lambda copy: (copy.service, copy.host))
        return ServiceData(replace(self.application, data_copies=tuple(ordered)), self.name)


def _shared(copy: DataCopy, mounts: Collection[DataMount]) -> list[DataMount]:
    """Return the `mounts` that have data of a copy."""
    if not copy.mounts:
        return shared_by_path(copy, mounts)
    contents = {mount.source: mount.contents for mount in copy.mounts if mount.source}
    return [replace(mount, contents=contents[mount.source]) for mount in mounts if mount.source in contents]
