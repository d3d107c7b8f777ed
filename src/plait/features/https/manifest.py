"""HTTP routes in the files of `plait apply`."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.features import Placed
from plait.features.https.fields import HttpRouteFields
from plait.features.https.model import HttpRoute
from plait.features.https.syntax import ALL, route_name
from plait.manifest.kinds.objects import Entities, NamedObject, ObjectIndex


@dataclass(frozen=True, kw_only=True)
class HttpRouteObject(HttpRouteFields, NamedObject):
    """A host name, or NAME/PATH, at which the proxies serve a service by HTTPS."""

    kind, section, shorthand = HttpRoute.kind, "http", "service"
    entity, collection = HttpRoute, "http_routes"
    exposes = True

    @classmethod
    def check_name(cls, name: str) -> None:
        route_name(name)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        """The routes of labels are left out, so files neither export nor prune them."""
        return (cls.of(each, entities) for each in entities.own(HttpRoute) if not each.is_declared)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        return (replace(self, name=route_name(self.name)),)

    @property
    def opens(self) -> str | None:
        clients = "everybody" if not self.allow or ALL in self.allow else ", ".join(self.allow)
        return (
            f"lets {clients}{' with a password' if self.users else ''} reach service {self.service} by HTTPS"
        )


KINDS = [Placed(HttpRouteObject)]
