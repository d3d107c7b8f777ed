"""The live hosts that gossip can't reach, which are reported in the host's health."""

import asyncio
from collections.abc import Callable, Iterable

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.entities import LiveHost
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.reach.opening import Inspect

ROUND_S = 1.0
ROUNDS = 3
"""A host that starts is in the store a moment before gossip knows it."""


class UnheardHosts(Part):
    """`inspect` returns the members as `plait gossip members` shows them.

    `leased` returns the hosts that are alive according to the store: the view may lack one that gossip has
    declared dead.
    """

    def __init__(
        self, engine: Engine, inspect: Inspect, *, leased: Callable[[], Iterable[LiveHost]], port: int
    ) -> None:
        self._leased = leased
        self._engine = engine
        self._inspect = inspect
        self._text = (
            f"gossip is blocked: allow UDP and TCP {port} in both directions ('plait doctor' shows where)"
        )
        self._unheard = UnansweredProbes[str](ROUNDS)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        view, faults = self._engine.view, self._engine.faults
        while True:
            members = (await self._inspect())["members"]
            known = {each.name for each in self._leased() if each.public_key}
            heard = {each["name"] for each in members if each["state"] != "dead"}
            self._unheard.sent(known - heard - {view.host} if members else ())
            silent = sorted(self._unheard.silent)
            faults.replace(
                "gossip", (faults.problem(self._text, peer=each, check="gossip") for each in silent)
            )
            await asyncio.sleep(ROUND_S)
