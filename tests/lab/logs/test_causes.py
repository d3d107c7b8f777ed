"""On h1, the status and the one command of its remedy name the cause of a failure on h2."""

import json
import re
import shlex
import signal
from collections.abc import Iterator

import pytest
from tests.lab.adoption.server import Server
from tests.lab.adoption.test_failures import texts

from plait.lab.image import IMAGE
from plait.store import keys

NETWORKS = {"default": {"name": "web", "external": True}}
HOG = "echo starting; sleep 2; a=a; while :; do a=$$a$$a; done"
COMPOSE = "com.docker.compose"


@pytest.fixture
def h1(lab, engines) -> Server:
    return Server(lab, engines["h1"])


@pytest.fixture
def h2(lab, engines, h1) -> Iterator[Server]:
    """Removing a test's containers ends their problems."""
    server = Server(lab, engines["h2"])
    before = set(server.docker("ps", "--all", "--quiet").split())
    yield server
    server.docker("rm", "--force", *set(server.docker("ps", "--all", "--quiet").split()) - before)
    texts(h1)


def looping(script: str, **settings) -> dict:
    return {"command": ["sh", "-c", script], "restart": "always", **settings}


def by_remedy(h1: Server, text: str) -> str:
    """Return the output of the `plait logs` in a problem's text."""
    print(text, output := h1.plait(*shlex.split(re.findall("'plait (logs [^']+)'", text)[0])), sep="\n")
    return output


def rows(h1: Server) -> dict[str, dict]:
    print(h1.plait("ps"))
    return {row["name"]: row for row in json.loads(h1.plait("ps", "-o", "json"))}


def test_a_crash_at_the_start_and_a_failing_check_are_named_on_another_host(lab, operator, h1, h2, tmp_path):
    check = {"test": ["CMD-SHELL", "echo upload folder is not writable; exit 1"], "interval": "0.3s"}
    services = {"api": looping("echo no database is set >&2; exit 3"), "files": {"healthcheck": check}}
    h2.project(tmp_path / "shop", services, NETWORKS)
    h2.run("mailer", "web", "--restart=always", command=("sh", "-c", "echo no relay; exit 9"))
    h2.run("once", "web", command=("sh", "-c", "exit 1"))
    h2.run("steady", "web", "--restart=always")
    for _ in range(3):
        h2.docker("restart", "steady")
    crash, sick, alone = texts(
        h1,
        "error application-service-restarts shop:api@h2",
        "error application-service-unhealthy shop:files@h2",
        "error container-failing mailer:h2",
    )
    print(h1.plait("status", status=3))
    assert ("(exit code 3, at " in crash, "(exit code 9, at " in alone) == (True, True)
    assert "no database is set" in by_remedy(h1, crash)
    assert "no relay" in by_remedy(h1, alone)
    assert "upload folder is not writable" in by_remedy(h1, sick)
    assert b"upload folder is not writable" in operator.logs("shop-files-1").stderr
    assert "remote_logs" not in crash + sick + alone
    assert list(rows(h1))[:3] == ["shop-api-1", "shop-files-1", "mailer"]
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    assert not re.search(b"not writable|no database|no relay", b"".join(one.value for one in stored.values()))


@pytest.mark.slow
def test_a_kill_for_memory_and_a_slow_loop_are_named_also_after_the_agents_restart(lab, h1, h2, tmp_path):
    limit = {"mem_limit": "8m", "memswap_limit": "8m"}
    survivor = looping(f"sh -c '{HOG}'; sleep 999", stop_signal="SIGKILL", **limit)
    h2.project(tmp_path / "shop", {"worker": looping(HOG, **limit), "parent": survivor}, NETWORKS)
    h2.run("slow", "web", "--restart=always", command=("sh", "-c", "sleep 45; exit 9"))
    wanted = ["error application-service-restarts shop:worker@h2"]
    assert "(out of memory, at " in texts(h1, *wanted)[0]
    h2.docker("restart", "shop-parent-1")
    wanted.append("error container-failing slow:h2")
    assert "(exit code 9, at " in texts(h1, *wanted, timeout_s=180)[1]
    print(h1.plait("status", status=3))
    before = rows(h1)
    assert before["shop-parent-1"]["last_end"]["reason"].startswith("exit code 137, SIGKILL; earlier")
    lab.host("h2").kill_agent(signal.SIGTERM)
    lab.host("h2").start_agent(docker=True, remote_logs=True)
    assert "(exit code 9, at " in texts(h1, *wanted)[1]
    after = rows(h1)
    assert (after["slow"]["state"], after["slow"]["is_failing"]) == ("running", True)
    assert after["shop-parent-1"]["last_end"] == before["shop-parent-1"]["last_end"]
    h2.docker("stop", "slow", "shop-worker-1")
    texts(h1)


@pytest.mark.slow
def test_a_failed_hook_is_a_problem_and_a_failed_job_until_a_run_succeeds(h1, h2, tmp_path):
    """The labels are those of Compose 5.8 (pkg/compose/pre_start.go and jobs.go)."""

    def labels(service: str, **more: str) -> list[str]:
        named = {"project": "shop", "service": service, **more}
        return [f"--label={COMPOSE}.{name}={value}" for name, value in named.items()]

    h2.project(tmp_path / "shop", {"api": {}}, NETWORKS)
    fails = "sh", "-c", "echo table is locked; exit 2"
    hook = (
        *labels("api", hook="pre_start"),
        "--volumes-from=" + h2.docker("inspect", "-f{{.Id}}", "shop-api-1"),
    )
    job = "--label=com.docker.job.id=1", *labels("dump", oneoff="False", **{"config-hash": "1"})
    h2.run("shop-api-pre_start-0", "web", *hook, command=fails)
    for name in ("run-1", "run-2"):
        h2.run(name, "web", *job, command=fails)
    of_hook = "error container-failing shop/api:h2"
    for text in texts(h1, of_hook, "error container-failing shop/dump:h2"):
        assert "has failed on h2 (exit code 2, at " in text
        assert "table is locked" in by_remedy(h1, text)
    h2.docker("run", "--rm", "--network=web", *job, IMAGE, "sh", "-c", "exit 0")
    assert "'shop-api-pre_start-0'" in texts(h1, of_hook)[0]
