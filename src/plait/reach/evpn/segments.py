"""The networks and routers that BGP has to know of; written by the agent, followed by the plane."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from plait.model.view.records import RemotePrefix

if TYPE_CHECKING:
    from plait.reach.evpn.routes import Learner, Segment

Learned = Mapping[str, RemotePrefix | None]
"""By id; None: the prefix was withdrawn."""


class Segments:
    """Network id -> segment, router id -> learner. Listeners are called at once and must not block.

    `learned`: prefixes that routers learned before the agent started; `learn` receives every later change.
    """

    def __init__(
        self,
        learned: Mapping[str, RemotePrefix] | None = None,
        learn: Callable[[Learned], None] = lambda learned: None,
    ) -> None:
        self.known: Mapping[str, Segment] = {}
        self.routers: Mapping[str, Learner] = {}
        self.learned = learned or {}
        self.learn = learn
        self._listeners: list[Callable[[], None]] = []

    def on_change(self, listener: Callable[[], None]) -> None:
        self._listeners.append(listener)

    def set(self, known: "Mapping[str, Segment]", routers: "Mapping[str, Learner] | None" = None) -> None:
        """Replace all networks and routers."""
        if (known, routers or {}) != (self.known, self.routers):
            self.known, self.routers = known, routers or {}
            for listener in self._listeners:
                listener()
