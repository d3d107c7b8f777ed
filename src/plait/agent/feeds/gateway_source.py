"""One more source of an agent (`sources.py`): which routers this host is a gateway host of.

gateways of host     gateway-host/<host>/    ids of routers, which are followed in turn
"""

from collections.abc import Iterator

from plait.agent.feeds.records import Records
from plait.agent.feeds.sources import Items, Source
from plait.model.routers import Router
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.store import keys


class GatewaysSource(Source):
    """The routers that use this host for egress, or may do so."""

    kind = "gateways of host"

    def __init__(self, id: str, view: View, records: Records) -> None:
        super().__init__(id, view, records)
        self._routers: set[str] = set()

    @property
    def prefix(self) -> str:
        return keys.gateway_host_prefix(self.id)

    def take(self, items: Items, *, is_full: bool) -> None:
        super().take(items, is_full=is_full)
        if is_full:
            self._routers.clear()
        for router, value in items.items():
            (self._routers.discard if value is None else self._routers.add)(router)

    def routers(self) -> list[str]:
        """The routers' ids; until the source is complete, those that the view knows."""
        if self._is_read:
            return sorted(self._routers)
        return sorted(each.id for each in self._view.all(Router) if self.id in gateway_hosts(each))

    def _subject(self, rest: str) -> None:
        return None

    def _in_view(self) -> Iterator[tuple[type[Router], str]]:
        return iter(())
