"""Devices in the files of `plait apply`. A file has the public key, and so no secret."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.features import Placed
from plait.features.devices.fields import DeviceFields
from plait.features.devices.model import DEFAULT_GROUP, Device
from plait.features.devices.records import port_keys
from plait.fields.table import settings_of
from plait.intent import Intent
from plait.intent.closing import named_groups
from plait.manifest.kinds.endpoints import PortObject
from plait.manifest.kinds.objects import Entities, NamedObject, ObjectIndex
from plait.model.entities import Network, Port
from plait.model.security.policy import Group
from plait.store import keys


@dataclass(frozen=True, kw_only=True)
class DeviceObject(DeviceFields, NamedObject):
    """A WireGuard client that is a port of a network."""

    kind, section = "device", "devices"
    entity, collection = Device, "devices"
    exposes = True
    fixed = ("network",)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Device):
            port = entities.at(Port, keys.port(each.network, each.port))
            groups = (entities.name(Group, id) for id in (() if port is None else named_groups(port)))
            others = sorted(entities.name(Network, id) for id in each.other_networks)
            yield cls.of(each, entities, groups=_given(groups), other_networks=tuple(others))

    @classmethod
    def own_ports(cls, entities: Entities) -> Iterator[str]:
        ports = (entities.at(Port, key) for each in entities.own(Device) for key in port_keys(each))
        return (each.name for each in ports if each is not None)

    @property
    def own_port(self) -> PortObject:
        return PortObject(name=self.name, network=self.network, groups=self.groups)

    def without_cluster(self) -> Self:
        return replace(self, hosts=self.hosts or ("any",))

    def review(self, intent: Intent, project: Entities) -> Iterator[Exception]:
        for doubt in intent.devices.review(settings_of(self)["expires_at"]):
            if self.name not in project.names(Device).values():
                yield doubt

    def canonical(self, world: ObjectIndex) -> Self:
        return replace(
            self,
            groups=_given(self.groups),
            hosts=tuple(dict.fromkeys(self.hosts)),
            other_networks=tuple(sorted({*self.other_networks} - {self.network})),
        )

    @property
    def opens(self) -> str | None:
        return (
            f"admits the WireGuard key {self.public_key} to {', '.join((self.network, *self.other_networks))}"
        )

    async def create(self, intent: Intent) -> None:
        await intent.devices.create(self.name, groups=self.groups, **settings_of(self))

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.devices.set(self.name, groups=self.groups, **settings_of(self, but=self.fixed))


def _given(groups: Iterable[str]) -> tuple[str, ...]:
    """A device that is only in the default group was given none."""
    names = tuple(sorted(set(groups)))
    return () if names == (DEFAULT_GROUP,) else names


KINDS = [Placed(DeviceObject, before="connection")]
