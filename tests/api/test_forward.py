"""The refusals of `plait forward` at a real server. Connections need agents: see tests/lab/forward."""

import os

import pytest

from plait.cli.main import run

pytestmark = pytest.mark.xdist_group("api")
HANDSHAKE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}


@pytest.fixture
def refusal(served, monkeypatch, capsys):
    def of(client, *options: str, server: str = served.server.url) -> str:
        monkeypatch.delenv("PLAIT_STORE", raising=False)
        monkeypatch.setenv("PLAIT_CONFIG", os.devnull)
        monkeypatch.setenv("PLAIT_SERVER", server)
        monkeypatch.setenv("PLAIT_CA", client.http.verify)
        monkeypatch.setenv("PLAIT_TOKEN", client.token or "")
        assert run(["forward", "0:db:5432", *options]) == 1
        out, err = capsys.readouterr()
        assert (out, err.count("\n")) == ("", 1)
        return err

    return of


@pytest.mark.parametrize(
    ("role", "project", "options", "says"),
    [
        ("reader", "shop", (), "may only read"),
        ("reader", "*", (), "may only read"),
        ("member", "shop", ("-p", "blog"), "is for project 'shop', not for project 'blog'"),
        ("member", "shop", (), "there is no port or service 'db' in project 'shop'"),
        ("admin", None, ("-p", "blog"), "there is no port or service 'db' in project 'blog'"),
    ],
)
def test_the_role_decides_and_the_audit_log_has_the_refusal(served, refusal, role, project, options, says):
    client = served.client(role, project)
    assert says in refusal(client, *options)
    (line,) = served.audited(client)
    assert says in line["error"]
    assert (line["command"], line["connection"]["end"]) == (["forward", "db:5432"], "refused")


def test_only_the_unix_socket_needs_no_token(served, refusal):
    assert "the request has no token" in refusal(served.stranger())
    assert "no port or service" in refusal(served.stranger(), server=str(served.server.folder / "api.sock"))


def test_a_cookie_does_not_open_a_websocket(served):
    more = {"headers": HANDSHAKE, "cookies": {"plait_token": served.client("member").token}}
    assert served.stranger()("GET", "/forward", {"target": "db", "port": 1}, **more).status_code == 401


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("target=db", 400),
        ("target=db&port=1&port=2", 400),
        ("target=db&port=1&check=no", 400),
        ("target=db&port=1&host=h1", 400),
        ("target=db&port=65536", 422),
        ("target=db&port=1&project=a/b", 422),
        ("target=%00%0A&port=1", 404),
    ],
)
def test_a_bad_query_is_refused_as_a_problem(served, query, status):
    response = served.client("admin")("GET", f"/forward?{query}", headers=HANDSHAKE)
    assert (response.status_code, response.json()["status"]) == (status, status)


def test_a_request_without_the_handshake_names_the_headers_for_a_proxy(served):
    assert "Upgrade and Connection" in served.client("member")("GET", "/forward").json()["way_out"]
