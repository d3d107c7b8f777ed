"""TLS, client certificates and passwords, with each driver."""

import asyncio
import re
from functools import partial

import pytest
from tests.support.daemons.databases import Server
from tests.support.ports import free_ports

from plait.lab import recipes
from plait.lab.recipes import ServerTls
from plait.store.api import Put, StoreError, StoreUnavailable
from plait.store.open import open_store

from .workload import working

PASSWORD = "s3cret/@:?"


async def test_tls_verifies_both_sides(deploy, kind, authority, stranger, opened):
    cert, key = authority.issue("server")
    database = deploy(tls=ServerTls(cert, key, authority.ca), password="" if kind == "ovsdb" else PASSWORD)
    async with working(database.url) as work:
        assert await work.engine.open().problems() == ()

    async def refusal(url: str) -> str:
        with pytest.raises(StoreError) as caught:
            await opened(open_store(url)).get(["a"])
        return str(caught.value)

    servers, other_name = database.url.partition("?")[0], database.url.replace("127.0.0.1", "localhost")
    wrong_authority, wrong_name, *_ = await asyncio.gather(
        refusal(f"{servers}?ca={stranger.ca}&cert={cert}&key={key}"),
        refusal(other_name),
        refusal(f"{servers}?ca={authority.ca}"),
        refusal(servers.replace("+tls", "")),
    )
    assert "certificate verify failed" in wrong_authority
    assert "Hostname mismatch" in wrong_name
    await opened(open_store(other_name + "&verify=ca")).get(["a"])


async def test_a_client_that_wants_tls_refuses_a_server_without(database, opened):
    with pytest.raises(StoreError):
        await opened(open_store(database.url.replace("://", "+tls://"))).get(["a"])


@pytest.mark.databases("redis", "valkey", "postgresql", "zookeeper", "nats", "rethinkdb", quick=True)
async def test_a_wrong_or_missing_password_is_refused_and_not_shown(deploy, opened):
    database = deploy(password=PASSWORD)
    for login in ("//plait:mistyped@", "//"):
        with pytest.raises(StoreError, match="correct the user and the password") as caught:
            await opened(open_store(re.sub("//.*@", login, database.url))).get(["a"])
        assert not isinstance(caught.value, StoreUnavailable)
        assert "mistyped" not in str(caught.value)


@pytest.mark.databases("redis", "valkey", quick=True)
async def test_a_sentinel_needs_one_right_and_its_refusal_names_it(
    deploy, kind, opened, tmp_path, monkeypatch
):
    master = deploy(password=PASSWORD)
    member = recipes.Member(tmp_path / "sentinel", "127.0.0.1", (tuple(free_ports(1)),), password=PASSWORD)
    at = master.servers[0].member.address
    master.sentinels.append(Server(member, partial(recipes.sentinel, name=f"{kind}-server", master=at)))
    url = master.url.replace(str(at), str(member.address)) + "?sentinel=plait"
    master.sentinels[0].start()
    await opened(open_store(url)).get(["a"])

    master.sentinels[0].kill()
    monkeypatch.setattr(recipes, "SENTINEL_RIGHTS", recipes.REDIS_RIGHTS)
    master.sentinels[0].start()
    with pytest.raises(StoreError, match=re.escape("the right +sentinel|get-master-addr-by-name")):
        await opened(open_store(url)).get(["a"])


@pytest.mark.databases("nats")
@pytest.mark.parametrize("subject", ["$JS.API.>", "_INBOX.>", "plait.plait"])
async def test_a_missing_right_in_nats_is_named(deploy, opened, monkeypatch, subject):
    database = deploy(password=PASSWORD)
    database.kill()
    monkeypatch.setattr(recipes, "NATS_RIGHTS", recipes.NATS_RIGHTS.replace(f'"{subject}"', '"other"'))
    database.servers[0].start()
    with pytest.raises(StoreError, match=r"(?i)permissions violation.*let the user publish to plait\.plait,"):
        await opened(open_store(database.url)).commit([], [Put("a", b"")])
