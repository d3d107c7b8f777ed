"""Standby copies follow the store, and are never overwritten by an older one."""

import asyncio
import os
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest
from tests.histories.test_stores import rush

from plait.cluster.recovery import standby, standby_keeper
from plait.cluster.recovery.standby import Copies
from plait.model.cluster.membership import Recovery
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Put, StoreError
from plait.store.identity import StoreIdentity
from plait.store.memory import MemoryStore
from plait.store.moving import dump_file

RULE = keys.rule("db", "sql")


@pytest.fixture
def copies(tmp_path, monkeypatch) -> Copies:
    monkeypatch.setattr(standby_keeper, "REST_S", 0)
    return Copies(tmp_path)


async def store_with(identity: str, *writes: Put) -> MemoryStore:
    store = MemoryStore()
    for write in (Put(keys.STORE_IDENTITY, encode(StoreIdentity(id=identity))), *writes):
        await store.commit([], [write])
    return store


@asynccontextmanager
async def keeping(store: MemoryStore, copies: Copies) -> AsyncIterator[asyncio.Queue[str]]:
    """Yield the outcome of each attempt to write a copy."""
    outcomes: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        task = tasks.create_task(standby_keeper.Keeper(store, "h2", copies, outcomes.put_nowait).run())
        yield outcomes
        task.cancel()


async def copy_once(store: MemoryStore, copies: Copies) -> standby.Copy:
    async with keeping(store, copies) as outcomes:
        assert await outcomes.get() == ""
    return standby.read(copies.current)


async def test_a_copy_follows_changes_and_is_also_a_plain_dump(copies) -> None:
    store = await store_with("one", Put(keys.admitted("h2"), b"{}"), Put(keys.health("h2"), b"{}"))
    async with keeping(store, copies) as outcomes:
        await outcomes.get()
        await store.commit([], [Put(RULE, b"new")])
        await outcomes.get()
    assert not standby.is_copied(keys.standby("h2"))
    assert standby.is_copied(keys.admitted("h2"))
    assert standby.read(copies.current).membership == {keys.admitted("h2"): b"{}"}
    assert dump_file.decode(copies.current.read_bytes(), "")[:2] == ("one", {RULE: b"new"})
    assert copies.current.stat().st_mode & 0o777 == 0o600
    copies.current.write_bytes(copies.current.read_bytes().replace(b"admitted/h2", b"admitted/h3"))
    with pytest.raises(StoreError, match="damaged"):
        standby.read(copies.current)


async def test_a_restored_store_is_noticed_although_its_revision_has_caught_up(copies) -> None:
    mark = Put(keys.standby("h2"), b"")
    await copy_once(await store_with("one", mark, Put(RULE, b"new")), copies)
    await copy_once(await store_with("one", mark, *[Put(RULE, b"old")] * 9), copies)
    assert standby.read(copies.newer).records == {RULE: b"new"}


@pytest.mark.parametrize(("used", "kept"), [(b"old", "newer.dump"), (b"new", "before-*.dump")])
async def test_a_copy_is_newer_than_a_recovery_only_if_it_has_later_changes(copies, used, kept) -> None:
    store = await store_with("one", Put(RULE, used))
    source = await copy_once(store, copies)
    await store.commit([], [Put(RULE, b"new")])
    await copy_once(store, copies)
    recovery = Recovery(term=1, source="one", revision=source.origin.revision, digest=source.digest)
    await copy_once(await store_with("two", Put(keys.RECOVERY, msgspec.json.encode(recovery))), copies)
    assert [standby.read(each).records for each in copies.folder.glob(kept)] == [{RULE: b"new"}]


@pytest.mark.ci
async def test_a_disk_that_refuses_the_copy_is_reported_until_it_takes_it(copies) -> None:
    copies.folder.touch()
    async with keeping(await store_with("one"), copies) as outcomes:
        assert await outcomes.get() == "Not a directory"
        copies.folder.unlink()
        assert await outcomes.get() == ""


def test_the_last_copies_of_seven_earlier_days_stay(copies) -> None:
    for hour in range(0, 240, 12):
        copies.write(b"%d" % hour, hour * 3600)
        os.utime(copies.current, (hour * 3600, hour * 3600))
    assert sorted(int(each.read_bytes()) for each in copies.folder.iterdir()) == list(range(60, 240, 24))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
async def test_a_copy_and_a_dump_are_read_after_powershell_has_written_them(copies, encoding) -> None:
    copy = await copy_once(await store_with("one", Put(RULE, "für".encode())), copies)
    copies.current.write_text(copies.current.read_text(), encoding=encoding, newline="\r\n")
    assert standby.read(copies.current) == copy
    assert dump_file.decode(copies.current.read_bytes(), "dump").records == copy.records


def test_a_file_that_is_no_copy_is_refused_at_its_first_line(tmp_path) -> None:
    (file := tmp_path / "log").write_text("a log\n")
    os.truncate(file, 8 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(StoreError, match="is not a dump"):
            standby.read(file)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_a_store_at_rest_is_not_copied_again(copies, monkeypatch) -> None:
    async def without_thread(work, *arguments):
        return work(*arguments)

    async def scenario() -> None:
        async with keeping(store := await store_with("one"), copies) as outcomes:
            await outcomes.get()
            await store.commit([], [Put(keys.health("h3"), b"{}"), Put(keys.standby("h3"), b"")])
            await asyncio.sleep(30)
            assert outcomes.empty()

    # Virtual time would pass while a thread works.
    monkeypatch.setattr(asyncio, "to_thread", without_thread)
    monkeypatch.setattr(standby_keeper, "to_its_end", without_thread)
    rush(scenario())
