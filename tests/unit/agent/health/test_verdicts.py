"""Health records of backends: their content, their writer, and when none is written."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from unittest.mock import Mock

import msgspec
import pytest
from tests.support.stores import FaultyStore

from plait.agent.engine import Engine
from plait.agent.health.checks import BackendVerdicts, HealthChecks
from plait.agent.health.probing import CheckedBackend, HealthProbe
from plait.model import codec
from plait.model.entities import LiveHost
from plait.model.services import BackendHealth, Check, HealthCheck
from plait.model.view.records import Change
from plait.protocols.health import Finding
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Committed, Compare, Conflict, Delete, Put, Write
from plait.store.memory import MemoryStore

KEY = keys.backend_health("s", "p")
ALIVE = BackendHealth(service="s", port="p", host="h1", is_alive=True)
DEAD = msgspec.structs.replace(ALIVE, is_alive=False, reason="refused")
THEIRS = msgspec.structs.replace(DEAD, host="h2", reason="by h2")


class Overtaken(FaultyStore):
    """One in which somebody else commits `before` just before the next commit does."""

    before: Sequence[Write] = ()

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        before, self.before = self.before, ()
        if before:
            await super().commit([], before)
        return await super().commit(compares, writes)


class World:
    """h1, where port p is bound, a backend of service s."""

    def __init__(self) -> None:
        self.memory = MemoryStore()
        self.store = Overtaken(self.memory)
        self.engine = Engine("h1")
        self.verdicts = BackendVerdicts(self.engine, self.store)
        self.verdicts.allow_writes(True)

    @asynccontextmanager
    async def running(self, *ports: str) -> AsyncIterator[None]:
        for port in ports or ("p",):
            made = [Put(keys.bound("h1", port), b"port"), Put(keys.backend("s", port), b"backend")]
            await self.memory.commit([], made)
        task = asyncio.create_task(self.verdicts.run())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def stands(self, port: str = "p") -> BackendHealth | None:
        value = await self._value(port)
        return None if value is None else codec.decode(BackendHealth, value)

    async def _value(self, port: str = "p") -> bytes | None:
        found = (await self.memory.get([keys.backend_health("s", port)])).items
        return next((item.value for item in found.values()), None)

    async def until(self, word: BackendHealth | None) -> None:
        async with asyncio.timeout(10):
            wanted = None if word is None else codec.encode(word)
            while await self._value() != wanted:  # noqa: ASYNC110 - a store has no event
                await asyncio.sleep(0)

    async def idle(self) -> None:
        """Wait until all changes are processed, twice."""
        verdicts = self.verdicts
        for _ in range(50):
            await turns(lambda: not (verdicts._waiting or verdicts._writing or verdicts._wake.is_set()))
            await asyncio.sleep(0)


async def turns(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0)


async def test_a_word_is_written_when_it_is_another_one_and_only_then() -> None:
    world = World()
    async with world.running():
        for word in (ALIVE, DEAD, DEAD, ALIVE):
            world.verdicts.put(word)
            await world.until(word)
            await world.idle()
        assert world.store.asked["commit", KEY] == 3


async def test_many_words_are_few_commits() -> None:
    world = World()
    ports = [f"p{number}" for number in range(2 * (MAX_COMMIT_OPS // 3) + 1)]
    async with world.running(*ports):
        for port in ports:
            world.verdicts.put(msgspec.structs.replace(ALIVE, port=port))
        await world.idle()
        assert all([await world.stands(port) for port in ports])
        assert world.store.count("get") == 3 * len(ports)


async def test_verdict_of_a_moved_port_comes_from_its_new_host() -> None:
    world = World()
    async with world.running():
        world.verdicts.put(ALIVE)
        await world.until(ALIVE)
        world.store.before = [Delete(keys.bound("h1", "p")), Put(KEY, codec.encode(THEIRS))]
        world.verdicts.put(DEAD)
        await world.until(THEIRS)
        await world.idle()
        world.verdicts.remove("s/p")
        await world.idle()
        assert await world.stands() == THEIRS


async def test_no_verdict_is_written_for_a_backend_that_was_removed_meanwhile() -> None:
    world = World()
    async with world.running():
        world.store.before = [Delete(keys.backend("s", "p"))]
        world.verdicts.put(DEAD)
        await world.idle()
        assert await world.stands() is None


async def test_verdict_is_removed_when_its_check_ends_unless_another_host_wrote_it() -> None:
    world = World()
    async with world.running():
        world.verdicts.put(DEAD)
        await world.until(DEAD)
        world.verdicts.remove("s/p")
        await world.until(None)
        await world.memory.commit([], [Put(KEY, codec.encode(THEIRS))])
        world.verdicts.remove("s/p")
        await world.idle()
        assert await world.stands() == THEIRS


async def test_while_the_store_is_away_what_stands_counts_and_then_the_last_word() -> None:
    world = World()
    async with world.running():
        world.verdicts.put(ALIVE)
        await world.until(ALIVE)
        world.store.lose()
        for word in (DEAD, ALIVE, DEAD):
            world.verdicts.put(word)
            await turns(lambda: not world.verdicts._wake.is_set() or world.verdicts._waiting)
        assert await world.stands() == ALIVE
        world.store.find()
        await world.until(DEAD)
        assert world.store.asked["commit", KEY] == 2


async def test_verdict_is_written_again_when_it_was_changed_removed_or_lost() -> None:
    world = World()
    async with world.running():
        world.verdicts.put(DEAD)
        await world.until(DEAD)
        world.engine.change([Change(BackendHealth, "s/p", DEAD)])
        for other in (Put(KEY, codec.encode(THEIRS)), Put(KEY, b"{"), Delete(KEY)):
            await world.memory.commit([], [other])
            seen = THEIRS if other == Put(KEY, codec.encode(THEIRS)) else None
            world.engine.change([Change(BackendHealth, "s/p", seen)])
            await world.until(DEAD)
            world.engine.change([Change(BackendHealth, "s/p", DEAD)])


@pytest.mark.parametrize(
    ("host", "agent", "is_shared", "stays"),
    [
        ("h0", "runs", True, True),
        ("h0", "runs", False, False),
        ("h0", "is down", True, False),
        ("h0", None, True, False),
        ("h2", "runs", True, False),
    ],
)
async def test_a_shared_check_leaves_the_verdict_of_an_earlier_host(host, agent, is_shared, stays) -> None:
    world, theirs = World(), msgspec.structs.replace(THEIRS, host=host)
    if agent:
        live = LiveHost(name=host, vtep="192.0.2.1", is_unattended=agent == "is down")
        world.engine.change([Change(LiveHost, host, live)])
    async with world.running():
        world.store.before = [Put(KEY, codec.encode(theirs))]
        world.verdicts.put(DEAD, is_shared=is_shared)
        await world.idle()
        world.engine.change([Change(BackendHealth, "s/p", theirs)])
        await world.idle()
        assert await world.stands() == (theirs if stays else DEAD)


async def test_the_next_check_restores_a_verdict_whose_loss_the_view_did_not_show() -> None:
    async def good():
        return Finding.GOOD, ""

    world = World()
    checks = HealthChecks(world.engine, world.store, Mock(), switch=Mock(), replica=None)
    world.verdicts = checks._verdicts
    checks.allow_writes(True)
    probe = HealthProbe(Check.TCP, "100.64.0.2", "100.64.0.1", "10.0.0.2", 80, "", 1)
    checks._watch_backend(CheckedBackend("s", "p", HealthCheck(Check.TCP), (probe,)))
    async with world.running():
        for _ in range(2):
            await world.memory.commit([], [Delete(KEY)])
            await checks._check_backend(checks._watched["s/p"], [good()], checks._path_identity())
            await world.idle()
            assert await world.stands() == ALIVE


async def test_an_agent_that_does_not_speak_for_its_host_writes_nothing_until_it_does() -> None:
    world = World()
    world.verdicts.allow_writes(False)
    async with world.running():
        world.verdicts.put(DEAD)
        for _ in range(50):
            await asyncio.sleep(0)
        assert not world.store.asked
        world.verdicts.allow_writes(True)
        await world.until(DEAD)
