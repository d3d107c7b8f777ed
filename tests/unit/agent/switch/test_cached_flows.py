"""The switch's cached flows are purged after changes, and once for several."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.unit.agent.scene import running, until

from plait.agent.switch import datapath
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.datapath import CachedFlows
from plait.wire.ovsdb.jsonrpc import Reply, Request, Splitter, encode


@pytest.fixture
async def asked(tmp_path: Path) -> AsyncIterator[list[str]]:
    """The commands that a switch in `tmp_path` receives."""
    asked: list[str] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        splitter = Splitter()
        while data := await reader.read(1000):
            for message in splitter.receive(data):
                assert isinstance(message, Request)
                asked.append(message.method)
                writer.write(encode(Reply(message.id, "", None)))
        writer.close()

    async with await asyncio.start_unix_server(answer, tmp_path / "ovs-vswitchd.ctl"):
        yield asked


async def test_changes_soon_after_each_other_are_followed_by_one_purge(
    tmp_path: Path, asked: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datapath, "AFTER_S", 0.1)
    switch = SwitchLink()
    switch.sent = 1
    cached = CachedFlows(str(tmp_path), switch)
    async with running(cached.run()):
        cached.use_datapath(None, is_userspace=True)
        for _ in range(5):
            await asyncio.sleep(0)
        switch.sent = 2
        cached.confirmed()
        await until(lambda: not switch.is_cache_stale)
        assert asked == ["revalidator/purge"]
        switch.sent = 3
        cached.confirmed()
        await until(lambda: not switch.is_cache_stale)
        assert asked == 2 * ["revalidator/purge"]


async def test_cached_flows_are_purged_at_the_start(tmp_path: Path, asked: list[str]) -> None:
    switch = SwitchLink()
    cached = CachedFlows(str(tmp_path), switch)
    async with running(cached.run()):
        cached.use_datapath(None, is_userspace=True)
        await until(lambda: not switch.is_cache_stale)
        assert asked == ["revalidator/purge"]


async def test_one_slow_answer_does_not_delay_the_next_purge(
    tmp_path: Path, asked: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop's clock jumps while the second purge is under way."""
    loop = asyncio.get_running_loop()
    clock, switch = loop.time, SwitchLink()
    monkeypatch.setattr(loop, "time", lambda: clock() + (1 if len(asked) > 1 else 0))
    cached = CachedFlows(str(tmp_path), switch)
    async with running(cached.run()):
        for _ in range(3):
            switch.sent += 1
            cached.use_datapath(None, is_userspace=True)
            await until(lambda: not switch.is_cache_stale)
