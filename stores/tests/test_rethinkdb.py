"""RethinkDB's settings, rights, and rules of the list."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from unittest.mock import patch

import pytest
from rethinkdb import r
from tests.contract.databases.test_many_leases import log_of
from tests.contract.databases.workload import until

from plait.store.api import StoreError, StoreUnavailable
from plait.store.contract.engine import put
from plait.store.open import open_store
from plait_rethinkdb.driver import ABANDONED_AFTER, LARGE_BYTES, MOVED_TOGETHER

TABLE = r.db("plait").table("log")


@pytest.fixture
def kind():
    return "rethinkdb"


def as_admin(database, *queries):
    with r.connect(*database.servers[0].member.address) as connection:
        return [query.run(connection) for query in queries][-1]


def positions_in_the_head(database):
    return as_admin(database, TABLE.get("head")["entries"]["id"])


async def read_after(log, position, count):
    async with aclosing(log.entries()) as entries:
        return [await anext(entries) for _ in range(position + count)][position:]


@pytest.mark.parametrize(
    ("rest", "reason"),
    [
        ("", "a server is host:port"),
        ("127.0.0.1/a/b", "the database 'a/b'"),
        ("127.0.0.1/rethinkdb", "choose one for Plait"),
        ("127.0.0.1?replicas=0", "use 1 or more"),
        ("127.0.0.1?durability=soft", "takes replicas"),
    ],
)
def test_a_wrong_url_gets_its_remedy(rest, reason):
    with pytest.raises(StoreError, match=reason):
        open_store(f"rethinkdb://{rest}")


async def test_a_user_needs_only_rights_on_its_database(database, opened):
    user = r.db("rethinkdb").table("users").insert({"id": "plait", "password": "grün€"})
    as_admin(database, user, r.db_create("own"))
    store = opened(open_store(database.url.replace("//", "//plait:grün€@") + "/own"))
    with pytest.raises(StoreError, match="grant the user read, write and config"):
        await store.get(["a"])
    as_admin(database, r.db("own").grant("plait", {"read": True, "write": True, "config": True}))
    await until(lambda: put(store, "a"))
    assert await store.problems() == ()


async def test_a_commit_demands_hard_durability(store):
    """Only a power cut would show the effect."""
    with patch("plait_rethinkdb.client.Query", wraps=r.net.Query) as query:
        await put(store, "a")
    writes = [call.args[3] for call in query.call_args_list if ".insert(" in str(call.args[2])]
    assert {options.get("durability") for options in writes} == {"hard"}


async def test_settings_that_endanger_a_failover_are_reported(deploy, opened):
    database = deploy(size=3)
    store = opened(open_store(database.url))

    async def reports(text):
        return text in " ".join(await store.problems())

    assert await store.problems() == ()
    as_admin(database, TABLE.config().update({"write_acks": "single"}))
    await until(lambda: reports("set its write_acks to majority"))
    database.servers[2].kill()
    await until(lambda: reports("lacks its replica on m2"))
    as_admin(database, TABLE.config().update({"shards": [{"primary_replica": "m0", "replicas": ["m0"]}]}))
    await until(lambda: reports("raise its voting replicas from 1 to 3"))


async def test_shards_are_reported(database, store):
    as_admin(database, TABLE.reconfigure(shards=2, replicas=1), TABLE.wait())
    assert "reconfigure it to one" in " ".join(await store.problems())


async def test_a_primary_without_its_majority_answers_no_read(deploy):
    database = deploy(size=3)
    as_admin(database, TABLE.wait())
    primary = int(as_admin(database, TABLE.status()["shards"][0]["primary_replicas"][0])[1:])
    others = [server for server in database.servers if server.member.index != primary]
    database.url = f"rethinkdb://{database.servers[primary].member.address}"
    async with log_of(database) as log:
        for server in others:
            server.pause()
        with pytest.raises(StoreUnavailable):
            await asyncio.wait_for(log.last(), 120)


async def test_a_stalled_writers_entry_at_a_removed_position_is_never_read(database):
    async with log_of(database) as log, aclosing(log.entries()) as lagging:
        last = await log.last()
        for _ in range(last):
            await anext(lagging)
        await log.append(b"removed")
        await log.append(b"kept")
        await log.trim(last + 1)
        await log.trim(last)
        as_admin(database, TABLE.insert({"id": last + 1, "entry": r.binary(b"late")}))
        with pytest.raises(StoreUnavailable, match="removed before it was read"):
            await anext(lagging)
        async with aclosing(log.entries()) as new:
            assert await anext(new) == (last + 2, b"kept")


async def test_concurrent_writers_need_few_queries_and_leave_no_gap(database):
    entries = [b"%d" % number for number in range(4 * MOVED_TOGETHER)]
    async with AsyncExitStack() as stack:
        logs = [await stack.enter_async_context(log_of(database)) for _ in entries]
        last = await logs[0].last()
        with patch("plait_rethinkdb.client.Query", wraps=r.net.Query) as query:
            await asyncio.gather(*(log.append(entry) for log, entry in zip(logs, entries, strict=True)))
        positions, stored = zip(*await read_after(logs[0], last, len(entries)), strict=True)
    assert query.call_count < 1.2 * len(entries)
    assert positions == tuple(range(last + 1, last + 1 + len(entries)))
    assert sorted(stored) == sorted(entries)
    assert len(positions_in_the_head(database)) < MOVED_TOGETHER


@pytest.mark.parametrize(
    "interrupted_at", [".filter(", ".update("], ids=["before the copy", "after the copy"]
)
async def test_an_entry_is_read_once_and_leaves_the_head_when_its_move_was_interrupted(
    database, interrupted_at
):
    large = bytes(LARGE_BYTES + 1)
    build_query = r.net.Query

    def failing(kind, token, term, options):
        if interrupted_at in str(term):
            raise StoreUnavailable("interrupted")
        return build_query(kind, token, term, options)

    async with log_of(database) as log:
        for _ in range(MOVED_TOGETHER - 1 - await log.last()):
            await log.append(b"earlier")
        with (
            patch("plait_rethinkdb.client.Query", failing),
            pytest.raises(StoreUnavailable, match="interrupted"),
        ):
            await log.append(large)
        position = await log.last()
        await log.append(b"later")
        expected = [(position, large), (position + 1, b"later")]
        assert position in positions_in_the_head(database)
        assert await read_after(log, position - 1, 2) == expected
        for _ in range(ABANDONED_AFTER):
            await log.append(b"later")
        assert positions_in_the_head(database) == [await log.last()]
        assert await read_after(log, position - 1, 2) == expected


async def test_a_large_entry_leaves_the_head_at_once(database):
    async with log_of(database) as log:
        await log.append(large := bytes(LARGE_BYTES + 1))
        position = await log.last()
        assert position not in positions_in_the_head(database)
        assert await read_after(log, position - 1, 1) == [(position, large)]
