"""A manager that knows the etcd of two clusters, as a lost one does when it returns after a recovery."""

import pytest
from tests.cluster.conftest import Cluster

from plait.cluster import options
from plait.cluster.admission import joining
from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.etcd import etcd_members
from plait.cluster.files import Files
from plait.store import keys
from plait.store.api import Put, StoreUnavailable


@pytest.fixture
async def recovered(cluster, tmp_path):
    """Another etcd, to which the manager falls back. No service reconciles its users."""
    made = Cluster(tmp_path / "recovered")
    try:
        await made.found()
        await made.stop()
        async with etcd_members.open_members(made.files) as members:
            made.store, made.admin = members.own.store, members.own.admin
            await cluster.stop()
            await cluster.start(members.own)
            yield made
    finally:
        await made.stop()
        made.server.stop()


@pytest.fixture
async def token(cluster, recovered):
    """A token from before the recovery, which both stores know."""
    token = await cluster.token()
    permits = (await cluster.store.snapshot(keys.PERMITS)).items
    await recovered.store.commit([], [Put(key, item.value) for key, item in permits.items()])
    return token


async def traces_of_h1(cluster):
    """Return whether an etcd has h1's record, and whether it has its user."""
    records = (await cluster.store.snapshot(keys.ADMITTED)).items
    return keys.admitted("h1") in records, bool(await cluster.roles_of("h1"))


async def test_a_join_stays_in_the_managers_own_etcd(cluster, recovered, token, tmp_path, monkeypatch):
    monkeypatch.setattr(etcd_members, "HEAD_START_S", 10)
    admitted = await joining.join(Files(tmp_path / "h1"), token, "h1")
    assert admitted.managers == [cluster.server.endpoint]
    assert await traces_of_h1(cluster) == (True, True)
    assert await traces_of_h1(recovered) == (False, False)


@pytest.mark.parametrize(("fail", "mend"), [("kill", "start"), ("pause", "resume")])
async def test_a_join_goes_wholly_to_another_etcd_if_the_own_fails(
    cluster, recovered, token, tmp_path, fail, mend
):
    getattr(cluster.server, fail)()
    try:
        admitted = await joining.join(Files(tmp_path / "h1"), token, "h1")
    finally:
        getattr(cluster.server, mend)()
    assert admitted.managers == [recovered.server.endpoint]
    assert await traces_of_h1(recovered) == (True, True)
    assert await traces_of_h1(cluster) == (False, False)


async def test_without_any_etcd_the_refusal_names_the_managers_own(cluster, recovered, token, tmp_path):
    cluster.server.kill()
    recovered.server.kill()
    with pytest.raises(NotAdmitted, match=f"store does not answer.*{cluster.server.endpoint}"):
        await joining.join(Files(tmp_path / "h1"), token, "h1")


async def test_a_members_clients_do_not_fail_over(cluster):
    down = cluster.server.endpoint.replace("127.0.0.1", "127.0.0.2")
    options.change(
        cluster.files, {"store": options.store_url(cluster.files, [cluster.server.endpoint, down])}
    )
    async with etcd_members.open_members(cluster.files) as members:
        running, stopped = members.fallbacks
        assert "host:m1" in await running.admin.users()
        with pytest.raises(StoreUnavailable):
            await stopped.admin.users()
        with pytest.raises(StoreUnavailable):
            await stopped.store.get([keys.SETTINGS])
