"""The facts about an application's volumes that only a move has: its files, and its host's disk. Pure.

Rule 1: one service's label declares a volume for all, except for one whose image may have a `VOLUME` there.
Rule 2: the user accepts separate copies by `--accept-data`. The word covers the services and hosts of that
moment, while they stay placed.
Rule 3: a service that takes the volumes of one that has left the files gets its copies, so that a handover
also cuts off the former name.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from plait.model.compose.applications import (
    Application,
    DataContents,
    DataCopy,
    DataMount,
    DataVolume,
    Machine,
    VolumeHolder,
)
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import volume_name, with_holders, without_no_data


class MountInFiles(NamedTuple):
    """A writable mount of a service. `is_declared`: by its label. `is_of_image` None: unknown."""

    service: str
    mount: DataMount
    is_declared: bool = False
    is_of_image: bool | None = None

    @property
    def volume(self) -> str:
        return volume_name(self.service, self.mount)


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeFacts:
    """`services`: all of the files.

    `settled`: those that run already where they belong. `running`: all that run on other hosts.
    `accepted` and `contents` have the names of volumes, the latter of this `machine`.
    """

    machine: Machine
    services: Collection[str]
    mounts: Sequence[MountInFiles] = ()
    settled: Collection[str] = ()
    running: Collection[str] = ()
    accepted: Collection[str] = ()
    contents: Mapping[str, DataContents | None] = field(default_factory=dict)
    """The contents of the measured volumes; None if one is missing."""

    def apply(self, placed: Application) -> Application:
        """Return an application, which has its new placement already, with these facts."""
        placed = with_holders(placed)
        names = sorted({*(mount.volume for mount in self.mounts), *(v.name for v in placed.volumes)})
        volumes = tuple(self._described(placed, placed.volume_named(name)) for name in names)
        placed = self._with_successors(without_no_data(replace(placed, volumes=volumes)))
        here = placed.services_of(self.machine.host).intersection(self.services)
        copies = tuple(self._in_use(placed, copy, here) for copy in placed.data_copies)
        lasting = [service for service in placed.services if self._lasts(ServiceData(placed, service.name))]
        return with_holders(replace(placed, data_copies=copies).with_services(lasting))

    def _in_use(self, placed: Application, copy: DataCopy, here: Collection[str]) -> DataCopy:
        """Recorded contents end when the service returns, or when another one takes its volume."""
        volumes = (placed.volume_named(mount.source) for mount in copy.mounts if mount.source)
        takers = {name for v in volumes if not v.is_used_by(copy.service) for name in v.services or ()}
        is_used = copy.host == self.machine.host and not {copy.service, *takers}.isdisjoint(here)
        if not (is_used and any(mount.contents for mount in copy.mounts)):
            return copy
        # The move's last look ends, too, because a host without an agent would never repeat it.
        return replace(copy.without_contents(), watched=tuple(f for f in copy.watched if f.is_written))

    def _described(self, placed: Application, volume: DataVolume) -> DataVolume:
        mounts = [mount for mount in self.mounts if mount.volume == volume.name]
        services = {mount.service for mount in mounts}
        if volume.is_anonymous and (owner := volume.name.partition(":")[0]) in self.services:
            services.add(owner)  # This host may lack the image that declares it.
        seen = {mount.service: mount.is_of_image for mount in mounts if mount.is_of_image is not None}
        known = dict.fromkeys(services.intersection(volume.plain), False) | dict.fromkeys(
            volume.of_images, True
        )
        of_images, plain = (
            {name for name, has in (known | seen).items() if has is it} for it in (True, False)
        )
        unseen = {name for holder in volume.holders for name in holder.services} - plain
        declaring = {mount.service for mount in mounts if mount.is_declared}
        users = {f"{name}@{host}" for name in services for host in ServiceData(placed, name).service.hosts}
        accepted = users if volume.name in self.accepted else users.intersection(volume.accepted)
        is_spread = len({user.partition("@")[2] for user in accepted}) > 1
        contents = self.contents.get(volume.name)
        return replace(
            volume,
            services=tuple(sorted(services)),
            holders=tuple(filter(None, (self._measured(volume, holder) for holder in volume.holders))),
            is_no_data=bool(declaring) and declaring >= services & (of_images | unseen),
            of_images=tuple(sorted(of_images)),
            plain=tuple(sorted(plain)),
            accepted=tuple(sorted(accepted)) if is_spread else (),
            needs_no_copy=contents.is_remote if contents else volume.needs_no_copy,
        )

    def _measured(self, volume: DataVolume, holder: VolumeHolder) -> VolumeHolder | None:
        """A copy that no container uses ends with its files."""
        if holder.services or not holder.is_on(self.machine) or volume.name not in self.contents:
            return holder
        if (contents := self.contents[volume.name]) is None or contents.is_empty:
            return None
        is_known = holder.contents and holder.contents == replace(contents, read_at=holder.contents.read_at)
        return holder if is_known else replace(holder, contents=contents)

    def _mounts_of(self, *services: str) -> list[DataMount]:
        return [mount.mount for mount in self.mounts if mount.service in services]

    def _with_successors(self, placed: Application) -> Application:
        """Apply rule 3."""
        gone = sorted({copy.service for copy in placed.data_copies}.difference(self.services))
        for name in sorted(self.services):
            data = ServiceData(placed, name)
            if not (data.current or name in self.running or name in self.settled):
                for former in gone:
                    data = data.succeeding(ServiceData(placed, former), self._mounts_of(name))
                placed = data.application
        return placed

    def _lasts(self, data: ServiceData) -> bool:
        """A service that has left the files stays for its hosts, and for data that no successor has."""
        if data.name in self.services or data.service.hosts:
            return True
        taken = self._mounts_of(*data.other_names)
        is_renamed = bool(taken) and data.is_covered_by(taken) and data.name not in self.running
        return bool(data.current) and not is_renamed
