"""Functions and chains in the files of `plait apply`."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.features import Placed
from plait.features.chains import model
from plait.features.chains.fields import ChainFields, FunctionFields
from plait.features.chains.model import Chain, Function, OnFailure
from plait.fields.table import settings_of
from plait.intent import Intent
from plait.manifest.kinds.objects import Entities, NamedObject, ObjectIndex, ObjectKey
from plait.model.entities import Port


@dataclass(frozen=True, kw_only=True)
class FunctionObject(FunctionFields, NamedObject):
    """A firewall or another function that a chain steers packets through."""

    kind, section = "function", "functions"
    entity, collection = Function, "functions"
    is_endpoint = True

    def _references(self) -> Iterator[tuple[ObjectKey, str]]:
        return ((ObjectKey("port", port), "members") for pair in self._pairs() for port in pair)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Function):
            members = (
                ":".join(entities.name(Port, port) for port in member.ports) for member in each.members
            )
            yield cls.of(each, entities, members=tuple(sorted(members)))

    def canonical(self, world: ObjectIndex) -> Self:
        return replace(self, members=tuple(sorted(self.members)))

    @property
    def opens(self) -> str | None:
        is_lenient = self.on_failure is OnFailure.BYPASS
        return "lets packets bypass it while no member is alive" if is_lenient else None

    def without(self, deleted: ObjectKey, *, returns: bool) -> Self:
        kept = (pair for pair in self._pairs() if deleted.name not in pair)
        return replace(self, members=tuple(map(":".join, kept)))

    async def create(self, intent: Intent) -> None:
        await intent.functions.create(self.name, self._pairs(), **settings_of(self))

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.functions.set(self.name, members=self._pairs(), **settings_of(self))

    def _pairs(self) -> list[tuple[str, str]]:
        return [model.member_ports(each) for each in self.members]


@dataclass(frozen=True, kw_only=True)
class ChainObject(ChainFields, NamedObject):
    """The packets between groups that pass functions."""

    kind, section = "chain", "chains"
    entity, collection = Chain, "chains"
    can_be_lifted = True
    fixed = ("position",)

    @property
    def closes(self) -> str:
        packets = f"{', '.join(self.ports) or 'all packets'} from {', '.join(self.from_)}"
        return f"steers {packets} to {', '.join(self.to)} through {', '.join(self.through)}"

    def claims(self) -> list[tuple[str, str]]:
        return [] if self.position is None else [("", f"position {self.position}")]


KINDS = [Placed(FunctionObject, before="floating address"), Placed(ChainObject, before="floating address")]
