"""Mirrors: copies of the packets of ports, for another port or for a collector outside of Plait.

Mirror      its sources, the direction, and where copies go
Mirroring   the part of a mirror that concerns one network, for the agents that follow the network
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import ClassVar

import msgspec

from plait.features import FeatureKey
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, MAX_VNI, Entity, Port, ProjectObject
from plait.model.underlay.collectors import Collector, collector

MIRRORS_ON = FeatureKey("mirrors on")
"""A view's sets of the mirrors that concern each network."""

MAX_SOURCES = 24
MAX_NETWORKS = 8
"""The networks that the sources of one mirror may be in. Each has a record, and all are in one commit."""


class MirrorDirection(StrEnum):
    """The packets that are copied: those that a source receives (`ingress`), sends (`egress`), or both."""

    BOTH = "both"
    INGRESS = "ingress"
    EGRESS = "egress"


class MirrorEnd(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, order=True):
    """A source or target of a mirror: one port of a network, or without `port` all of the project's there."""

    network: str
    port: str = ""

    @property
    def id(self) -> str:
        return self.port or self.network


class _MirrorSettings(Entity, frozen=True, kw_only=True, gc=False):
    """The fields of a mirror that agents need. `vni` is of the same space as those of networks.

    Copies go to the port `target` or to `collector` (`Collector.url`); with neither, nothing is copied.
    """

    vni: int
    project: str = DEFAULT_PROJECT
    sources: tuple[MirrorEnd, ...] = ()
    direction: MirrorDirection = MirrorDirection.BOTH
    target: MirrorEnd | None = None
    collector: str | None = None

    def __post_init__(self) -> None:
        checks.name(self.project, "project")
        if not 1 <= self.vni <= MAX_VNI:
            raise Invalid(f"VNI {self.vni} is out of range", f"choose 1 to {MAX_VNI}, or leave it out")
        if self.target is not None and self.collector is not None:
            raise Invalid(
                "a mirror sends copies to a port or to a collector", "choose one, or create two mirrors"
            )
        if self.target in self.sources:
            raise Invalid("the target of a mirror can't be one of its sources", "choose another port")
        if self.collector is not None:
            collector(self.collector)


class Mirroring(_MirrorSettings, frozen=True, kw_only=True, gc=False):
    """A mirror as agents see it on one network: with the sources there, which may be none."""

    kind: ClassVar[str] = "mirroring"

    network: str
    mirror: str

    @property
    def id(self) -> str:
        return f"{self.network}/{self.mirror}"

    def may_copy(self, port: Port) -> bool:
        """Return whether a source port is copied: ports of other projects and the target are not."""
        return port.project == self.project and self.target != MirrorEnd(port.network, port.id)

    @property
    def tunnel(self) -> Collector | None:
        """The collector, with its key."""
        return None if self.collector is None else collector(self.collector, self.vni)


class Mirror(_MirrorSettings, ProjectObject, frozen=True, kw_only=True, gc=False):
    """A mirror of a project. While it is not `enabled`, it copies nothing."""

    kind: ClassVar[str] = "mirror"

    id: str
    name: str
    enabled: bool = True

    def __post_init__(self) -> None:
        checks.name(self.id, "mirror id")
        checks.name(self.name, "mirror")
        if len(self.sources) > MAX_SOURCES:
            way_out = f"at most {MAX_SOURCES}; name their network instead"
            raise Invalid(f"mirror {self.name} has {len(self.sources)} sources", way_out)
        if (count := len({each.network for each in self.sources})) > MAX_NETWORKS:
            way_out = f"at most {MAX_NETWORKS}; create another mirror"
            raise Invalid(f"mirror {self.name} has sources in {count} networks", way_out)
        super().__post_init__()

    @property
    def tapped(self) -> tuple[MirrorEnd, ...]:
        """The sources, and the target."""
        return self.sources if self.target is None else (*self.sources, self.target)

    def without(self, id: str) -> "Mirror":
        """Return the mirror without a port or network."""
        sources = tuple(each for each in self.sources if each.id != id)
        target = None if self.target is None or self.target.id == id else self.target
        return msgspec.structs.replace(self, sources=sources, target=target)

    def mirrorings(self) -> Iterator[Mirroring]:
        """Yield its parts; none while it copies nothing."""
        if not (self.enabled and self.sources and (self.target or self.collector)):
            return
        for network in sorted({each.network for each in self.tapped}):
            yield Mirroring(
                network=network,
                mirror=self.id,
                vni=self.vni,
                project=self.project,
                sources=tuple(each for each in self.sources if each.network == network),
                direction=self.direction,
                target=self.target,
                collector=self.collector,
            )
