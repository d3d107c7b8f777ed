"""A manager's care for its etcd's file."""

import os

import pytest
from tests.support.daemons.etcd import EtcdServer

from plait.cluster.etcd import upkeep
from plait.diagnose.problems import reported_problems
from plait.runtime.tasks import closed_after
from plait.store.api import Put, StoreDenied, StoreError
from plait.store.etcd.admin import EtcdAdmin
from plait.store.etcd.client import Tls
from plait.store.etcd.condition import Database
from plait.store.etcd.driver import EtcdStore


async def test_an_etcd_whose_history_has_used_up_its_quota_takes_writes_again(tmp_path) -> None:
    async def fill() -> None:
        for _ in range(500):
            await store.commit([], [Put("plait/key", os.urandom(200_000))])

    server = EtcdServer(tmp_path / "etcd", options=["--quota-backend-bytes=4000000"])
    server.start()
    try:
        at = [server.endpoint]
        async with closed_after(EtcdStore(at)) as store, closed_after(EtcdAdmin(at, None)) as admin:
            with pytest.raises(StoreError, match="quota"):
                await fill()
            assert await upkeep.tidy(admin, 0, free_bytes=0) == 0
            assert await store.problems()
            assert 0 < await upkeep.tidy(admin, 0, free_bytes=1 << 30) < 1_000_000
            await store.commit([], [Put("plait/key", b"")])
            assert await store.problems() == ()
    finally:
        server.kill()


async def test_a_nearly_full_database_is_reported_only_where_hosts_cannot_see_it(
    cluster, monkeypatch
) -> None:
    async def reported(database: Database) -> list[tuple[str | None, str]]:
        await report.update(database)
        return [(problem.code, problem.name) for problem in await reported_problems(cluster.store)]

    async def denied(_: EtcdAdmin) -> str:
        raise StoreDenied("etcdserver: permission denied")

    report = upkeep.SpaceReport(cluster.files, cluster.store)
    full, roomy = Database(1900 << 20, 1800 << 20, 2 << 30), Database(1 << 20, 1 << 20, 2 << 30)
    expected = [("etcd-nearly-full", "m1")]
    tls = Tls(cluster.files.authorities, cluster.files.host.certificate, cluster.files.host.key)
    try:
        async with closed_after(EtcdAdmin([cluster.server.endpoint], tls)) as as_host:
            await as_host.database()
    except StoreDenied:  # As by the package's etcd.
        pass
    else:
        assert await reported(full) == []
        monkeypatch.setattr(EtcdAdmin, "version", denied)
    assert await reported(roomy) == []
    assert await reported(full) == await reported(full) == expected
    assert await reported(roomy) == []
    assert await reported(full) == expected
