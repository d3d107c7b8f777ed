"""The part within an agent, with a receiver on loopback."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
from tests.support.receiver import SECRET, Receiver, news
from tests.support.stores import FaultyStore

from plait.agent.driver import Driver
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.cli.daemons.agent import load
from plait.cluster.files import Files
from plait.doctor.member import KEEPERS, StandbyCopies
from plait.features.alerts.agent import _NOTE, Alerts, parts
from plait.features.alerts.model import NOTIFIES, JournalRecord, Receivers
from plait.features.alerts.records import JOURNAL, RECEIVERS
from plait.lab.waiting import wait_until
from plait.model.cluster.grants import Confinement
from plait.model.codec import decode, encode
from plait.model.entities import LiveHost
from plait.model.view.records import Change
from plait.store.api import Put, Store
from plait.store.memory import MemoryStore

pytestmark = pytest.mark.ci


@asynccontextmanager
async def running(store: Store, folder: Path, *others: str) -> AsyncIterator[Driver]:
    """Run only this part of h4's agent, whose view has the `others`, too."""
    config = load({"host": "h4", "state_dir": str(folder), "ovs_rundir": str(folder)}, environment={})
    with closing(DiskView(folder / "view")) as view, closing(DiskView(folder / "replica")) as replica:
        access = LocalSwitch(config.ovsdb, config.openflow, config.tls)
        driver = Driver(
            config,
            store,
            vtep=Vtep("192.0.2.4"),
            access=access,
            last_view=view,
            replica_disk=replica,
            boot="",
            extensions=[parts],
        )
        hosts = (
            LiveHost(name=name, vtep=f"192.0.2.{name[1]}", abilities=(NOTIFIES,)) for name in ("h4", *others)
        )
        driver.engine.change(Change(LiveHost, host.name, host) for host in hosts)
        task = asyncio.create_task(driver.parts.get(Alerts).run())
        yield driver
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


async def test_a_spare_host_keeps_the_url_and_reports_an_outage_after_a_boot(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("plait.features.alerts.journal.HOLD_S", 0)
    store, file = FaultyStore(MemoryStore()), tmp_path / "replica"
    with Receiver().serving() as receiver:
        await store.commit([], [Put(RECEIVERS, encode(Receivers(url=receiver.url)))])
        async with running(store, tmp_path, "h1", "h2", "h3"):
            await asyncio.to_thread(
                wait_until, lambda: SECRET.encode() in file.read_bytes(), "the URL is saved"
            )
        assert file.stat().st_mode & 0o077 == 0
        store.lose()
        async with running(store, tmp_path, "h1", "h2", "h3") as driver:
            driver.engine.change([Change(LiveHost, "h1", None)])
            await asyncio.to_thread(wait_until, lambda: receiver.requests, "a message arrives")
    assert [news(request.body) for request in receiver.requests] == [{"+store-unreachable store"}]


async def test_a_host_has_the_url_only_while_it_is_not_confined(tmp_path: Path) -> None:
    store = MemoryStore()
    await store.commit([], [Put(RECEIVERS, encode(Receivers(url="https://example.com/secret")))])
    async with running(store, tmp_path, "h1", "h2", "h3") as driver:

        def has_url() -> bool:
            return bool(driver.own.records.notes(_NOTE, Receivers))

        for confinement in (None, Confinement(host="h4"), None):
            driver.engine.change([Change(Confinement, "h4", confinement)])
            async with asyncio.timeout(20):
                while has_url() != (confinement is None):  # noqa: ASYNC110 - the notes have no event
                    await asyncio.sleep(0.01)


async def test_a_confined_host_keeps_no_standby_copy_and_takes_no_keeper_s_place(tmp_path: Path) -> None:
    async with running(MemoryStore(), tmp_path) as driver:
        copies, keeps = StandbyCopies(driver, Files(tmp_path)), []
        hosts = (LiveHost(name=f"g{n}", vtep=f"192.0.2.1{n}", version="1") for n in range(KEEPERS))
        driver.engine.change(Change(LiveHost, host.name, host) for host in hosts)
        for host in ("other", "g0", "h4"):
            driver.engine.change([Change(Confinement, host, Confinement(host=host))])
            keeps.append(copies._is_keeper())
    assert keeps == [False, True, False]


async def test_a_member_of_a_cluster_keeps_the_history_without_a_url(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("plait.features.alerts.agent.of_store", lambda url: Files(tmp_path))
    store = MemoryStore()
    written = store.watch(JOURNAL, (await store.get([JOURNAL])).revision)
    async with running(store, tmp_path), aclosing(written), asyncio.timeout(60):
        (change,) = (await anext(written)).changes
    assert decode(JournalRecord, change.value).host == "h4"
