"""Large commits that share a request to etcd end as they would one after the other."""

import asyncio

import pytest

from plait.store.api import (
    ABSENT,
    FENCE_OPS,
    MAX_COMMIT_OPS,
    Committed,
    Conflict,
    Delete,
    KeyAt,
    LeaseLost,
    PrefixUnchanged,
    Put,
    StoreDenied,
)
from plait.store.etcd.client import Login
from plait.store.etcd.driver import EtcdStore

from .test_store_etcd_access import PASSWORD, enable_logins


def large(prefix, *, compares=(), writes=(), value=b"v"):
    """Return a commit of the largest size that claims keys below `prefix`."""
    keys = [f"{prefix}/{number}" for number in range(MAX_COMMIT_OPS + FENCE_OPS - 1)]
    return (
        [*(KeyAt(key, ABSENT) for key in keys), *(compares or [KeyAt("none", ABSENT)])],
        [*(Put(key, value) for key in keys), *(writes or [Delete(f"{prefix}/none")])],
    )


async def together(store, *commits):
    return await asyncio.gather(*(store.commit(*each) for each in commits), return_exceptions=True)


@pytest.fixture
def store(server, opened):
    return opened(EtcdStore([server.endpoint]))


async def test_five_commits_share_a_request_and_each_has_its_own_outcome(store):
    await store.commit([], [Put("1/7", b"taken")])
    outcomes = await together(store, *(large(number) for number in range(10)))
    assert outcomes.pop(1) == Conflict((KeyAt("1/7", ABSENT),))
    assert [outcomes.count(each) for each in dict.fromkeys(outcomes)] == [4, 5]
    assert list((await store.snapshot("1/")).items) == ["1/7"]
    assert {item.revision for item in (await store.snapshot("9/")).items.values()} == {outcomes[-1].revision}


async def test_commits_that_compare_what_another_writes_never_both_succeed(store):
    for number, guard in enumerate(
        [lambda key: KeyAt(key, ABSENT), lambda key: PrefixUnchanged(key, ABSENT)]
    ):
        a, b = f"a{number}", f"b{number}"
        rivals = large(a, compares=[guard(f"{b}/0")]), large(b, compares=[guard(f"{a}/0")])
        assert {type(each) for each in await together(store, *rivals)} == {Committed, Conflict}


async def test_commits_that_one_request_cannot_hold_all_succeed(store):
    same_key = [large(f"same{number}", writes=[Put("cursor", b"")]) for number in range(2)]
    heavy = [large(f"heavy{number}", value=bytes(7000)) for number in range(2)]
    for commits in (same_key, heavy):
        assert [type(each) for each in await together(store, *commits)] == [Committed, Committed]


async def test_a_lost_lease_fails_its_own_commit_alone(store):
    outcomes = await together(store, large("a"), large("b", writes=[Put("leased", b"", 7)]))
    assert [type(each) for each in outcomes] == [Committed, LeaseLost]


async def test_only_an_administrator_combines_commits(server, opened):
    enable_logins(server)
    root = opened(EtcdStore([server.endpoint], login=Login("root", "root password")))
    assert len(set(await together(root, large("a"), large("b")))) == 1
    limited = opened(EtcdStore([server.endpoint], login=Login("plait", PASSWORD)))
    own = large("plait/a", compares=[KeyAt("plait/none", ABSENT)])
    assert [type(each) for each in await together(limited, own, large("c"))] == [Committed, StoreDenied]
