"""The volumes and folders of an application, the machines that hold them, and the arrival of a service. Pure.

Rule 1: a volume has one record, whichever services mount it. It outlasts them while a machine has its files.
Rule 2: the holders follow from the services' copies (`service_data.py`), which agents of all versions write.
So `with_holders` is also the migration, and a reader needs no stored record to be current.
Rule 3: `arrival` decides for every start: by a move, by a move back, and by plain Docker.
Rule 4: a service needs the copy that it has used last, or else one that another service has lost, or else
that of a service with which it shares the volume.
Rule 5: a volume that its label declares as no data has no holders.

`docs/design/applications.md` has the reasons.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from plait.model.compose.applications import (
    Application,
    DataCopy,
    DataMount,
    DataVolume,
    Machine,
    VolumeHolder,
)
from plait.model.compose.service_data import ServiceData
from plait.model.compose.watched_files import digests_on, is_written, unchanged_digests

NO_DATA = "plait.no-data"
"""The label of a service with the paths that are no data, or of which each host has its own."""


def volume_name(service: str, mount: DataMount) -> str:
    """Return the `DataVolume.name` of a service's mount."""
    return mount.source or f"{service}:{mount.path}"


def data_among(application: Application, service: str, mounts: Iterable[DataMount]) -> list[DataMount]:
    """Return those of a service's mounts that are not declared as no data."""
    return [m for m in mounts if not application.volume_named(volume_name(service, m)).is_no_data]


def without_no_data(application: Application) -> Application:
    """Remove the declared mounts from the services' copies, and the copies that have no other."""
    copies = []
    for copy in application.data_copies:
        mounts = data_among(application, copy.service, map(copy.mount_at, copy.paths))
        if len(mounts) == len(copy.paths):
            copies.append(copy)
        elif mounts:
            copies.append(copy.with_mounts(mounts))
    return replace(application, data_copies=tuple(copies))


# -- holders


def with_holders(application: Application) -> Application:
    """Apply rules 1, 2 and 5."""
    uses = defaultdict[str, dict[Machine, list[tuple[DataCopy, DataMount]]]](dict)
    for copy in application.data_copies:
        for mount in map(copy.mount_at, copy.paths):
            uses[volume_name(copy.service, mount)].setdefault(copy.machine, []).append((copy, mount))
    volumes = []
    for name in sorted({*uses, *(volume.name for volume in application.volumes)}):
        volume = application.volume_named(name)
        known = {holder.machine: holder for holder in volume.holders}
        holders = [_holder(known.get(machine), used) for machine, used in uses[name].items()]
        if not volume.is_anonymous:
            hosts = {holder.host for holder in holders}
            holders += (
                replace(h, services=(), former_services=tuple(sorted({*h.services, *h.former_services})))
                for h in volume.holders
                if h.host not in hosts
            )
        holders = [] if volume.is_no_data else sorted(holders, key=lambda holder: holder.machine)
        if holders or volume.services:
            volumes.append(replace(volume, holders=tuple(holders)))
    return replace(application, volumes=tuple(volumes))


def _holder(known: VolumeHolder | None, used: Sequence[tuple[DataCopy, DataMount]]) -> VolumeHolder:
    """`used`: the copies of the services that have mounted the volume on one machine."""
    current = [(copy, mount) for copy, mount in used if not copy.is_outdated]
    copies = [copy for copy, _ in current or used]
    services, contents = tuple(sorted({copy.service for copy in copies})), [m.contents for _, m in current]
    replaced_at = known.replaced_at if known else 0
    if any(copy.taken_at > replaced_at for copy in copies):
        replaced_at = 0
    former = (
        {*known.former_services, *known.services} if known and {*services} <= {*known.services} else set()
    )
    former.difference_update(*((copy.service, *copy.former_names) for copy, _ in used))
    return VolumeHolder(
        host=copies[0].host,
        machine_id=copies[0].machine_id,
        services=services,
        former_services=tuple(sorted(former)),
        is_outdated=bool(replaced_at or not current),
        replaced_at=replaced_at,
        contents=max(filter(None, contents), key=lambda c: c.read_at) if current and all(contents) else None,
    )


def after_inspection(before: ServiceData, after: ServiceData) -> Application:
    """Return the application of `after`, in which an agent has recorded its containers' mounts.

    A volume outlasts a container that has lost it. A service that takes an existing one has no first hosts.
    """
    known, copies = with_holders(before.application), after.application.data_copies
    if not before.current and any(known.volume_named(mount.source).left for mount in after.mounts):
        copies = tuple(replace(c, first_hosts=()) if c.service == after.name else c for c in copies)
    return with_holders(replace(after.application, data_copies=copies, volumes=known.volumes))


def without_service(application: Application, service: str) -> Application:
    """Remove a service, and forget the copies that only it has used."""

    def without(names: Iterable[str]) -> tuple[str, ...]:
        return tuple(name for name in names if name != service)

    application = with_holders(application)
    volumes = tuple(
        replace(
            volume,
            services=volume.services and without(volume.services),
            holders=tuple(
                replace(h, services=without(h.services), former_services=without(h.former_services))
                for h in volume.holders
                if {*h.services, *h.former_services} != {service}
            ),
        )
        for volume in application.volumes
    )
    others = (other for other in application.services if other.name != service)
    return with_holders(replace(application, volumes=volumes).with_services(others))


# -- the decision


class Need(NamedTuple):
    """A volume whose data is on other machines, the `holders`. `mount` has the contents that they recorded.

    `is_further`: they go on using it, so this machine would have a further copy.
    """

    mount: DataMount
    volume: DataVolume
    holders: Sequence[VolumeHolder]
    is_further: bool

    @property
    def former_users(self) -> Iterator[tuple[str, str]]:
        """Each service that has the volume on a holder, though the files have taken it away, and its host."""
        for holder in self.holders:
            yield from ((name, holder.host) for name in holder.services if not self.volume.is_used_by(name))


@dataclass(frozen=True, slots=True)
class Arrival:
    """A service that is to start on a machine, and the volumes that it `needs` from others."""

    data: ServiceData
    machine: Machine
    needs: Sequence[Need]

    @property
    def hosts(self) -> list[str]:
        """The hosts that have the data."""
        holders = sorted({holder.host for need in self.needs for holder in need.holders})
        return holders or self.data.hosts

    @property
    def whereabouts(self) -> str:
        """Where the data is, for a message."""
        if self.machine.host in self.hosts or not self.hosts:
            return f"the machine that was {self.machine.host} before"
        return ", ".join(self.hosts)

    @property
    def is_further(self) -> bool:
        """Whether it takes over no data, because all holders keep theirs."""
        if self.needs:
            return all(need.is_further for need in self.needs)
        return self.data.is_further_host(self.machine.host)

    @property
    def needs_move(self) -> bool:
        """Whether it may start only after a move has checked the volumes.

        A host that was placed before any had data needs none. Neither does one that shares unchanged files.
        """
        if self.data.needs_move(self.machine):
            return True
        application = self.data.application
        needs = [
            n for n in self.needs if not (n.is_further and unchanged_digests(application, n.mount.source))
        ]
        return bool(needs) and not (self.is_further and self.data.is_further_host(self.machine.host))


def arrival(application: Application, service: str, machine: Machine, mounts: Iterable[DataMount]) -> Arrival:
    """Apply rules 3 and 4. `mounts`: the writable ones with which the service would start."""
    data = ServiceData(with_holders(without_no_data(application)), service)
    named = [mount for mount in data_among(application, service, mounts) if mount.source]
    sources, paths = {mount.source for mount in named}, {mount.path for mount in named}
    needs: dict[str, Need] = {}
    for mount in data.mounts:
        volume = data.application.volume_named(volume_name(service, mount))
        has_passed_on = volume.services and not volume.is_used_by(service)
        if has_passed_on and mount.source not in sources and mount.path not in paths:
            continue
        if need := _need(data, machine, mount, volume):
            needs[mount.path] = need
    recorded = {mount.source for mount in data.mounts}
    for mount in (mount for mount in named if mount.source not in recorded and mount.path not in needs):
        volume = data.application.volume_named(mount.source)
        if _is_unseen_successor(data, named, volume):
            volume = replace(volume, services=(service,))
        if need := _need(data, machine, mount, volume):
            needs[mount.path] = need
    return Arrival(data, machine, [needs[path] for path in sorted(needs)])


def _need(data: ServiceData, machine: Machine, mount: DataMount, volume: DataVolume) -> Need | None:
    def is_here(holders: Iterable[VolumeHolder]) -> bool:
        return any(holder.is_on(machine) for holder in holders)

    used, left = [holder for holder in volume.current if data.name in holder.services], volume.left
    replaced = [holder for holder in volume.holders if holder.replaced_at and data.name in holder.services]
    if holders := used or left or replaced:
        hosts = {holder.host for holder in holders}
        is_further = machine.host not in hosts and not hosts.isdisjoint(data.service.hosts)
        if is_here(holders) or (is_further and is_here(left)):
            return None
    else:
        holders = volume.current
        if not holders or is_here(holders) or f"{data.name}@{machine.host}" in volume.accepted:
            return None
        others = (holder for holder in holders if holder.host != machine.host)
        is_further = any(data.application.services_of(h.host).intersection(h.services) for h in others)
    if not used:  # Only the service's own record is in `mount`.
        mount = replace(mount, contents=holders[0].contents if len(holders) == 1 else None)
    if not is_further and _has_arrived(data.application, machine, mount):
        return None
    return Need(mount, volume, holders, is_further)


def _has_arrived(application: Application, machine: Machine, mount: DataMount) -> bool:
    """Whether a machine has taken these files over with another service, which may have written since."""
    copies, digest = application.data_copies, mount.contents and mount.contents.digest
    here = {copy.service for copy in copies if copy.machine == machine and not copy.is_outdated}
    taken = (m for copy in copies if copy.is_outdated and copy.service in here for m in copy.mounts)
    return any(
        m.source and m.source == mount.source and m.contents and m.contents.digest == digest != ""
        for m in taken
    )


def _is_unseen_successor(data: ServiceData, named: Iterable[DataMount], volume: DataVolume) -> bool:
    """Whether a service that no move has seen has just the mounts of another one, as after a rename."""
    application, own = data.application, {(mount.source, mount.path) for mount in named}
    users = (ServiceData(application, name) for holder in volume.current for name in holder.services)
    return application.service_named(data.name) is None and any(
        own == {(mount.source, mount.path) for mount in user.mounts if mount.source} for user in users
    )


def taken_over(
    data: ServiceData,
    machine: Machine,
    mounts: Collection[DataMount],
    *,
    now: float,
    term: int,
    apart_from: Collection[str] = (),
    is_confined: bool = False,
) -> ServiceData:
    """Give a machine a service's data, in these `mounts` of its files.

    The copies that another service has lost become outdated, unless it is among the running `apart_from`.
    A confined host may change neither the volumes' records nor the mounts of another host's copy.
    """
    sources = {mount.source for mount in mounts} - {""}

    def still_mounted(copy: DataCopy) -> list[DataMount]:
        return [mount for mount in map(copy.mount_at, copy.paths) if mount.source in (*sources, "")]

    stored, application = data.application, with_holders(data.application)
    # The former host keeps the volumes that the service leaves behind.
    leaving = [copy for copy in data.current if copy.mounts and copy.host not in data.service.hosts]
    copies = (
        c.with_mounts(still_mounted(c)) if c in leaving and not is_confined else c
        for c in application.data_copies
    )
    data = ServiceData(replace(application, data_copies=tuple(copies)), data.name)
    data = data.handed_to(machine, now=now, term=term, apart_from=apart_from)
    if own := data.copy_on(machine):
        data = data.left_on(machine, (*still_mounted(own), *mounts))
    if is_confined:
        return ServiceData(replace(data.application, volumes=stored.volumes), data.name)
    application = with_holders(data.application)
    replaced_at = max(1, int(now), *(copy.taken_at for copy in application.data_copies))

    def updated(volume: DataVolume, holder: VolumeHolder) -> VolumeHolder:
        if holder.is_on(machine):
            return replace(holder, is_outdated=False, replaced_at=0, former_services=())
        former = (name for name in holder.services if not volume.is_used_by(name))
        stays = holder.host in data.service.hosts or any(name in apart_from for name in former)
        if holder in volume.left and not stays:
            return replace(holder, is_outdated=True, replaced_at=replaced_at)
        return holder

    volumes = tuple(
        replace(v, holders=tuple(updated(v, holder) for holder in v.holders)) if v.name in sources else v
        for v in application.volumes
    )
    return ServiceData(replace(application, volumes=volumes), data.name)


# -- separate copies


class SeparateCopies(NamedTuple):
    """`services` that run on several `hosts`, each of which has its own `volumes`."""

    services: tuple[str, ...]
    hosts: tuple[str, ...]
    volumes: list[str]


def separate_copies(application: Application, runs_on: Mapping[str, Collection[str]]) -> list[SeparateCopies]:
    """Return those that nobody has declared or accepted. `runs_on`: by service, the hosts that run it."""
    volumes = defaultdict[tuple[tuple[str, ...], tuple[str, ...]], list[str]](list)
    for volume in with_holders(application).volumes:
        users = {(name, h.host) for h in volume.holders for name in h.services if not h.is_outdated}
        users = {(name, host) for name, host in users if host in runs_on.get(name, ())}
        services, hosts = {name for name, _ in users}, {host for _, host in users}
        digests = digests_on(application, hosts, volume.name)
        is_unwritten = not is_written(application, volume.name)
        is_alike = volume.needs_no_copy if "" in digests else is_unwritten or len(digests) == 1
        if len(hosts) > 1 and not (is_alike or {*volume.accepted}.issuperset(map("@".join, users))):
            volumes[tuple(sorted(services)), tuple(sorted(hosts))].append(volume.name)
    return [SeparateCopies(*users, names) for users, names in sorted(volumes.items())]
