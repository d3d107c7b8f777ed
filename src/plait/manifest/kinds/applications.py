"""Applications, and the hosts of their services."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Self

from plait.fields import table
from plait.fields.table import option
from plait.intent import Intent
from plait.manifest.kinds.objects import Entities, NamedObject
from plait.model.compose.applications import Application, Mode, service_name


@dataclass(frozen=True, kw_only=True)
class ApplicationObject(NamedObject):
    """A Compose project, whose services start only on their own hosts."""

    kind, section = Application.kind, "applications"
    entity, collection = Application, "applications"
    unordered = ("default_hosts",)

    default_hosts: tuple[str, ...] = option(
        (), "Hosts on which 'plait docker move' places a new service.", table.name
    )

    @classmethod
    def _records(cls, entities: Entities) -> Iterator[tuple[str, Any]]:
        return (("", one) for one in entities.own(Application) if not one.has_only_volumes)


@dataclass(frozen=True, kw_only=True)
class PlacementObject(NamedObject):
    """A service of a Compose project, and its hosts."""

    kind, section, part_of, shorthand = "placement", "placement", Application.kind, "hosts"
    unordered = ("hosts",)

    hosts: tuple[str, ...] = option((), "The only hosts on which it starts [any].", table.name)
    mode: Mode = option(
        Mode.SERVER, "Only a server has to run; 'plait docker move' sets it.", is_pruned=False
    )

    @classmethod
    def check_name(cls, name: str) -> None:
        service_name(name)

    @classmethod
    def _records(cls, entities: Entities) -> Iterator[tuple[str, Any]]:
        return ((owner.name, service) for owner in entities.own(Application) for service in owner.services)

    async def create(self, intent: Intent) -> None:
        await intent.applications.place(self.owner, self.name, self.hosts, mode=self.mode)

    async def update(self, intent: Intent, before: Self) -> None:
        await self.create(intent)

    async def delete(self, intent: Intent) -> None:
        await intent.applications.forget(self.owner, self.name)
