"""The sites that Caddy is to have at a moment. Pure; time enters as `now` (monotonic seconds).

A reload cancels the orders for certificates that are under way, and in Caddy 2.6 it closes all WebSockets.

Rule 1: a removed site stays while its alias reaches no service, so a container's restart needs no reload.
Rule 2: a new site waits a moment for the orders that are under way.
Rule 3: a site that still reaches a service is removed or changed at once, and so is a path restricted.
"""

from collections.abc import Set

from plait.features.https.proxy.caddy_config import Sites

LINGERS_S = 60.0
ORDER_TAKES_S = 15.0


class Reloads:
    """Remembers the sites of the last reload."""

    def __init__(self) -> None:
        self._loaded: Sites = {}
        self._loaded_at = 0.0
        self._removed_at: dict[str, float] = {}

    def sites(self, wanted: Sites, ordering: Set[str], now: float) -> Sites:
        """Return the sites to serve. `ordering`: the names that have no certificate, and no failure yet."""
        in_use = {each.alias for each in wanted.values()}
        self._removed_at = {name: self._removed_at.get(name, now) for name in self._loaded.keys() - wanted}
        lingering = {
            name: self._loaded[name]
            for name, since in self._removed_at.items()
            if now - since < LINGERS_S and self._loaded[name].alias not in in_use
        }
        kept = {**lingering, **wanted}
        is_closing = any(
            wanted[name].options.is_restricted for name in wanted.keys() - self._loaded.keys() if "/" in name
        )
        if is_closing or not self._loaded.items() <= kept.items():
            return wanted
        is_ordering = not ordering.isdisjoint(self._loaded) and now - self._loaded_at < ORDER_TAKES_S
        return self._loaded if is_ordering or len(kept) == len(self._loaded) else wanted

    def loaded(self, sites: Sites, now: float) -> None:
        """Note that Caddy has these sites."""
        if sites != self._loaded:
            self._loaded, self._loaded_at = sites, now
