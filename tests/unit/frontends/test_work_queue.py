"""The queue of the work on containers."""

import asyncio
from functools import partial

from tests.histories.test_stores import rush
from tests.support.sizes import sizes

from plait.agent.engine import Engine
from plait.frontends.engines.work_queue import WorkQueue


def test_steps_that_are_made_for_one_job_leave_nothing_in_the_queue():
    async def step(id: str) -> bool:
        return True

    async def scenario():
        running = asyncio.create_task((queue := WorkQueue(Engine("h1").faults)).run())
        await asyncio.sleep(1)
        before = sizes(queue)
        for id in "ab":
            await queue.attempt(id, partial(step))
        await asyncio.sleep(1)
        assert sizes(queue) == before
        running.cancel()

    rush(scenario())
