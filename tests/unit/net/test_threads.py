"""Work of threads that somebody stops waiting for."""

import asyncio
import threading

from plait.runtime.threads import to_its_end


async def test_a_caller_without_time_left_goes_on_when_the_thread_has_ended() -> None:
    """Else it would undo, or do again, what the thread is still doing."""
    begun, may_end, done = threading.Event(), threading.Event(), list[str]()

    def work() -> None:
        begun.set()
        may_end.wait(60)
        done.append("work")

    async def caller() -> None:
        try:
            await to_its_end(work)
        finally:
            done.append("undone")

    calling = asyncio.create_task(caller())
    await asyncio.to_thread(begun.wait)
    calling.cancel()
    await asyncio.sleep(0)
    assert not done
    may_end.set()
    await asyncio.wait([calling])
    assert done == ["work", "undone"]
    assert calling.cancelled()
