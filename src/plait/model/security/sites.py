"""A site as `why`, `who`, `expect` and `suggest` judge it. Its visit consists of two connections."""

from typing import NamedTuple

from plait.model.routing.topology import Span, span
from plait.model.services import Service, ServicePort


class Site(NamedTuple):
    """A proxy takes connections to `name` at `listens`, and opens its own to a service from `group`.

    `clients`: the prefixes outside that it admits; None: all.
    """

    name: str
    listens: tuple[int, ...]
    group: str
    service: Service
    port: ServicePort
    clients: tuple[str, ...] | None

    def admits_all(self, prefix: Span) -> bool:
        return self.clients is None or any(span(client).covers(prefix) for client in self.clients)

    def admits_some(self, prefix: Span) -> bool:
        return self.clients is None or any(span(client).overlaps(prefix) for client in self.clients)
