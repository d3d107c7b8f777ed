"""Tokens, rates, the audit log, and the server's own start and stop."""

import socket
import stat
import time
from contextlib import ExitStack

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.api.client import events, serving
from tests.support.daemons.api import api_server
from tests.support.daemons.etcd import EtcdServer

from plait.api.access.authentication import GUESSES_AT_ONCE
from plait.api.running.job import MAX_COMMANDS_OF_CALLER
from plait.cli.daemons.api import host_and_port
from plait.lab.errors import LabError
from plait.lab.waiting import wait_until
from plait.model.checks import Invalid

pytestmark = pytest.mark.xdist_group("api")


def test_the_port_admits_only_a_valid_token(served):
    valid, expired = served.client("admin"), served.client("admin", expires_at=time.time() - 1)
    for text in (None, "nonsense", f"plait_{valid.name}_{'0' * 40}", expired.token):
        response = served.stranger(text)("GET", "networks")
        assert (response.status_code, response.headers["WWW-Authenticate"]) == (401, 'Bearer realm="plait"')
    assert valid.ok("GET", "/session") == {"name": valid.name, "role": "admin", "project": None}


def test_secrets_are_for_the_server_s_user_alone(served):
    text = served.client("admin").ok("POST", "tokens", {"name": "ci", "role": "member"})["token"]
    assert served.stranger(text).ok("GET", "/session")["name"] == "ci"
    folder = served.server.folder
    assert text[-40:] not in f"{served.records()}{(folder / 'audit.log').read_text()}"
    assert {
        stat.S_IMODE((folder / name).stat().st_mode)
        for name in ("api.sock", "api-ca.key", "api-server.key", "audit.log")
    } == {0o600}


def test_a_cookie_only_reads(served):
    signed_in = served.client("admin")("POST", "/session")
    assert {"HttpOnly", "Secure", "SameSite=strict"} <= set(signed_in.headers["Set-Cookie"].split("; "))
    browser = served.stranger()
    browser.http.cookies.update(signed_in.cookies)
    browser.ok("GET", "networks")
    assert browser("POST", "networks", {"name": "n"}).status_code == 401
    browser.ok("DELETE", "/session")
    assert browser("GET", "networks").status_code == 401


@pytest.mark.parametrize("path", ["/events", "networks?watch=true"])
def test_a_stream_ends_with_its_token(served, path):
    client = served.client("member")
    with client("GET", path, stream=True) as response:
        stream = events(response)
        next(stream)
        served.client("admin").ok("DELETE", f"/tokens/{client.name}")
        assert next(stream, None) is None
    assert client("GET", path).status_code == 401


def test_commands_of_a_token_are_limited_and_end_when_their_clients_leave(served):
    client = served.client("member")
    with ExitStack() as streams:
        for _ in range(MAX_COMMANDS_OF_CALLER):
            assert streams.enter_context(client("GET", "networks?watch=true", stream=True)).ok
        assert client("GET", "networks").status_code == 429
        served.client("member").ok("GET", "networks")
    wait_until(lambda: client("GET", "networks").ok, "commands end")


@pytest.mark.slow
def test_a_rate_slows_only_its_own_token_or_address(tmp_path):
    with serving(tmp_path, "--rate=1") as served:
        hasty, calm, stranger = served.client("member"), served.client("member"), served.stranger("guess")
        for client, at_once in ((hasty, 5), (stranger, GUESSES_AT_ONCE // 2)):
            statuses = [client("GET", "/session").status_code for _ in range(100)]
            assert statuses.index(429) >= at_once
        calm.ok("GET", "/session")


def test_the_audit_log_has_who_changed_what(served):
    client = served.client("member")
    id = client.ok("POST", "networks", {"name": "web", "mtu": 1400})["id"]
    client.ok("GET", "networks")
    revision = int(client("PATCH", "networks/web", {"mtu": 1300}).headers["ETag"].strip('"'))
    client("POST", "/hosts", {"name": "\x1b[2J\n\u202e"})
    created, changed, refused = served.audited(client)
    assert [each["action"] for each in created["changes"]] == ["created"]
    thing = {"kind": "network", "name": "web", "id": id, "project": client.project}
    assert changed["changes"] == [
        {**thing, "action": "changed", "revision": revision, "fields": {"mtu_bytes": [1400, 1300]}}
    ]
    assert (changed["from"], changed["role"], changed["error"]) == ("127.0.0.1", "member", None)
    assert (refused["changes"], refused["command"][-1]) == ([], "\x1b[2J\n\u202e")
    assert "is for admins" in refused["error"]


def test_nothing_changes_while_the_audit_log_can_not_be_opened(served):
    client, log = served.client("member"), served.server.folder / "audit.log"
    log.rename(log.with_suffix(".1"))
    log.mkdir()
    assert client("POST", "groups", {"name": "g"}).status_code == 503
    log.rmdir()
    client.ok("POST", "groups", {"name": "g"})
    assert len(served.audited(client)) == 1


@pytest.mark.slow
def test_the_server_outlives_an_outage_of_etcd_and_stops_with_streams_open(tmp_path):
    etcd = EtcdServer(tmp_path / "etcd")
    with ExitStack() as stack:
        etcd.start()
        stack.callback(etcd.kill)
        with serving(tmp_path, store_url=etcd.url) as served:
            client = served.client("member")
            stream = events(stack.enter_context(client("GET", "/events", stream=True)))
            etcd.kill()
            refused = client("GET", "networks")
            assert (refused.status_code, etcd.endpoint in refused.text) == (503, False)
            etcd.start()
            wait_until(lambda: client("GET", "networks").ok, "the store is back", timeout_s=60)
            client.ok("POST", "groups", {"name": "g"})
            assert next(each for each in stream if "events" in each)["events"][0]["name"] == "g"
            watched = events(stack.enter_context(client("GET", "groups?watch=true", stream=True)))
            next(watched)
        assert list(watched) == []


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ("--listen=192.0.2.1 --no-tls", "in the clear"),
        ("--listen=127.0.0.1:{taken}", "choose another --listen"),
        ("--tls-cert={folder}/server.log", "not a certificate"),
        ("--unix={folder}/api.sock", "another server"),
    ],
)
def test_a_wrong_start_is_one_line(served, tmp_path, options, says):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        given = options.format(taken=taken.getsockname()[1], folder=served.server.folder).split()
        with (
            pytest.raises(LabError, match=rf"\Aplait: .*{says}.*\n\Z"),
            api_server("memory:", tmp_path, *given),
        ):
            pass


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("80", ("127.0.0.1", 80)),
        (":80", ("0.0.0.0", 80)),
        ("::", ("::", 7951)),
        ("https://[::1]:1/", ("::1", 1)),
    ],
)
def test_an_address_to_listen_at_has_several_spellings(text, parts):
    assert host_and_port(text) == parts


@given(st.text("0159:[]./@a ²-"))
def test_any_text_is_an_address_or_invalid(text):
    try:
        host, port = host_and_port(text)
    except Invalid:
        return
    assert host
    assert 0 <= port <= 65535
