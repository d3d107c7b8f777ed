"""The connections within a project that applied files expect never to pass. Pure.

No host enforces this record. It only shows that a drop is intended, so that it sends no notification.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import ClassVar, NamedTuple, Self

import msgspec
from msgspec.structs import replace

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.containers import names_container
from plait.model.entities import Entity, Port
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol

MAX_EXPECTED = 1000
"""With this limit the record fits into one commit."""


class SeenEnd(NamedTuple):
    """One end of a dropped connection. `groups`: the names of its port's security groups."""

    workload: str
    address: str
    port: Port
    groups: Collection[str]


class NamedEnd(msgspec.Struct, frozen=True, omit_defaults=True):
    """A name or a prefix. `kind`: "group", "container" or "port"; "" for all of these."""

    name: str
    kind: str = ""

    def covers(self, end: SeenEnd) -> bool:
        kinds = {
            "group": self.name in end.groups,
            "container": self.name == end.workload or names_container(self.name, end.port),
            "port": self.name == end.port.name,
        }
        if self.kind:
            return kinds.get(self.kind, False)
        with suppress(Invalid):
            return span(str(checks.prefix(self.name))).covers(span(end.address))
        return any(kinds.values())


class ExpectedDrop(msgspec.Struct, frozen=True, omit_defaults=True):
    """`stated`: the source as the file has it. `ports`: a closed range; None: all."""

    stated: str
    source: NamedEnd
    destination: NamedEnd
    protocol: Protocol = Protocol.ANY
    ports: tuple[int, int] | None = None

    def covers(self, source: SeenEnd, destination: SeenEnd, protocol: Protocol, number: int) -> bool:
        first, last = self.ports or (number, number)
        is_traffic = self.protocol in (Protocol.ANY, protocol) and first <= number <= last
        return is_traffic and self.source.covers(source) and self.destination.covers(destination)


class ExpectedDrops(Entity, frozen=True, kw_only=True, gc=False):
    """Those of one project, the latest first."""

    kind: ClassVar[str] = "list of expected drops"

    drops: tuple[ExpectedDrop, ...] = ()

    def restated(self, sources: Collection[str], drops: Iterable[ExpectedDrop]) -> Self:
        """Return it with exactly these drops for some sources. Other files may have stated the others."""
        new, former = dict.fromkeys(drops), [drop for drop in self.drops if drop.stated in sources]
        if new.keys() == {*former}:
            return self
        return replace(self, drops=(*new, *(drop for drop in self.drops if drop.stated not in sources)))
