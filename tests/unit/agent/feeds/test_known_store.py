"""A host follows the store that its last view came from, and no other until that was accepted."""

import asyncio
import shutil
import sqlite3
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import port, running, until

from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.store_acceptance import StoreAcceptance
from plait.model.codec import decode, encode
from plait.store import keys
from plait.store.api import (
    ABSENT,
    Change,
    Committed,
    Conflict,
    Delete,
    KeyAt,
    Put,
    Store,
    StoreError,
    StoreUnavailable,
)
from plait.store.identity import FollowedStore, HeldHost, StoreIdentity
from plait.store.moving.transfer import copy, reopen
from plait.store.open import open_store

NET, PORT = keys.network("n"), keys.port("n", "p")


class Machine:
    """A host whose agent may be started again; its last view is made of `needed_keys`."""

    def __init__(self, url: str, name: str = "h1", boot: str = "monday") -> None:
        self.url = url
        self.name = name
        self.boot = boot
        self.needed_keys = [NET, PORT]
        self.saved: FollowedStore | None = None
        self.opened: list[KnownStore] = []

    def start(self) -> KnownStore:
        store = KnownStore(
            FaultyStore(open_store(self.url)),
            self.name,
            boot=self.boot,
            needed_keys=lambda: self.needed_keys,
            on_written=lambda: self.save(store),
        )
        store.known = self.saved
        self.opened.append(store)
        return store

    def save(self, store: KnownStore) -> None:
        self.saved = store.known

    async def stop(self) -> None:
        for store in self.opened:
            self.save(store)
            await store.close()
        self.opened.clear()

    async def restart(self) -> KnownStore:
        await self.stop()
        return self.start()


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "plait.db"


@pytest.fixture
async def host(file: Path) -> AsyncIterator[Machine]:
    """A host that follows a store with a network and a port."""
    host = Machine(f"sqlite://{file}")
    host.needed_keys = []
    await host.start().commit([], [Put(NET, b"net"), Put(PORT, b"port")])
    host.needed_keys = [NET, PORT]
    yield host
    await host.stop()


@pytest.fixture
async def other(file: Path) -> AsyncIterator[Store]:
    """Another program's way to the same store."""
    store = open_store(f"sqlite://{file}")
    yield store
    await store.close()


async def refused(store: KnownStore) -> str:
    """Why the store is closed to this host, whatever it is asked."""
    with pytest.raises(StoreUnavailable) as caught:
        await store.get([PORT])
    for call in (store.snapshot(""), store.commit([], [Put("a", b"")]), store.grant(1)):
        with pytest.raises(StoreUnavailable):
            await call
    return str(caught.value)


async def test_the_store_that_a_host_knows_is_followed_after_a_restart_without_a_write(host, other) -> None:
    before = (await other.get([])).revision
    store = await host.restart()
    assert set((await store.snapshot(keys.NETWORKS)).items) == {NET}
    assert set((await store.get([PORT])).items) == {PORT}
    assert (await other.get([])).revision == before


async def test_hosts_that_meet_a_new_store_at_once_agree_on_its_identity(file) -> None:
    hosts = [Machine(f"sqlite://{file}", f"h{number}") for number in range(5)]
    for each in hosts:
        each.needed_keys = []
    await asyncio.gather(*(each.start().snapshot("") for each in hosts))
    assert len({each.saved.id for each in hosts if each.saved is not None}) == 1
    for each in hosts:
        await each.stop()


async def test_a_store_that_is_not_there_is_unknown_and_is_not_made(host, file) -> None:
    host.url += "-slip"
    assert "there is no store" in await refused(await host.restart())
    assert not file.with_name("plait.db-slip").exists()
    host.url = host.url.removesuffix("-slip")
    assert (await (await host.restart()).get([PORT])).items


async def test_an_emptied_store_and_another_one_are_unknown(host, other, tmp_path) -> None:
    await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
    assert "emptied" in await refused(await host.restart())
    stranger = Machine(f"sqlite://{tmp_path}/other.db", "h9")
    stranger.needed_keys = []
    await stranger.start().commit([], [Put(keys.network("m"), b"")])
    await stranger.stop()
    host.url = stranger.url
    assert "another store" in await refused(await host.restart())


async def test_a_host_without_anything_to_lose_follows_any_store(host, other) -> None:
    host.needed_keys = []
    await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
    assert not (await (await host.restart()).get([PORT])).items


async def test_an_older_backup_is_unknown_however_much_was_written_to_it_since(host, file, other) -> None:
    await host.stop()
    backup = shutil.copy(file, file.with_name("backup"))
    store = host.start()
    await store.commit([], [Put(keys.status("h1", "p"), b"up")])
    await host.stop()
    await other.close()
    shutil.move(backup, file)
    for side in ("-wal", "-shm"):
        file.with_name(file.name + side).unlink(missing_ok=True)
    late = open_store(host.url)
    for _ in range(20):
        await late.commit([], [Put("x", b"")])
    await late.close()
    assert "lacks this host's later writes" in await refused(host.start())
    await host.stop()
    # After a reboot nothing runs here that could be lost.
    host.boot = "tuesday"
    assert (await host.start().get([PORT])).items


async def test_a_watch_reports_no_removal_when_everything_was_removed(host, other) -> None:
    store = host.opened[0]
    at = (await store.snapshot("")).revision
    async with aclosing(store.watch(keys.PORTS, at)) as batches:
        batch = asyncio.ensure_future(anext(batches))
        await other.commit([], [Put(PORT, b"newer")])
        assert (await batch).changes == (Change(PORT, b"newer"),)
        batch = asyncio.ensure_future(anext(batches))
        await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
        with pytest.raises(StoreUnavailable, match="emptied"):
            await batch


async def test_a_removal_by_intent_is_reported_and_costs_one_read(host, other) -> None:
    store = host.opened[0]
    at = (await store.snapshot("")).revision
    counts = store._store
    assert isinstance(counts, FaultyStore)
    async with aclosing(store.watch(keys.PORTS, at)) as batches:
        batch = asyncio.ensure_future(anext(batches))
        await until(lambda: counts.count("watch") == 1)
        counts.asked.clear()
        await other.commit([], [Delete(PORT)])
        assert (await batch).changes == (Change(PORT, None),)
    assert counts.count("get") == 3  # of the two keys that tell the store, and the epoch
    assert counts.asked["get", keys.STORE_IDENTITY] == 1


async def test_additions_wait_for_no_check_unless_they_are_empty(host, other) -> None:
    store = host.opened[0]
    store._store.asked.clear()
    assert (await store.additions([PORT]))[0].items.keys() == {PORT}
    assert store._store.count("get") == 0
    await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
    with pytest.raises(StoreUnavailable, match="emptied"):
        await store.additions([PORT])


async def test_additions_of_an_older_backup_are_refused(host, other) -> None:
    store = host.opened[0]
    store.known = replace(store.known, seen=store.known.seen + 5)
    with pytest.raises(StoreUnavailable):
        await store.additions([PORT])


async def test_many_removals_at_once_share_their_reads(host, other) -> None:
    store = host.opened[0]
    many = [keys.reach(f"n{number}", "p", "h2") for number in range(100)]
    await other.commit([], [Put(key, b"") for key in many])
    at = (await store.snapshot("")).revision
    counts = store._store
    assert isinstance(counts, FaultyStore)
    watches = [store.watch(key, at) for key in many]
    pending = [asyncio.ensure_future(anext(watch)) for watch in watches]
    await until(lambda: counts.count("watch") == 100)
    counts.asked.clear()
    await other.commit([], [Delete(key) for key in many])
    await asyncio.gather(*pending)
    assert counts.asked["get", keys.STORE_IDENTITY] < 10
    for watch in watches:
        await watch.aclose()


@pytest.mark.parametrize("lost", [keys.ROOT, keys.STORE_IDENTITY, keys.written("h1")])
async def test_a_commit_writes_nothing_to_a_store_that_lost_what_tells_it(host, other, lost) -> None:
    await other.commit([], [Delete(key) for key in (await other.snapshot(lost)).items])
    before = await other.snapshot("")
    with pytest.raises(StoreUnavailable):
        await host.opened[0].commit([], [Put("a", b"")])
    assert await other.snapshot("") == before


async def test_conflicts_are_those_of_the_caller(host) -> None:
    store = host.opened[0]
    wrong = KeyAt(PORT, ABSENT)
    assert await store.commit([wrong, KeyAt("nothing", ABSENT)], [Put(PORT, b"")]) == Conflict((wrong,))
    assert isinstance(await store.commit([KeyAt("nothing", ABSENT)], [Put("nothing", b"")]), Committed)


async def test_a_view_of_an_older_version_knows_its_store_by_a_record_that_both_have(host, other) -> None:
    await host.stop()
    await other.commit([], [Delete(keys.STORE_IDENTITY), Delete(keys.written("h1")), Delete(PORT)])
    host.saved = None
    assert set((await host.start().snapshot(keys.NETWORKS)).items) == {NET}
    await host.stop()
    host.saved = None
    host.needed_keys = [keys.network(f"other-{number}") for number in range(300)]
    assert "none of this host's networks and ports" in await refused(host.start())


# -- while it is unknown


class Looking:
    """A started host with `StoreAcceptance`, which looks for its known store."""

    def __init__(self, host: Machine) -> None:
        self.begins_anew = asyncio.Event()
        self.held = StoreAcceptance(
            host.opened[-1],
            host.name,
            open_store=lambda: open_store(host.url),
            ports=lambda: [port("p"), port("q")],
            restart=self.begins_anew.set,
            check_every_s=0.001,
        )


async def declared(store: Store, host: str = "h1") -> HeldHost:
    async with asyncio.timeout(10):
        while not (found := (await store.get([keys.held(host)])).items):  # noqa: ASYNC110 (a store has no event)
            await asyncio.sleep(0.001)
    return decode(HeldHost, found[keys.held(host)].value)


async def test_a_host_declares_that_it_does_not_follow_and_goes_on_once_it_is_accepted(host, other) -> None:
    await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
    await refused(await host.restart())
    looks = Looking(host)
    async with running(looks.held.run()):
        assert await declared(other) == HeldHost(host="h1", reason="it is new, or was emptied", ports=2)
        assert set((await other.snapshot("")).items) == {keys.held("h1")}
        new = StoreIdentity(id="new")
        await other.commit(
            [], [Put(keys.STORE_IDENTITY, encode(new)), Put(keys.accepted("h1"), new.id.encode())]
        )
        await asyncio.wait_for(looks.begins_anew.wait(), 10)
    store = await host.restart()
    assert not (await store.snapshot(keys.PORTS)).items
    assert host.saved is not None
    assert host.saved.id == "new"
    assert not (await other.get([keys.accepted("h1"), keys.held("h1")])).items


async def test_the_refusal_has_the_present_reason_when_an_emptied_store_is_replaced(host, other) -> None:
    await other.commit([], [Delete(key) for key in (await other.snapshot("")).items])
    store = await host.restart()
    assert "was emptied" in await refused(store)
    await other.commit([], [Put(keys.STORE_IDENTITY, encode(StoreIdentity(id="new")))])
    async with running(Looking(host).held.run()):
        await declared(other)
    assert "it is another store" in await refused(store)


async def test_a_host_goes_on_by_itself_when_the_known_store_is_back(host, other) -> None:
    before = (await other.snapshot("")).items
    await other.commit([], [Delete(key) for key in before])
    await refused(await host.restart())
    looks = Looking(host)
    async with running(looks.held.run()):
        await declared(other)
        await other.commit([], [Put(key, item.value) for key, item in before.items()])
        await asyncio.wait_for(looks.begins_anew.wait(), 10)
    assert (await (await host.restart()).get([PORT])).items


async def test_a_store_that_lost_writes_of_one_host_is_unknown_to_all(host, file, other) -> None:
    second = Machine(host.url, "h2")
    await second.start().get([])
    await host.stop()
    await second.stop()
    await other.close()
    backup = shutil.copy(file, file.with_name("backup"))
    await host.start().commit([], [Put(keys.status("h1", "p"), b"up")])
    await host.stop()
    shutil.move(backup, file)
    # It can't tell by itself that something is missing: it did not look since.
    assert (await second.start().get([PORT])).items
    await refused(host.start())
    looks = Looking(host)
    async with running(looks.held.run()):
        await declared(second.opened[-1]._store)
    assert "older backup" in await refused(second.opened[-1])
    await second.stop()


async def test_a_host_looks_at_a_file_that_was_replaced_while_it_was_open(host, file) -> None:
    with sqlite3.connect(file) as source, sqlite3.connect(file.with_name("new")) as copy:
        source.backup(copy)
    shutil.move(file.with_name("new"), file)
    with pytest.raises(StoreError, match="replaced"):
        await host.opened[0].get([PORT])
    looks = Looking(host)
    async with running(looks.held.run()):
        await asyncio.wait_for(looks.begins_anew.wait(), 10)
    await host.stop()
    for side in ("-wal", "-shm"):
        file.with_name(file.name + side).unlink(missing_ok=True)
    assert (await host.start().get([PORT])).items


async def test_a_sealed_store_is_closed_to_all_hosts_and_its_copy_is_followed(host, other, tmp_path) -> None:
    await other.commit([], [Put(keys.inventory("h1"), b"")])
    target = open_store(f"sqlite://{tmp_path}/copy.db")
    await copy(other, target, name="there", grace_s=60)
    await target.close()
    with pytest.raises(StoreUnavailable, match="has moved to there"):
        await host.opened[-1].commit([], [Put(PORT, b"late")])
    for host.needed_keys in ([], [NET, PORT]):
        assert "has moved to there" in await refused(await host.restart())
    await reopen(other)
    assert (await (await host.restart()).get([PORT])).items[PORT].value == b"port"
    host.url = f"sqlite://{tmp_path}/copy.db"
    assert (await (await host.restart()).get([PORT])).items
