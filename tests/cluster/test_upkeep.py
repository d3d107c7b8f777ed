"""A manager's care for its etcd's file."""

import os

import pytest
from tests.support.daemons.etcd import EtcdServer

from plait.cluster import upkeep
from plait.store.api import Put, StoreError
from plait.store.etcd.admin import EtcdAdmin
from plait.store.etcd.driver import EtcdStore
from plait.tasks import closed_after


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
