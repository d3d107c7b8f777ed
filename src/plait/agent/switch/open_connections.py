"""Lets the connections of containers outlast an endpoint's first security group.

A port without a group has no connection tracking, and a tracker takes the sender of the first packet that it
sees for the client. If the server spoke first, the rules would drop an allowed connection. So the clients'
hosts send keepalives. Those pass the rules like any packet, and so open nothing.
"""

import asyncio
from contextlib import suppress
from functools import partial

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.entities import Port
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net.containers.keepalives import send_keepalives
from plait.runtime.threads import to_its_end

_PAUSES_S = (0.0, 0.6, 0.6, 2.0, 4.0)
"""Before each round. Other hosts may get the rules later, and Linux answers twice a second at most."""


class OpenConnections(Part):
    """Sends keepalives from this host's containers after an endpoint that they reach became filtered."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._unfiltered: set[str] = set()
        self._rounds: dict[str, int] = {}
        """The next round by network."""
        self._wake = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        await self._engine.gate.opened()
        self._on_dirty(set(self._engine.view.owners()))
        self._engine.on_dirty(self._on_dirty, "station")
        while await self._wake.wait():
            while self._rounds:
                await asyncio.sleep(_PAUSES_S[min(self._rounds.values())])
                await self._engine.switch_idle()
                await self._send_round()
            self._wake.clear()

    async def _send_round(self) -> None:
        view = self._engine.view
        networks = {joined for id in self._rounds for joined in Lens(view).joined(id)}
        self._rounds = {id: done + 1 for id, done in self._rounds.items() if done + 1 < len(_PAUSES_S)}
        for namespace in {p.namespace for p in view.all(Port) if p.namespace and p.network in networks}:
            with suppress(OSError):  # The container has ended.
                await to_its_end(partial(send_keepalives, namespace))

    def _on_dirty(self, dirty: set[Key]) -> None:
        for id in (key.id for key in dirty if key.kind == "station"):
            endpoint = self._engine.view.endpoint(id)
            # A container's port has no name until the container runs.
            if endpoint is not None and endpoint.names and not endpoint.groups:
                self._unfiltered.add(id)
            elif id in self._unfiltered:
                self._unfiltered.remove(id)
                if endpoint is not None and endpoint.groups:
                    self._rounds[endpoint.network] = 0
                    self._wake.set()
