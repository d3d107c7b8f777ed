"""The agent returns free memory after a burst, and does nothing at rest."""

import asyncio
import re
import subprocess
import sys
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


READERS = """
import re, threading
from plait.agent import free_memory

def resident_kb():
    free_memory.trim()
    return int(re.findall(r"RssAnon:\\s+(\\d+)", open("/proc/self/status").read())[0])

def read():
    len(b"x" * size)
    all_alive.wait()

free_memory.share_one_arena()
size, all_alive = 1 << 20, threading.Barrier(8)
len(b"x" * 2 * size)  # From now on, glibc maps no buffer of that size on its own.
before_kb, threads = resident_kb(), [threading.Thread(target=read) for _ in range(8)]
[thread.start() for thread in threads], [thread.join() for thread in threads]
print(resident_kb() - before_kb)
"""


def test_threads_keep_no_buffer_that_they_have_freed() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", READERS])) < 1000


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
