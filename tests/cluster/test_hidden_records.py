"""What a confined host reads at a real etcd, and through a real manager."""

import asyncio
from contextlib import aclosing

import pytest
from click.testing import CliRunner
from tests.cluster.conftest import until
from tests.cluster.test_confined import Shop, start

from plait.cli.main import cli
from plait.cluster.confinement import confining, hidden_reads
from plait.diagnose.status import overview
from plait.features.alerts.records import RECEIVERS
from plait.features.https.records import ROUTE
from plait.intent.errors import NotGranted
from plait.model.cluster.grants import CONFINES
from plait.model.entities import SAFE_DEFAULTS
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied
from plait.store.follow import follow

HASH = "$2a$14$" + "h" * 53


async def denies(store, key: str) -> bool:
    try:
        await store.get([key])
    except StoreDenied:
        return True
    return False


async def notices(shop) -> set[str]:
    return {one.code for one in (await overview(shop.own.store)).others if one.kind == "confinement"}


async def test_secrets_are_hidden_once_the_host_and_the_manager_are_upgraded(cluster, restarted, monkeypatch):
    shop = await Shop().build(cluster, abilities=(CONFINES,))
    site = {"plait.service": "bank:80", "plait.http": "bank.example.com", "plait.http.users": f"ana:{HASH}"}
    await start(shop.admin, "bank-1", "m1", site)
    own, foreign = (keys.annex("metadata", port.id) for port in (shop.api, shop.db))
    secrets = [
        RECEIVERS,
        foreign,
        keys.container("m1", "db"),
        *(await shop.store.snapshot(ROUTE.prefix)).items,
    ]
    await shop.store.commit([], [Put(key, b"{}") for key in (*secrets[:3], own)])
    await confining.confine(shop.store, "h2", [])
    await cluster.until_roles("h2", "host:h2")
    assert HASH.encode() in b"".join(item.value for item in (await shop.direct.get(secrets)).items.values())
    assert "confined-reads-secrets" in await notices(shop)

    for host in ("h2", "m1"):
        await shop.report(host, CONFINES, SAFE_DEFAULTS)
    await until(lambda: denies(shop.direct, RECEIVERS))
    assert all([await denies(shop.direct, key) for key in secrets])
    assert await notices(shop) == {"confined-no-copy"}
    store = shop.own.store
    assert (await store.get([own, *secrets[1:3]])).items.keys() == {own}
    assert HASH not in str(routes := await shop.own.http_routes.list())
    assert [route.options.is_restricted for route in routes] == [False, True]
    for read in (store.snapshot(keys.ROOT), store.get([RECEIVERS])):
        with pytest.raises(NotGranted, match="may not read secrets"):
            await read

    monkeypatch.setattr(hidden_reads, "AGENT_PAUSE_S", 0.01)
    async with aclosing(follow(store, own.removesuffix("info"))) as events:
        assert (await anext(events)).items == {own: b"{}"}
        await shop.store.commit([], [Delete(own)])
        assert [(change.key, change.value) for change in (await anext(events)).changes] == [(own, None)]

    await shop.store.commit([], [Delete(foreign)])
    for line, output in (
        ("status", "a confined host keeps no standby copy"),
        ("http list", "bank.example.com"),
        ("ps -o json", "[]"),
        ("export", "run this on a host that is not confined"),
    ):
        arguments = ["--store", shop.files.read().store, *line.split()]
        result = await asyncio.to_thread(CliRunner().invoke, cli, arguments)
        assert output in result.output + str(result.exception), line

    await confining.release(shop.store, "h2")
    await cluster.until_roles("h2", "member", "host:h2")
    assert not await denies(shop.direct, RECEIVERS)
