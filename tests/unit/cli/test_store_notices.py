"""A driver's `Notice` is listed, and is a problem nowhere."""

import asyncio

import pytest

from plait.agent.preflight import _check_store
from plait.store.api import Notice, split_notices
from plait.store.ordered.connection import ordered_store
from plait.store.sqlite.driver import SqliteStore

LIMIT = "it can lose data: take dumps"


@pytest.fixture
def limited(plait, monkeypatch):
    """`plait`, whose store has a notice."""

    async def problems(self):
        return (Notice(LIMIT),)

    plait.ok("network", "create", "web")
    monkeypatch.setattr(SqliteStore, "problems", problems)
    return plait


def test_the_status_lists_the_notice_and_so_does_a_bundle(limited, tmp_path):
    bundle = str(tmp_path / "bundle.zip")
    limited.ok("bundle", bundle)
    for source in ((), ("--store", f"bundle:{bundle}")):
        status = limited("status", "-o", "json", *source).json
        assert status["notices"] == [f"notice: store: {LIMIT}"]
        assert LIMIT not in str(status["problems"]) + str(status["store"])


def test_the_agent_s_check_passes(limited):
    assert asyncio.run(_check_store(limited.url)).endswith("answers")


async def test_a_notice_of_a_list_gets_its_server_s_name_and_stays_a_notice():
    class EmptyLog:
        name = "list"

        async def entries(self):
            yield await asyncio.Future()

        async def last(self):
            return 0

        async def problems(self):
            return [Notice(LIMIT), "it is full"]

        async def close(self):
            pass

    async def connect():
        return EmptyLog()

    store = ordered_store(connect)
    assert split_notices(await store.problems()) == (("list: it is full",), (f"list: {LIMIT}",))
    await store.close()
