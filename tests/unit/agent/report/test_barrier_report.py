"""A host confirms a barrier only when all of its parts obey the rules."""

import asyncio

from plait.agent.engine import Engine
from plait.agent.part import CachePart, Parts
from plait.agent.report.barriers import BarrierReport
from plait.agent.switch.access import SwitchLink
from plait.model.security.policy import Group
from plait.model.view.records import Change


async def test_a_part_catches_up_before_a_barrier_is_confirmed() -> None:
    engine, switch, steps = Engine("h1"), SwitchLink(), asyncio.Queue[object]()

    class Resolver(CachePart):
        async def catch_up(self) -> None:
            await asyncio.sleep(0)
            steps.put_nowait("caught up")

    switch.connection = object()
    engine.change([Change(Group, "web", Group(id="web", name="web", barrier=7))])
    engine.gate.open()
    report = BarrierReport(engine, Parts(Resolver()), switch, None, on_confirmed=steps.put_nowait)
    report.confirmed()
    running = asyncio.create_task(report.run())
    assert await asyncio.wait_for(steps.get(), 10) == "caught up"
    assert await steps.get() == (("web", 7),)
    running.cancel()
