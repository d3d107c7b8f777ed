"""The command line with PLAIT_SERVER."""

import io
import json
import os
import signal
import subprocess
import sys

import pytest
from tests.api.client import PATIENCE_S
from tests.api.tour import KEY, build, provide

from plait.cli.main import run
from plait.cli.session import Session

pytestmark = pytest.mark.xdist_group("api")
PLAIT = (sys.executable, "-m", "plait.cli.main")


@pytest.fixture(scope="module")
def member(served):
    provide(served.client("admin"))
    client = served.client("member", "shop")
    build(client)
    return client


@pytest.fixture
def plait(served, member, monkeypatch, capsysbinary, tmp_path):
    monkeypatch.delenv("PLAIT_STORE", raising=False)
    monkeypatch.setenv("PLAIT_CONFIG", os.devnull)
    monkeypatch.setenv("PLAIT_SERVER", served.server.url)
    monkeypatch.setenv("PLAIT_CA", member.http.verify)
    monkeypatch.setenv("PLAIT_TOKEN", member.token)
    monkeypatch.chdir(tmp_path)
    return lambda line: (run(line.split()), *capsysbinary.readouterr())


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("port ls --sort -name -o wide", 0),
        ("-o yaml router inspect rtr", 0),
        ("export", 0),
        ("port list --network x --network net", 0),
        ("port set web --enabled --timeout 5", 0),
        ("port list --help", 0),
        ("port", 0),
        ("why web db-1 --port 22", 1),
        ("trace web db-1", 4),
        ("port show wep", 1),
        ("prot list", 2),
        ("network set net --mtu 1400 --auto-mtu", 2),
    ],
)
def test_a_command_prints_the_same_as_at_the_store(served, plait, monkeypatch, line, code):
    remote = plait(line)
    monkeypatch.delenv("PLAIT_SERVER")
    assert remote == plait(f"--store {served.store_url} -p shop {line}")
    assert remote[0] == code


def test_files_come_from_the_client(plait, tmp_path):
    (tmp_path / "data").write_bytes(bytes(range(256)))
    (tmp_path / "key").write_text(KEY, "utf-8-sig")
    assert plait("metadata set db-1 --user-data data --ssh-key key")[0] == 0
    assert plait("metadata show db-1 --user-data") == (0, bytes(range(256)), b"")
    (tmp_path / "net").mkdir()
    (tmp_path / "net/a.yaml").write_text("networks:\n  n:\n    mtu: big\n")
    assert b"net/a.yaml" in plait("apply -f net")[2]
    (tmp_path / "net/a.yaml").write_bytes(plait("export")[1])
    assert plait("diff -f net --prune")[0] == 0


@pytest.mark.slow
def test_a_recording_is_kept_and_continued_at_the_client(plait, tmp_path):
    watched = []
    for _ in range(2):
        code, rules, notes = plait("suggest --for 1s --record shop.traffic")
        assert (code, b"watched project shop" in rules, b"watched" in notes) == (0, True, True)
        watched.append(json.loads((tmp_path / "shop.traffic").read_bytes())["watched_s"])
    assert 0 < watched[0] < watched[1]
    (tmp_path / "rules.yaml").write_bytes(rules)
    assert plait("suggest --traffic shop.traffic")[1] == rules
    assert b"0 of 0 kinds" in plait("diff -f rules.yaml --traffic shop.traffic")[1]


@pytest.mark.slow
def test_apply_waits_at_the_server_and_names_the_host_that_does_not_confirm(served):
    admin = served.client("admin")
    admin.ok("POST", "/hosts", {"name": "silent"})
    file = "{networks: {n: {}}, groups: {g: {}}, ports: {p: {network: n, host: silent, groups: [g]}}}"
    answer = admin("POST", "apply", {"files": [file], "wait": True, "timeout": 0.1})
    assert (answer.status_code, "(silent) did not confirm" in answer.json()["detail"]) == (409, True)
    admin.ok("POST", "apply", {"files": ["networks: {}"], "prune": True})
    admin.ok("DELETE", "/hosts/silent")


def test_the_socket_needs_no_token(served, plait, monkeypatch):
    monkeypatch.delenv("PLAIT_TOKEN")
    monkeypatch.setenv("PLAIT_SERVER", str(served.server.folder / "api.sock"))
    assert plait("project list -q") == (0, b"provider\nshop\n", b"")


def test_a_watch_prints_changes_until_it_is_interrupted(plait, member):
    with subprocess.Popen([*PLAIT, "addresses", "list", "-q", "--watch"], stdout=subprocess.PIPE) as watch:
        try:
            assert watch.stdout.readline() == b"office\n"
            member.ok("POST", "address-groups", {"name": "home"})
            assert watch.stdout.readline() == b"home\n"
        finally:
            watch.send_signal(signal.SIGTERM)
        assert watch.wait(PATIENCE_S) == 130


def test_a_shell_completes_names_from_the_server(plait, monkeypatch, capsysbinary):
    for name, value in (
        ("_PLAIT_COMPLETE", "bash_complete"),
        ("COMP_WORDS", "plait port show db"),
        ("COMP_CWORD", "3"),
    ):
        monkeypatch.setenv(name, value)
    with pytest.raises(SystemExit):
        plait("")
    assert capsysbinary.readouterr().out.split() == [b"plain,db-1", b"plain,db-2"]


@pytest.mark.parametrize(
    ("name", "value", "says"),
    [
        ("PLAIT_TOKEN", "", "set PLAIT_TOKEN"),
        ("PLAIT_TOKEN", "wrong", "token is unknown"),
        ("PLAIT_TOKEN", "a\nb", "not one line"),
        ("PLAIT_CA", "", "set PLAIT_CA"),
        ("PLAIT_CA", "missing", "not a readable certificate"),
        ("PLAIT_SERVER", "http://server.invalid", "in the clear"),
        ("PLAIT_SERVER", "localhost:port", "is not a server address"),
        ("PLAIT_SERVER", "unix:missing.sock", "start 'plait api'"),
        ("PLAIT_STORE", "memory:", "both set"),
    ],
)
def test_a_wrong_setting_is_one_line(plait, monkeypatch, name, value, says):
    monkeypatch.setenv(name, value)
    code, out, err = plait("network list")
    assert (code, out, err.count(b"\n")) == (1, b"", 1)
    assert says in err.decode()


def test_the_client_asks_before_the_server_deletes(served, plait, tmp_path, monkeypatch):
    monkeypatch.setenv("PLAIT_TOKEN", served.client("member", "asked").token)
    (tmp_path / "d" / "prod").mkdir(parents=True)
    (tmp_path / "d" / "none.yaml").write_text("{}")
    (tmp_path / "d" / "prod" / "a.yaml").write_text("groups: {a: {}}")
    assert plait("apply -f d/none.yaml d/prod/a.yaml")[0] == 0
    assert b"add '-f d/prod'" in plait("apply -f d --prune")[2]
    monkeypatch.setattr(Session, "can_ask", True)
    for typed, code, left in (("n", 1, b"a\n"), ("y", 0, b"")):
        monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
        answer = plait("apply -f d/none.yaml --prune")
        assert (answer[0], b"delete: group a" in answer[2], plait("group list -q")[1]) == (code, True, left)


def test_the_server_knows_a_file_by_its_path_at_the_client(served, plait, tmp_path, monkeypatch):
    (tmp_path / "d").mkdir()
    for rules, folder, name in (("{port: 1/tcp}", ".", "d/edit.yaml"), ("", "d", "edit.yaml")):
        (tmp_path / "d/edit.yaml").write_text(f"groups: {{edited: {{isolated: true, rules: [{rules}]}}}}")
        monkeypatch.chdir(tmp_path / folder)
        assert plait(f"apply -f {name}")[0] == 0
        assert bool(plait("rule list edited -q")[1]) == bool(rules)
    assert plait("group delete edited")[0] == 0


def test_a_request_adds_a_rule_for_each_domain(served):
    member, path = served.client("member"), "groups/sandbox/rules"
    assert member.ok("POST", "groups", {"name": "sandbox", "restrict_dns": True})["restrict_dns"]
    made = member.ok("POST", path, {"direction": "egress", "domain": ["*.A.example", "b.example"]})
    assert [each["domain"] for each in made] == ["*.a.example", "b.example"]
    for domain in ("", [], "https://b.example"):
        assert not member("POST", path, {"direction": "egress", "domain": domain}).ok, domain


def test_a_request_for_an_ambiguous_rule_is_refused(served):
    member = served.client("member")
    member.ok("POST", "groups", {"name": "listed"})
    for body, says in (
        ({"name": "admins"}, "may be meant for all traffic from anywhere, or lack its port or peer"),
        ({"protocol": "tcp", "port": "80:8080"}, "may be a range of 8,001 ports or a mapping"),
    ):
        file = {"groups": {"listed": {"rules": [body]}}}
        answers = member("POST", "groups/listed/rules", body), member("POST", "apply", {"files": [file]})
        assert [answer.status_code // 100 for answer in answers] == [4, 4]
        assert says in answers[0].text
        assert says[-20:] in answers[1].text
    made = member.ok("POST", "groups/listed/rules", {"protocol": "tcp", "port": "80,443"})
    assert [each["ports"] for each in made] == ["80", "443"]


def test_the_client_asks_before_the_server_resets_a_gateway(served, plait, monkeypatch):
    monkeypatch.setenv("PLAIT_TOKEN", served.client("member", "reset").token)
    line = "router set-gateway edge provider/outside"
    assert plait("router create edge")[0] == plait(f"{line} --v6 nat66")[0] == 0
    monkeypatch.setattr(Session, "can_ask", True)
    for typed, code in (("n", 1), ("y", 0)):
        monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
        answer = plait(line)
        assert (answer[0], b"would lose --v6 nat66" in answer[2]) == (code, True)
