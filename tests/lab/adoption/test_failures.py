"""The status beside real containers that end in different ways, and its remedies when they are pasted."""

import json
import re
import shlex
import signal
from contextlib import suppress
from unittest.mock import patch

import pytest
from tests.lab.adoption.server import Server
from tests.lab.alerts.projects import Project

from plait.diagnose.status import overview
from plait.lab.errors import CommandError
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.health.accepted_problems import object_of


def texts(server: Server, *wanted: str, timeout_s: float = 60) -> list[str]:
    """Wait until exactly these problems are listed, each as "STATE CODE OBJECT", and return their texts."""
    rows = {}

    def are_listed() -> bool:
        rows.clear()
        for row in json.loads(server.plait("problem", "list", "-o", "json")):
            rows["{state} {code} {object}".format(**row)] = row["text"]
        return rows.keys() == set(wanted)

    with suppress(WaitedInVain):
        wait_until(are_listed, "the problems are listed", timeout_s=timeout_s, every_s=1)
    assert rows.keys() == set(wanted), rows
    return [rows[name] for name in wanted]


def paste(server: Server, text: str) -> None:
    """Run a remedy. This host sends no logs, so take the alternative to `plait logs`."""
    for program, arguments in re.findall(r"'(plait(?! logs)|docker) ([^']+)'", text):
        getattr(server, program)(*shlex.split(arguments))


def test_a_killed_container_is_a_problem_but_no_stopped_one_and_none_from_before(h1: Server, tmp_path):
    stubborn = {"command": ["sh", "-c", "trap 'exit 1' TERM; httpd -f & wait"], "stop_signal": "SIGTERM"}
    services = {
        "web": {},
        "db": stubborn,
        "old": {},
        "side": {"network_mode": "service:web", "command": ["httpd", "-f", "-p", "81"]},
    }
    file = h1.project(tmp_path / "blog", services)
    h1.docker("kill", "blog-old-1")
    h1.adopt("--all")
    h1.engine.compose(file, "stop", "db")
    h1.docker("kill", "blog-side-1")
    failed = "error application-service-failed blog:side@h1"
    texts(h1, failed)
    h1.engine.host.kill_agent(signal.SIGTERM)
    h1.start_agent()
    (text,) = texts(h1, failed)
    assert "(exit code 137, SIGKILL, at " in text
    paste(h1, text)
    texts(h1)


def test_a_one_off_takes_no_connections_beside_its_service_and_is_never_a_problem(h1: Server, tmp_path):
    labels = {"plait.service": "site:80", "plait.health": "tcp"}
    file = h1.project(tmp_path / "blog", {"web": {"labels": labels}})
    h1.adopt("--all")
    h1.engine.compose(file, "run", "--detach", "--name=console", "web", "sleep", "999")

    def draining() -> dict[str, bool]:
        state = h1.lab.frontend.run(lambda intent: intent.services.state("site"))
        return {member.port.shown_name: member.backend.is_draining for member in state.backends}

    wait_until(lambda: draining() == {"blog-web-1": False, "console": True}, "the one-off is drained")
    texts(h1)
    h1.engine.compose(file, "stop")
    assert "'docker start blog-web-1'" in texts(h1, "notice service-empty site")[0]
    assert draining() == {"console": False}
    h1.docker("kill", "console")
    h1.docker("rm", "blog-web-1")
    texts(h1)


@pytest.mark.slow
def test_a_container_that_runs_out_of_memory_is_a_problem(h1: Server, tmp_path):
    hog = ["sh", "-c", "until test -e /grow; do sleep 1; done; a=a; while :; do a=$$a$$a; done"]
    h1.project(
        tmp_path / "blog", {"web": {}, "db": {"command": hog, "mem_limit": "16m", "memswap_limit": "16m"}}
    )
    h1.adopt("--all")
    texts(h1)
    h1.docker("exec", "--detach", "blog-db-1", "sh", "-c", ": >/grow")
    assert "(out of memory, at " in texts(h1, "error application-service-failed blog:db@h1")[0]


@pytest.mark.slow
def test_a_failed_start_and_the_end_of_docker_are_problems(h1: Server, tmp_path):
    services = {"web": {"restart": "always"}, "db": {}}
    h1.project(tmp_path / "blog", services)
    h1.adopt("--all")
    with pytest.raises(CommandError):
        h1.project(tmp_path / "blog", services | {"new": {"command": ["/missing"]}})
    (text,) = texts(h1, "error application-service-failed blog:new@h1")
    assert ("it can't start" in text, "/missing" in text) == (True, False)
    assert "/missing" in h1.docker(*shlex.split(re.findall(r"'docker ([^']+)'", text)[0]))
    h1.docker("rm", "blog-new-1")
    h1.engine.kill_dockerd(signal.SIGTERM)
    try:
        texts(h1, "error docker-silent h1")
    finally:
        h1.engine.start_dockerd()
    assert "was not restarted" in texts(h1, "error application-service-failed blog:db@h1")[0]
    h1.adopt("--undo", "--all")
    paste(h1, texts(h1, "notice application-unwatched blog:h1")[0])
    texts(h1)


@pytest.mark.slow
def test_each_remedy_of_a_moved_project_works_when_it_is_pasted(h1: Server, tmp_path):
    project, empty = Project(h1, "moved", tmp_path), "notice service-empty moved-h1-site"
    project.compose("stop", "web")
    paste(h1, texts(h1, empty, "error application-service-stopped moved-h1:web")[0])
    texts(h1)
    project.compose("run", "--detach", "--name=Console_1", "db")
    project.compose("stop", "db")
    (text,) = texts(h1, "error application-service-stopped moved-h1:db")
    assert "new machine" not in text
    assert "console" not in h1.plait("application", "show", project.name, "-o", "json").lower()
    paste(h1, text)
    texts(h1)
    h1.docker("rm", "--force", "Console_1")
    project.compose("stop")
    paste(h1, texts(h1, "warning application-down moved-h1", empty)[0])
    texts(h1)
    project.compose("down", "--volumes")
    paste(h1, texts(h1, "warning application-down moved-h1")[0])
    texts(h1)
    assert (h1.networks(), h1.in_plait()) == ({}, {})


def test_adopted_and_driver_made_projects_are_applications_until_they_are_ended(h1: Server, tmp_path):
    adopted, driver = (Project(h1, kind, tmp_path) for kind in ("adopted", "driver"))
    assert h1.plait("application", "list", "-o", "name").split() == [adopted.name, driver.name]
    adopted.compose("stop", "worker")
    driver.docker("pause", "db-1")
    driver.docker("unpause", "db-1")
    driver.write("db-1", "/broken", "yes")
    texts(h1, "error application-service-unhealthy driver-h1:db@h1")
    with patch("plait.diagnose.idle_services.IDLE_S", 0):
        seen = h1.lab.frontend.run(lambda intent: overview(intent.store))
    assert [object_of(notice) for notice in seen.coded_notices] == ["adopted-h1:worker"]
    for project in (adopted, driver):
        assert "warning" not in h1.plait("application", "end", project.name)
    assert h1.docker("ps", "--all", "--quiet") == h1.plait("application", "list", "-o", "name") == ""
    wait_until(lambda: (h1.networks(), h1.in_plait()) == ({}, {}), "the networks are gone")
