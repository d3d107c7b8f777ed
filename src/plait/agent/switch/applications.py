"""The bridges of outside applications: one for each member of a function with a controller on this host.

Rule 1: until the view is complete no bridge is removed.
"""

import asyncio
from collections.abc import Iterator

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.chains import Step
from plait.model.entities import Port
from plait.model.view.records import Key
from plait.net.vswitch import Vswitch
from plait.net.vswitch.applications import Application


class Applications(Part):
    """The reconciler of the applications' bridges."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def carry_out(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        """Keep exactly the needed bridges, as long as the database is connected."""
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            vswitch.keep_applications(frozenset(self._needed()))
            await self._wake.wait()

    def _on_dirty(self, dirty: set[Key]) -> None:
        members = self._engine.view.members
        if any(kind == "step" or (kind == "port" and members("steps of port", id)) for kind, id in dirty):
            self._wake.set()

    def _needed(self) -> Iterator[Application]:
        view = self._engine.view
        for function in (step.function for step in view.all(Step)):
            for member in function.members:
                ports = [view.get(Port, id) for id in member.ports]
                are_free = all(each and each.device is None and each.parent is None for each in ports)
                if function.controller is not None and are_free:
                    yield Application(member, function.controller)
