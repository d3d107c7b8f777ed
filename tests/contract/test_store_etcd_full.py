"""Etcd's history and quota: a store that is written to for ever doesn't fill up, and a full one recovers."""

import asyncio
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest
from tests.support.daemons.etcd import EtcdServer

from plait.agent.report.presence import Presence
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Committed, Delete, Put, Revision, Store, StoreUnavailable
from plait.store.etcd.compaction import RECORD, CompactionTurns
from plait.store.etcd.driver import EtcdStore

QUOTA_BYTES = 8 << 20
VALUE = bytes(100_000)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., EtcdServer]]:
    """Starts a server with a small quota and further options."""
    started: list[EtcdServer] = []

    def start(*options: str) -> EtcdServer:
        server = EtcdServer(tmp_path / "etcd", options=[f"--quota-backend-bytes={QUOTA_BYTES}", *options])
        started.append(server)
        server.start()
        return server

    yield start
    for server in started:
        server.stop()


async def fill(store: Store) -> None:
    """Write until the quota is used up."""
    with pytest.raises(StoreUnavailable, match="used up its quota and refuses writes"):  # noqa: PT012
        while True:
            await store.commit([], [Put("a", VALUE)])


def make_room(server: EtcdServer) -> None:
    """Run the commands of docs/how-to/etcd.md that make room."""
    page = (Path(__file__).parents[2] / "docs/how-to/etcd.md").read_text()
    text = page.partition("The quota is used up")[2]
    commands = text.partition("```sh\n")[2].partition("```")[0]
    assert commands.count("etcdctl") == 4
    environment = {**os.environ, "ETCDCTL_ENDPOINTS": server.endpoint, "ETCDCTL_API": "3"}
    subprocess.run(["bash", "-ec", commands], env=environment, check=True, capture_output=True)


@pytest.mark.slow
async def test_a_store_that_is_written_to_for_ever_does_not_fill_up(start, opened):
    server = start()
    agents = [opened(EtcdStore([server.endpoint], history_s=1)) for _ in range(3)]
    for agent in agents:
        await agent.grant(60)
    for _ in range(2 * QUOTA_BYTES // len(VALUE)):
        assert isinstance(await agents[0].commit([], [Put("a", VALUE)]), Committed)
        # The history that is kept has to fit into the quota, however fast the disk is.
        await asyncio.sleep(0.03)


async def test_agents_compact_nothing_where_etcd_does_it_itself(start, opened):
    server = start("--auto-compaction-mode=revision", "--auto-compaction-retention=10")
    agent = opened(EtcdStore([server.endpoint], history_s=1))
    await agent.grant(60)
    # Etcd itself would look after five minutes.
    by_etcd = opened(EtcdStore([server.endpoint]))

    async def turns() -> CompactionTurns:
        item = (await agent.get([RECORD])).items.get(RECORD)
        return CompactionTurns() if item is None else msgspec.json.decode(item.value, type=CompactionTurns)

    async with asyncio.timeout(30):
        while not (await turns()).left_to_others:
            written = await by_etcd.commit([], [Put("a", b"")])
            assert isinstance(written, Committed)
            await by_etcd.compact(Revision(written.revision))


async def test_a_full_store_is_read_and_deleted_from_and_says_the_way_out(start, opened):
    server = start()
    store = opened(EtcdStore([server.endpoint]))
    lease = await store.grant(60)
    await fill(store)
    alarm, size = await store.problems()
    assert "refuses writes: compact and defragment it, then run `etcdctl alarm disarm`" in alarm
    assert re.fullmatch(
        rf"etcd {server.endpoint}: its database has \d+ MiB of at most 8 MiB: start it .*", size
    )
    assert (await store.get(["a"])).items
    await store.keep_alive(lease)
    assert isinstance(await store.commit([], [Delete("a")]), Committed)


async def test_a_server_without_a_quota_has_no_problem(tmp_path, opened):
    server = EtcdServer(tmp_path / "etcd", options=["--quota-backend-bytes=-1"])
    server.start()
    try:
        store = opened(EtcdStore([server.endpoint]))
        assert await store.problems() == ()
        assert not await store._condition.is_crowded()
    finally:
        server.stop()


async def test_a_host_appears_by_itself_once_a_full_store_takes_writes_again(start, opened):
    server = start()
    store, of_agent = opened(EtcdStore([server.endpoint])), opened(EtcdStore([server.endpoint]))
    await fill(store)
    presence = Presence(of_agent, "h1", address="192.0.2.1", ttl_s=5, stopped_ttl_s=5)
    presence.appear(LiveHost(name="h1", vtep="192.0.2.1"))
    running = asyncio.create_task(presence.run())
    revision = (await store.get(["a"])).revision
    assert keys.host("h1") not in (await store.get([keys.host("h1")])).items
    await asyncio.to_thread(make_room, server)
    async for batch in store.watch(keys.host("h1"), revision):
        assert [change.key for change in batch.changes] == [keys.host("h1")]
        break
    assert await store.problems() == ()
    running.cancel()
    await asyncio.wait([running])
