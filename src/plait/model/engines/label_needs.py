"""A host's report of the services and groups of domains that its containers' labels name."""

from collections.abc import Collection, Iterable
from typing import ClassVar

import msgspec

from plait.model.entities import Entity
from plait.model.services import Service


class LabelNeed(msgspec.Struct, frozen=True, gc=False, order=True, array_like=True):
    """A service that a label names in a `network` (an id), or without one a group of domains.

    `use`: a feature's object for that service, which a container of `workload` asks for with the settings
    that have this `digest`.
    """

    project: str
    name: str
    network: str = ""
    use: str = ""
    workload: str = ""
    digest: str = ""


class LabelReport(Entity, frozen=True, kw_only=True, gc=False):
    """`needs`: those of the host's containers, running or not.

    `leaving`: those of containers that were removed a moment ago, and whose replacements may be on their way.
    `attached`: the part of `needs` that no engine lists again, by podman's ids and for CNI.
    """

    kind: ClassVar[str] = "label report"

    host: str
    needs: tuple[LabelNeed, ...] = ()
    leaving: tuple[LabelNeed, ...] = ()
    attached: dict[str, tuple[LabelNeed, ...]] = msgspec.field(default_factory=dict)


def services_named(needs: Iterable[LabelNeed], services: Collection[Service]) -> set[str]:
    """Return the ids of the services that needs mean: their network's, or else their project's of that name.

    A router may join the second one with the container's network.
    """
    in_network = {
        (service.network, name.lower()): service.id
        for service in services
        for name in (*service.aliases, service.name)
    }
    in_project = {(service.project, service.name): service.id for service in services}
    ids = (
        in_network.get((need.network, need.name.lower())) or in_project.get((need.project, need.name))
        for need in needs
        if need.network
    )
    return set(filter(None, ids))
