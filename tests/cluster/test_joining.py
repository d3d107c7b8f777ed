"""A host joins a cluster: what it gets, what it may do, and what a manager refuses."""

import asyncio
import time
from contextlib import aclosing
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs
from tests.cluster.conftest import until

from plait.cluster.admission import admission, join_protocol, joining
from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.pki import certificates
from plait.intent.cluster.hosts import Hosts
from plait.intent.errors import InUse
from plait.model.cluster.membership import StoredJoinToken
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put, StoreError
from plait.store.reads import readable


async def test_a_host_that_joined_reads_and_writes_the_store_but_not_what_is_the_managers(cluster, tmp_path):
    files = Files(tmp_path / "h1")
    admitted = await joining.join(files, await cluster.token(), "h1")
    assert admitted.managers == [cluster.server.endpoint]
    store = cluster.store_of(files)
    await Hosts(store).create("h1")
    assert keys.inventory("h1") in (await store.snapshot(keys.ROOT)).items
    with pytest.raises(StoreError, match="denies our certificate's user"):
        await store.commit([], [Put(keys.permit("0" * 64), b"")])
    await store.close()
    assert files.host.key.stat().st_mode & 0o777 == 0o600


async def test_a_host_that_is_deleted_loses_its_user(cluster, tmp_path):
    files = Files(tmp_path / "h1")
    await joining.join(files, await cluster.token(), "h1")
    await Hosts(cluster.store).create("h1")
    assert files.user("h1") in await cluster.admin.users()
    await Hosts(cluster.store).delete("h1")

    async def is_out() -> bool:
        return files.user("h1") not in await cluster.admin.users()

    await until(is_out)
    store = cluster.store_of(files)
    with pytest.raises(StoreError):
        await store.snapshot(keys.ROOT)
    await store.close()


async def test_a_living_host_that_is_shut_out_hears_no_more_of_the_store(cluster, tmp_path):
    files = Files(tmp_path / "h1")
    await joining.join(files, await cluster.token(), "h1")
    store = cluster.store_of(files)
    await Hosts(store).create("h1")
    start = (await store.snapshot(keys.ROOT)).revision
    async with aclosing(store.watch(keys.ROOT, start)) as watch:
        await cluster.store.commit([], [Put(keys.inventory("h2"), b"")])
        await anext(watch)
        await Hosts(cluster.store).shut_out("h1")
        await cluster.store.commit([], [Put(keys.inventory("h3"), b"")])
        # etcd lets a watch go on whose user is gone (3.4, 3.5): its connection has to end.
        seen: list[str] = []

        async def listen() -> None:
            async for batch in watch:
                seen.extend(change.key for change in batch.changes)

        with pytest.raises(StoreError):
            await asyncio.wait_for(listen(), 20)
        assert keys.inventory("h3") not in seen
    await store.close()
    with pytest.raises(InUse, match="needs no certificate"):
        await Hosts(cluster.store).shut_out("h1")


@pytest.mark.slow
async def test_a_name_belongs_to_the_host_that_came_first(cluster, tmp_path):
    once, other = await cluster.token(uses=1), await cluster.token()
    await joining.join(Files(tmp_path / "h1"), once, "h1")
    with pytest.raises(NotAdmitted, match="the cluster already has a host 'h1': choose another name"):
        await joining.join(Files(tmp_path / "other"), other, "h1")
    # An interrupted join is repeated by the same token, though that admits one host.
    await joining.join(Files(tmp_path / "h1"), once, "h1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("terms", "host", "why"),
    [
        ({"lasts_s": -1}, "h1", r"not valid \(.*\): create .* 'plait cluster token'"),
        ({}, "h" * 60, "has more than 56 characters"),
        ({}, "h 1", "is not a name"),
    ],
)
async def test_a_refused_host_has_nothing_left(cluster, tmp_path, terms, host, why):
    files = Files(tmp_path / "h1")
    with pytest.raises(NotAdmitted, match=why):
        await joining.join(files, await cluster.token(**terms), host)
    assert not files.folder.exists()


@pytest.mark.slow
async def test_a_host_without_room_for_etcd_joins_only_as_an_ordinary_member(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(etcd, "LEAST_FREE_BYTES", 1 << 60)
    files = Files(tmp_path / "h1")
    with pytest.raises(
        NotAdmitted, match=r"has \d+ MB of free space, and etcd needs \d+ MB: free some disk space"
    ):
        await joining.join(files, await cluster.token(for_managers=True), "h1")
    assert not files.folder.exists()
    await joining.join(files, await cluster.token(), "h1")


async def test_a_token_admits_as_many_hosts_as_it_says(cluster, tmp_path):
    token = await cluster.token(uses=2)
    for host in ("h1", "h2"):
        await joining.join(Files(tmp_path / host), token, host)
    with pytest.raises(NotAdmitted, match="not valid"):
        await joining.join(Files(tmp_path / "h3"), token, "h3")


async def test_a_wrong_secret_is_refused_and_a_wrong_authority_gets_none(cluster, tmp_path):
    token = await cluster.token()
    with pytest.raises(NotAdmitted, match="not valid"):
        await joining.join(Files(tmp_path / "h1"), replace(token, secret="a" * 26), "h1")
    stranger = certificates.new_authority(0)
    other = replace(token, authority=certificates.fingerprint(stranger.certificate))
    with pytest.raises(
        NotAdmitted, match="does not belong to this token's cluster, so the secret was not sent"
    ):
        await joining.join(Files(tmp_path / "h1"), other, "h1")


@pytest.mark.slow
async def test_a_clock_that_is_a_day_off_is_named(cluster, tmp_path, monkeypatch):
    token = await cluster.token()
    monkeypatch.setattr(join_protocol, "time", SimpleNamespace(time=lambda: time.time() + 86400))
    with pytest.raises(NotAdmitted, match="this host's clock is 1 day ahead of the manager's"):
        await joining.join(Files(tmp_path / "h1"), token, "h1")


async def test_a_host_that_joins_gets_the_mesh_of_the_cluster(cluster, tmp_path):
    async def mesh_of(host: str) -> tuple[int | None, str | None]:
        admitted = await joining.join(Files(tmp_path / host), await cluster.token(), host)
        return admitted.mesh_port, admitted.mesh_network

    assert await mesh_of("h1") == (None, None)
    before = await admission.settings(cluster.store)
    chosen = structs.replace(before, mesh_port=7952, mesh_network="10.77.0.0/20")
    await cluster.store.commit([], [Put(keys.SETTINGS, encode(chosen))])
    assert await mesh_of("h2") == (7952, "10.77.0.0/20")
    earlier = join_protocol.AskToJoin(
        secret=(await cluster.token()).secret, host="h3", request="", is_limited=True
    )
    with pytest.raises(admission.NotPermitted, match="older version of Plait"):
        await admission.admit(cluster.store, earlier, "127.0.0.1", signed_by="", now=time.time())


async def test_a_reinstalled_host_gets_its_name_only_when_its_agent_has_ended(cluster, tmp_path):
    await cluster.member("h1")
    await Hosts(cluster.store).create("h1")
    await cluster.store.commit([], [Put(keys.health("h1"), b"{}")])
    with pytest.raises(NotAdmitted, match="'plait host delete h1 --force'"):
        await joining.join(Files(tmp_path / "new"), await cluster.token(), "h1")
    await cluster.store.commit([], [Delete(keys.health("h1"))])
    await joining.join(Files(tmp_path / "new"), await cluster.token(), "h1")


async def test_a_manager_removes_an_expired_token(cluster) -> None:
    await cluster.token(lasts_s=-1)
    await cluster.stop()
    await cluster.start()

    async def has_none() -> bool:
        stored = readable(StoredJoinToken, (await cluster.store.snapshot(keys.PERMITS)).items)
        return min(token.expires_at for token in stored) > time.time()

    await until(has_none)
