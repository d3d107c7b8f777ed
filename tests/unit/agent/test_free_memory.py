"""The agent returns free memory after a burst, and does nothing at rest."""

import asyncio
import re
from pathlib import Path

import pytest
from tests.histories.test_stores import rush

from plait.agent import free_memory
from plait.agent.engine import Engine
from plait.model.view.records import Key


def resident_kb() -> int:
    return int(re.findall(r"RssAnon:\s+(\d+)", Path("/proc/self/status").read_text())[0])


def test_free_pages_between_used_ones_are_returned() -> None:
    buffers = [b"x" * (50_000 + number) for number in range(800)]
    del buffers[::2]
    before_kb = resident_kb()
    free_memory.trim()
    assert before_kb - resident_kb() > 10_000


def test_a_burst_is_followed_by_one_trim(monkeypatch: pytest.MonkeyPatch) -> None:
    trims = []

    async def in_place(work) -> None:
        trims.append(work)

    async def burst() -> None:
        engine = Engine("h1")
        running = asyncio.create_task(free_memory.FreeMemory(engine).run())
        for _ in range(20):
            engine.notify_watchers({Key("station", "p")})
            await asyncio.sleep(1)
        assert not trims
        await asyncio.sleep(600)
        running.cancel()

    monkeypatch.setattr(asyncio, "to_thread", in_place)
    rush(burst())
    assert trims == [free_memory.trim]
