"""The hooks by which other features act on the names that ports resolve outside of Plait."""

from collections.abc import Awaitable, Callable

from plait.features.dns.resolver.outside_answers import NameEvent, OpenAddresses, OpenResult, RefusedName


async def _no_result(request: OpenAddresses) -> OpenResult | None:
    return None


class NameHooks:
    """The resolver parses untrusted packets, so a hook has to check what it gets.

    `open` returns when the switch allows an answer's addresses; None if it does not in time.
    `on_refused` get the logged refusals, and samples of the others. `on_watch` is called when `is_watched`
    has changed.
    """

    def __init__(self) -> None:
        self.open: Callable[[OpenAddresses], Awaitable[OpenResult | None]] = _no_result
        self.on_refused: list[Callable[[RefusedName], None]] = []
        self.on_watch: Callable[[], None] = lambda: None
        self._watcher: Callable[[NameEvent], None] | None = None

    @property
    def is_watched(self) -> bool:
        return self._watcher is not None

    def watch(self, watcher: Callable[[NameEvent], None] | None) -> None:
        """Call `watcher` with all resolved and refused names, recent ones first; None ends that."""
        if watcher != self._watcher:
            self._watcher = watcher
            self.on_watch()

    def notify(self, event: NameEvent) -> None:
        """Pass on an event from the resolver."""
        if isinstance(event, RefusedName):
            for receive in self.on_refused:
                receive(event)
        if self._watcher is not None:
            self._watcher(event)
