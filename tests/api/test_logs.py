"""`plait logs` at a real server, whose hosts are on loopback. tests/lab/logs has real Docker."""

import itertools
import json
import os
import pty
import subprocess
import sys
from contextlib import ExitStack

import pytest
from structlog.testing import capture_logs
from tests.api.client import events
from tests.support.log_hosts import ERR, OUT, frame, log_hosts

from plait.api.access import tokens
from plait.cli.main import run
from plait.features.logs.api import MAX_REQUESTS_OF_TOKEN
from plait.lab.waiting import wait_until
from plait.runtime import own_modules

pytestmark = pytest.mark.xdist_group("api")


@pytest.fixture(scope="module")
def hosts(served):
    """h1 sends its logs, and h2 does not."""
    with log_hosts(served.store_url, h1=True, h2=False) as hosts:
        api = {"application": "shop", "service": "api"}
        hosts.call(hosts.h1.add("shop-api-1", **api)).say(b"hello\n").say(b"oh \xff\n", stream=ERR)
        hosts.call(hosts.h2.add("shop-api-1", **api)).say(b"kept on h2\n")
        hosts.call(hosts.h1.add("blog-db-1", project="blog")).say(b"of the blog\n")
        hosts.call(hosts.h1.add("bridged", project="")).say(b"of no project\n")
        hosts.call(hosts.h1.add("idle", state="running")).say(b"waits\n")
        hosts.call(hosts.h1.add("sick", state="running")).say(b"up\n").check("no \x1b[2J\nfolder\n")
        yield hosts


def laptop(served, client):
    server = {"PLAIT_SERVER": served.server.url, "PLAIT_CA": client.http.verify}
    return {**server, "PLAIT_CONFIG": os.devnull, "PLAIT_TOKEN": client.token or ""}


@pytest.fixture
def logs(served, hosts, monkeypatch, capsys):
    def of(client, *words):
        monkeypatch.delenv("PLAIT_STORE", raising=False)
        for name, value in laptop(served, client).items():
            monkeypatch.setenv(name, value)
        with capture_logs():  # The agents run in this process, and would print their own log.
            return run(["logs", *words]), *capsys.readouterr()

    return of


def audited(served, client):
    (line,) = wait_until(lambda: served.audited(client), "the audit log has a line", timeout_s=60)
    return line


def test_a_member_reads_a_service_as_far_as_its_hosts_allow_and_is_audited(served, logs):
    code, out, err = logs(client := served.client("member", "shop"), "api", "--tail=5")
    assert (code, out) == (1, "shop-api-1@h1 | hello\nshop-api-1@h1 | oh \\xff\n")
    assert err.startswith("plait: host 'h2' does not send its containers' logs: set remote_logs = true")
    line = audited(served, client)
    assert (line["command"], line["project"], line["error"]) == (["logs", "--tail=5", "api"], "shop", None)
    assert line["logs"] == [
        {"container": "shop-api-1", "host": "h1", "received_bytes": 27, "end": "closed"},
        {"container": "shop-api-1", "host": "h2", "received_bytes": 0, "end": err[7:-1]},
    ]


def test_a_failing_check_is_printed_beside_the_log_without_control_characters(served, logs):
    check = "plait: the health check of sick@h1 fails (exit code 1):\n  no \\x1b[2J\n  folder\n"
    assert logs(served.client("member", "shop"), "sick") == (0, "up\n", check)


def test_a_container_keeps_its_streams_and_programs_get_objects(served, logs):
    client = served.client("member", "shop")
    assert logs(client, "shop-api-1@h1") == (0, "hello\n", "oh \\xff\n")
    _, out, _ = logs(client, "shop-api-1@h1", "-n1", "-o", "json")
    assert json.loads(out) == {
        "host": "h1",
        "container": "shop-api-1",
        "stream": "stderr",
        "text": "oh \udcff\n",
    }


@pytest.mark.parametrize(
    ("role", "project", "words", "says"),
    [
        ("reader", "shop", "api", "may only read: ask an admin for a member's token"),
        ("reader", "*", "api -p shop", "may only read: ask an admin for a member's token"),
        ("member", "shop", "blog-db-1 -p blog", "not for project 'blog': ask an admin"),
        ("member", "shop", "blog-db-1", "service 'blog-db-1' in project 'shop': see 'plait ps'"),
        ("member", "shop", "blog-db1", "service 'blog-db1' in project 'shop': see 'plait ps'"),
        ("member", "default", "bridged", "service 'bridged' in project 'default': see 'plait ps'"),
    ],
)
def test_a_token_sees_only_its_project_and_the_audit_log_has_the_refusal(
    served, logs, role, project, words, says
):
    code, out, err = logs(client := served.client(role, project), *words.split())
    assert (code, out, err.count("\n"), err.endswith(f"{says}\n")) == (1, "", 1, True), err
    assert audited(served, client)["error"] in err


def test_an_admin_reads_any_project_and_containers_without_one(served, logs):
    admin = served.client("admin")
    assert logs(admin, "blog-db-1", "-p", "blog") == (0, "of the blog\n", "")
    assert logs(admin, "bridged") == (0, "of no project\n", "")
    assert "the request has no token" in logs(served.stranger(), "bridged")[2]


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("tail=1", 400),
        ("name=api&tail=1&tail=2", 400),
        ("name=api&follow=yes", 400),
        ("name=api&exec=sh", 400),
        ("name=api&tail=few", 422),
        ("name=api&since=then", 422),
        ("name=api&project=a/b", 422),
        ("&".join(["name=api"] * 200), 422),
        ("name=%00%0A", 404),
    ],
)
def test_a_bad_query_is_refused_as_a_problem(served, hosts, query, status):
    response = served.client("admin")("GET", f"/logs?{query}")
    assert (response.status_code, response.json()["status"]) == (status, status)


def test_a_token_has_few_streams_and_they_end_with_it(served, hosts):
    client, query = served.client("member", "shop"), {"name": "idle", "follow": "true"}
    with ExitStack() as stack:
        streams = [
            events(stack.enter_context(client("GET", "/logs", query, stream=True)))
            for _ in range(MAX_REQUESTS_OF_TOKEN)
        ]
        assert {(next(stream)["type"], next(stream)["text"]) for stream in streams} == {("start", "waits\n")}
        assert client("GET", "/logs", query, stream=True).status_code == 429
        served.in_store(lambda store: tokens.delete(store, client.name))
        assert [event for stream in streams for event in stream] == []
    wait_until(lambda: not hosts.h1.open_logs, "Docker's logs are closed", timeout_s=60)


def command(served, client, *words):
    env = {name: value for name, value in own_modules.environment().items() if "PLAIT" not in name}
    env |= laptop(served, client) if client else {"PLAIT_STORE": served.store_url, "PLAIT_CONFIG": os.devnull}
    return {"args": [sys.executable, "-m", "plait.cli.main", "logs", "-p", "shop", *words], "env": env}


@pytest.mark.parametrize("by_api", [True, False])
def test_a_stalled_pipe_stops_docker_and_its_end_ends_the_command(served, hosts, by_api):
    part, client = frame(OUT, b"x" * 16383 + b"\n"), served.client("member", "shop") if by_api else None
    hosts.call(hosts.h1.add("loud")).flood = itertools.repeat(part, 10**9 // len(part))
    hosts.h1.sent_bytes, seen = 0, [0]
    with subprocess.Popen(
        **command(served, client, "loud"), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as pipe:
        assert pipe.stdout.read(3) == b"xxx"
        wait_until(lambda: seen.append(hosts.h1.sent_bytes) or seen[-1] == seen[-2], "a stall", every_s=0.5)
        assert seen[-1] < 100_000_000, "only the sockets' buffers are filled"
        pipe.stdout.close()
        assert (pipe.wait(60), pipe.stderr.read()) == (1, b"")
    wait_until(lambda: not hosts.h1.open_logs, "Docker's log is closed", timeout_s=60)


def test_a_real_terminal_gets_no_control_character_of_a_log(served, hosts):
    hosts.call(hosts.h1.add("rude")).say("\x1b]0;title\x07\x1b[2J\x9b0m\rforged\u202e\n".encode())
    screen, terminal = pty.openpty()
    with open(screen, "rb", buffering=0) as shown, open(terminal, "wb") as file:
        subprocess.run(**command(served, served.client("member", "shop"), "rude"), stdout=file, check=True)
        assert shown.read(1000) == b"\\x1b]0;title\\x07\\x1b[2J\\x9b0m\\rforged\\u202e\r\n"
