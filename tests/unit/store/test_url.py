import sys
from contextlib import suppress
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.store.api import StoreError
from plait.store.open import open_store, split_url
from plait.store.remote.store import RemoteStore
from plait.store.url import parse


@pytest.mark.parametrize(
    "url",
    [
        "redis://:secret@db/3",
        "REDISS://db",
        "valkey://a,b,c?sentinel=plait&replicas=1",
        "postgres://user:secret@a:5432,b/plait?sslmode=require",
        "postgresql://db?sslmode=disable",
        "ovsdb+tls://[::1]:6649?verify=ca",
        "zookeeper://a,b/apps/plait/",
        "nats://:token@a/network",
    ],
)
@pytest.mark.ci
def test_ordinary_spellings_give_a_driver_without_connecting(url):
    assert isinstance(open_store(url), RemoteStore)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("redis://", "a server is host:port"),
        ("redis://db/plait", "Redis has numbers"),
        ("redis://db?replicas=all", "replicas='all'"),
        ("redis://db?ca=ca.pem", "use redis+tls://"),
        ("redis://user:secret/secret@db", "%2F"),
        ("redis://user:secret?secret@db", "%3F"),
        ("rediss://db?verify=no", "use full or ca"),
        ("rediss://db?cert=cert.pem", "both, or none"),
        ("postgresql://db?sslmode=verify-full&sslrootcert=missing.pem", "missing.pem"),
        ("postgresql://db?sslmode=prefer", "use verify-full"),
        ("postgresql://db?password=secret", "password-file"),
        ("ovsdb://user:secret@db", "only certificates"),
        ("nats://db/a.b", "'a.b'"),
        ("mysql://user:secret@db", "nats, ovsdb, postgresql, redis, zookeeper"),
    ],
)
def test_a_wrong_part_is_named_without_the_password(url, expected):
    with pytest.raises(StoreError) as caught:
        open_store(url)
    assert expected in str(caught.value)
    assert "secret" not in str(caught.value)


def test_a_missing_library_is_named_with_its_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "asyncpg", None)
    monkeypatch.delitem(sys.modules, "plait.store.postgresql.driver", raising=False)
    with pytest.raises(StoreError, match=r"asyncpg: pip install 'plait\[postgresql\]'"):
        open_store("postgres://db")


@given(st.text(), st.text(min_size=1))
def test_any_escaped_login_is_read_back(user, password):
    url = parse(f"x://{quote(user, safe='')}:{quote(password, safe='')}@a,b:2", port=1)
    assert (url.user, url.password, url.addresses) == (user, password, (("a", 1), ("b", 2)))


@given(st.sampled_from(["redis", "postgres", "ovsdb", "nats", "zookeeper"]), st.text("a1:/@?&=,[]%# \0"))
def test_any_text_gives_a_driver_or_a_store_error(scheme, rest):
    with suppress(StoreError):
        open_store(f"{scheme}://{rest}")


@given(st.lists(st.sampled_from(["db", "192.0.2.1:7", "[2001:db8::1]", "[::1]:7"]), min_size=1, max_size=4))
def test_servers_of_both_ip_versions_come_in_any_order(servers):
    url = f"redis://me:a,b@{','.join(servers)}/3?sentinel=a,b"
    parsed = parse(url, port=7, options=["sentinel"])
    assert [str(each) for each in parsed.addresses] == [f"{each.removesuffix(':7')}:7" for each in servers]
    assert (parsed.password, parsed.path, split_url(url).geturl()) == ("a,b", "3", url)
