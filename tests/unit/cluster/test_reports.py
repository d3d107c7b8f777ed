"""Managers copy the members' announcements, in any order of changes and restarts."""

import asyncio
import random
from contextlib import aclosing

import pytest

from plait.cluster.etcd.reports import Reports
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_BYTES, MAX_COMMIT_OPS, Delete, Put
from plait.store.memory import MemoryStore
from plait.store.moving.dump_file import Dump
from plait.store.moving.transfer import load


async def values(store: MemoryStore, prefix: str) -> dict[str, bytes]:
    return {key: item.value for key, item in (await store.snapshot(prefix)).items.items()}


async def until_copies(store: MemoryStore, wanted: dict[str, bytes]) -> None:
    for _ in range(5000):
        if await values(store, keys.REACH) == wanted:
            return
        await asyncio.sleep(0)
    assert await values(store, keys.REACH) == wanted


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.ci
async def test_copies_equal_announcements_while_managers_come_and_go(seed: int) -> None:
    dice, store = random.Random(seed), MemoryStore()
    await store.commit([], [Put(keys.port("n", port), b"") for port in "pqr"])
    wanted: dict[str, bytes] = {}
    async with asyncio.TaskGroup() as tasks:
        managers = [tasks.create_task(Reports(store).run()) for _ in range(1 + seed % 3)]
        for _ in range(100):
            host, port = dice.choice("ab"), dice.choice("pqr")
            own, copy = keys.announced(host, "n", port), keys.reach("n", port, host)
            match dice.randrange(5):
                case 0:
                    managers.pop(0).cancel()
                    managers.append(tasks.create_task(Reports(store).run()))
                case 1:
                    wanted.pop(copy, None)
                    await store.commit([], [Delete(own)])
                case 2:
                    wanted[copy] = dice.randbytes(4)
                    await store.commit([], [Put(own, b""), Put(copy, wanted[copy])])
                case _:
                    wanted[copy] = dice.randbytes(4)
                    await store.commit([], [Put(own, wanted[copy])])
            for _ in range(dice.randrange(8)):
                await asyncio.sleep(0)
        await until_copies(store, wanted)
        for each in managers:
            each.cancel()


async def test_malformed_and_oversized_announcements_hold_up_no_others() -> None:
    store, large = MemoryStore(), bytes(MAX_COMMIT_BYTES // 4)
    announced = {**dict.fromkeys("12345", large), "huge": 3 * large, "1/b": b"x", "long" * 500: b"x"}
    for port, value in announced.items():
        await store.commit([], [Put(keys.port("n", port), b""), Put(keys.announced("a", "n", port), value)])
    async with asyncio.TaskGroup() as tasks:
        manager = tasks.create_task(Reports(store).run())
        await until_copies(store, {keys.reach("n", port, "a"): large for port in "12345"})
        manager.cancel()


class SlowStore(MemoryStore):
    """A store whose watchers react to a commit before its writer continues."""

    async def commit(self, compares, writes):
        outcome = await super().commit(compares, writes)
        for _ in range(100):
            await asyncio.sleep(0)
        return outcome


async def test_a_manager_writes_nothing_until_a_backup_is_loaded() -> None:
    store, ports = SlowStore(), [str(number) for number in range(MAX_COMMIT_OPS)]
    records = {keys.announced("a", "n", port): b"here" for port in ports}
    records |= {keys.port("n", port): b"" for port in ports}
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(60):
        manager = tasks.create_task(Reports(store).run())
        await load(store, Dump(None, records))
        async with aclosing(store.watch(keys.REACH, ABSENT)) as copies:
            await anext(copies)
        await until_copies(store, {keys.reach("n", port, "a"): b"here" for port in ports})
        manager.cancel()
