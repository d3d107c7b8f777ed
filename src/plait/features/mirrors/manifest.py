"""Mirrors in the files of `plait apply`."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.features import Placed
from plait.features.mirrors.fields import MirrorFields
from plait.features.mirrors.model import Mirror
from plait.intent import Intent
from plait.manifest.kinds.objects import Entities, NamedObject, ObjectKey
from plait.model.entities import Network, Port


@dataclass(frozen=True, kw_only=True)
class MirrorObject(MirrorFields, NamedObject):
    """Copies of the packets of ports, for another port or a collector."""

    kind, section = "mirror", "mirrors"
    entity, collection = Mirror, "mirrors"
    exposes = True
    fixed = ("vni",)
    unordered = ("ports", "networks")

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.vni is None else (("", str(self.vni)),)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Mirror):
            yield cls.of(
                each,
                entities,
                ports=tuple(sorted(entities.name(Port, one.port) for one in each.sources if one.port)),
                networks=tuple(
                    sorted(entities.name(Network, one.id) for one in each.sources if not one.port)
                ),
                to=None if each.target is None else entities.name(Port, each.target.port),
            )

    def review(self, intent: Intent, project: Entities) -> Iterator[Exception]:
        for doubt in intent.mirrors.review(self.ports, self.networks):
            if self.name not in project.names(Mirror).values():
                yield doubt

    @property
    def opens(self) -> str | None:
        sources = ", ".join((*self.ports, *self.networks)) or "nothing"
        return f"copies the packets of {sources} to {self.to or self.collector}" if self.enabled else None

    def without(self, deleted: ObjectKey, *, returns: bool) -> Self | None:
        if not returns:
            return None
        return replace(
            self,
            ports=tuple(each for each in self.ports if ObjectKey("port", each) != deleted),
            networks=tuple(each for each in self.networks if ObjectKey("network", each) != deleted),
            to=None if ObjectKey("port", self.to or "") == deleted else self.to,
        )


KINDS = [Placed(MirrorObject)]
