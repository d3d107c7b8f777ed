"""HTTP routes in the files of `plait apply`."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.features import Placed
from plait.features.https.fields import HttpRouteFields
from plait.features.https.model import HttpRoute, host_name
from plait.manifest.kinds.objects import Entities, NamedObject, ObjectIndex


@dataclass(frozen=True, kw_only=True)
class HttpRouteObject(HttpRouteFields, NamedObject):
    """A host name at which the proxies serve a service by HTTPS."""

    kind, section, shorthand = HttpRoute.kind, "http", "service"
    entity, collection = HttpRoute, "http_routes"
    exposes = True

    @classmethod
    def check_name(cls, name: str) -> None:
        host_name(name)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        """The routes of labels are left out, so files neither export nor prune them."""
        return (cls.of(each, entities) for each in entities.own(HttpRoute) if not each.is_declared)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        return (replace(self, name=host_name(self.name)),)

    @property
    def opens(self) -> str | None:
        return f"lets everybody reach service {self.service} by HTTPS"


KINDS = [Placed(HttpRouteObject)]
