"""Tells the other hosts which shared networks this host's BGP neighbours don't have.

With `plait bgp add --host`, hosts may belong to different fabrics. The gateway of one fabric's machines then
passes none of their packets to a host of the other (`gateway_flows.py`).
"""

from collections.abc import Callable

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.border.view import BORDER, NEIGHBOUR, VTEP, unlearned_vnis
from plait.model.entities import LiveHost
from plait.model.view.records import Key


class UnlearnedNetworks(Part):
    """Keeps `LiveHost.unlearned_vnis`. `appear_again` publishes the host's record."""

    def __init__(self, engine: Engine, appear_again: Callable[[], None]) -> None:
        self._view = engine.view
        self._appear_again = appear_again
        self._published: tuple[int, ...] = ()
        engine.on_dirty(self._on_dirty, BORDER, NEIGHBOUR, VTEP, "network")

    def describe(self, here: LiveHost) -> LiveHost:
        self._published = unlearned_vnis(self._view)
        return replace(here, unlearned_vnis=self._published)

    def _on_dirty(self, _: set[Key]) -> None:
        if unlearned_vnis(self._view) != self._published:
            self._appear_again()
