"""Compose projects that only their hosts report: in `plait application`, and as notices."""

import re
import time

import pytest
from msgspec.structs import replace
from tests.support.listed_containers import CONTROLS, container, silent, stored, with_agent

from plait.diagnose import status
from plait.intent import Intent
from plait.model import fault_kinds
from plait.model.accepted_problems import object_of
from plait.model.applications import DataVolume, VolumeHolder
from plait.model.codec import encode
from plait.model.container_records import ContainerRecord, PortRange
from plait.model.entities import ContainerReport, Health, RunState, ServiceReport
from plait.operations.project import applications
from plait.store import keys
from plait.store.api import Delete, Put

from .test_verdict import in_store

IDLE, UNWATCHED = fault_kinds.SERVICE_IDLE.code, fault_kinds.APPLICATION_UNWATCHED.code
PUBLISHED = (PortRange("tcp", 80, 1, 8080),)


@pytest.fixture(autouse=True)
def _hosts(plait, monkeypatch) -> None:
    plait.put(*with_agent("h1"), *with_agent("h2"))
    monkeypatch.setattr(applications, "_END_CHECKS", 1)
    monkeypatch.setattr(applications, "_END_PAUSE_S", 0)


def stopped(name="wiki-db-1", host="h1", *, for_s=601, **fields) -> ContainerRecord:
    usual = {"state": "exited", "finished_at": int(time.time() - for_s), "restart_policy": "unless-stopped"}
    return container(name, host, **usual | fields)


def report(plait, host: str, *faults, was_stopped=False, **states: str) -> None:
    services = tuple(
        ServiceReport(
            project="default",
            application="wiki",
            service=name,
            state=RunState(state),
            was_stopped=was_stopped,
        )
        for name, state in states.items()
    )
    problems = tuple(fault.of("application", "wiki", "default", seen_by=host) for fault in faults)
    health = Health(host=host, problems=problems, containers=ContainerReport(services=services))
    plait.put(Put(keys.health(host), encode(health)))


def notices(plait, code: str = IDLE) -> list[str]:
    return [object_of(one) for one in in_store(plait, status.overview).coded_notices if one.code == code]


def test_a_project_without_a_placement_is_listed_with_its_stopped_services(plait, refused) -> None:
    replicas = container("wiki-app-1", image_id="a"), container("wiki-app-2", "h2", image_id="b")
    others = (
        container("wiki-app-run", application="wiki", service="shell", is_one_off=True),
        container("bridged-db-1", project=""),
        container("blog-db-1", project="blue"),
        container("odd", application=CONTROLS, service="a"),
        container("odder", application="wiki", service="a/b"),
    )
    plait.put(*stored(*replicas, stopped(), stopped("wiki-init-1", restart_policy=""), *others))
    assert plait.ok("application", "list").out.split()[3:] == ["wiki", "h1,h2", "app,db,init"]
    assert plait.ok("application", "list", "-A", "-o", "name").out.split() == [
        "blue",
        "blog",
        "default",
        "wiki",
    ]
    shown = plait.ok("application", "show", "wiki", "-o", "json").json
    assert [(row["mode"], row["runs_on"], row["stopped"], row["differs"]) for row in shown["services"]] == [
        ("server", ["h1", "h2"], [], ["image"]),
        ("server", [], ["wiki-db-1@h1"], []),
        ("job", [], ["wiki-init-1@h1"], []),
    ]
    assert re.findall(r"wiki-(db|init)-1@h1", plait.ok("application", "show", "wiki").out) == ["db"]
    assert (shown["is_placed"], "wiki" in plait.ok("export").out) == (False, False)
    refused("application", "show", "blog", says="no application 'blog'")
    deleting = plait("application", "delete", "wiki")
    assert (deleting.code, deleting.out, "'wiki' has no placement" in deleting.err) == (0, "", True)
    refused("application", "forget", "wiki", "db", says="'wiki' has no placement")
    assert plait.ok("application", "place", "wiki", "db", "h1", "-o", "json").json["is_placed"]
    assert plait.ok("application", "list", "-o", "name").out.split() == ["wiki"]
    for value, names in (("true", ["default", "wiki"]), ("false", ["blue", "blog"])):
        listed = plait.ok("application", "list", "-A", "-f", f"is_placed={value}", "-o", "name")
        assert listed.out.split() == names


@pytest.mark.parametrize(
    ("fields", "is_notice"),
    [
        ({}, True),
        ({"for_s": 540}, False),
        ({"restart_policy": ""}, False),
        ({"restart_policy": "", "published": PUBLISHED}, True),
        ({"restart_policy": "on-failure"}, False),
        ({"restart_policy": "on-failure", "exit_code": 143}, True),
        ({"state": "paused"}, True),
        ({"state": "restarting"}, False),
        ({"is_one_off": True}, False),
        ({"unseen_since": 5}, False),
    ],
)
def test_a_server_that_has_not_run_for_ten_minutes_is_a_notice(plait, fields, is_notice) -> None:
    plait.put(*stored(stopped(**fields)))
    assert notices(plait) == ["wiki:db"] * is_notice
    assert plait.ok("status").out.count("has not run since") == is_notice


@pytest.mark.parametrize("field", ["created_at", "started_at", "finished_at", "paused_at", "unseen_since"])
@pytest.mark.parametrize("moment", [-(10**18), 10**12, 10**18])
def test_a_record_with_an_impossible_time_hides_no_other(plait, field, moment) -> None:
    state = {"started_at": "running", "paused_at": "paused"}.get(field, "exited")
    odd = stopped("wiki-odd-1", "h2", **{"state": state, "finished_at": 0, field: moment})
    plait.put(*stored(stopped(), odd))
    assert notices(plait) == ["wiki:db"]
    assert "wiki-db-1" in plait.ok("ps").out


def test_a_stop_makes_a_server_of_a_container_that_restarts_only_on_failure(plait) -> None:
    plait.put(*stored(stopped(restart_policy="on-failure")))
    report(plait, "h1", db="stopped", was_stopped=True)
    assert "run 'docker start wiki-db-1' on h1" in plait.ok("status").out


def test_a_service_is_not_idle_while_another_host_may_run_it(plait) -> None:
    plait.put(*stored(stopped(), successor := container("wiki-db-1", "h2")))
    assert notices(plait) == []
    plait.put(*silent("h2", 5), Delete(keys.host("h2")), Delete(keys.health("h2")))
    assert notices(plait) == []
    plait.put(*with_agent("h2", abilities=()), Delete(keys.container("h2", successor.id)))
    report(plait, "h2", db="running")
    assert notices(plait) == [], "an older agent lists no containers"
    report(plait, "h2")
    assert notices(plait) == ["wiki:db"]


def test_a_failure_a_placement_maintenance_and_an_end_each_replace_the_notice(plait) -> None:
    plait.put(*stored(stopped()))
    report(
        plait, "h1", fault_kinds.SERVICE_FAILED(service="db", host="h1", container="c", reason="", options="")
    )
    assert notices(plait) == []
    report(plait, "h1", db="stopped")
    for name in ("wiki", "h1"):
        plait.ok("maintenance", "start", name)
        assert "has not run since" not in plait.ok("status").out
        plait.ok("maintenance", "end", name)
    for host, mode, expected in (("h1", "job", []), ("h1", "optional", ["wiki:db"]), ("h2", "optional", [])):
        assert plait("application", "place", "wiki", "db", host, "--mode", mode).code == 0
        assert notices(plait) == expected
    plait.put(*stored(stopped("wiki-proxy-1", project="")))
    plait("application", "end", "wiki")
    assert notices(plait) == notices(plait, UNWATCHED) == []


def test_a_project_outside_of_plaits_networks_is_a_notice_until_it_is_watched(plait) -> None:
    bridged = stopped(project="", networks=("wiki_default",), for_s=0)
    job = stopped("old-job-1", project="", restart_policy="")
    plait.put(*stored(bridged, job, container("vpn-hub-1", "h2", project="", networks=("host",))))
    assert notices(plait, UNWATCHED) == ["vpn:h2", "wiki:h1"]
    text = plait.ok("status").out
    assert ("'plait docker adopt --project-name wiki'" in text, "'plait docker move'" in text) == (True, True)
    plait.put(*stored(replace(bridged, project="default")))
    in_store(plait, lambda store: Intent(store).applications.place("vpn", "hub", ["h2"]))
    assert notices(plait, UNWATCHED) == []


@pytest.mark.parametrize(
    ("state", "for_s", "is_placed", "is_planned"),
    [
        ("stopped", 90, False, True),
        ("stopped", 700, False, False),
        ("ended", 90, False, False),
        ("stopped", 700, True, True),
        ("ended", 90, True, False),
    ],
)
def test_a_stopped_server_gives_its_clients_its_ten_minutes(
    plait, state, for_s, is_placed, is_planned
) -> None:
    plait.put(*stored(stopped(for_s=for_s), container("wiki-app-1")))
    unhealthy = fault_kinds.SERVICE_UNHEALTHY(service="app", host="h1", container="c", options="")
    failed = fault_kinds.SERVICE_FAILED(service="job", host="h1", container="c", reason="", options="")
    report(plait, "h1", unhealthy, failed, app="running", db=state)
    if is_placed:
        plait.ok("application", "place", "wiki", "db", "h1")
    verdict = {problem.code: problem for problem in in_store(plait, status.overview).verdict}
    client = verdict[unhealthy.kind.code]
    assert (client.is_planned, "on h1, while 'db' is stopped: see" in client.text) == (is_planned, is_planned)
    assert not verdict[failed.kind.code].is_planned


def test_the_end_of_a_project_without_a_placement_awaits_its_stopped_containers(plait) -> None:
    plait.put(*stored(record := stopped()))
    assert "host h1 still has containers or networks of 'wiki'" in plait("application", "end", "wiki").err
    assert in_store(plait, lambda store: Intent(store).applications.get("wiki")).is_ended
    plait.put(Delete(keys.container("h1", record.id)))
    plait.ok("application", "end", "wiki")
    assert (plait.ok("application", "list", "-o", "json").json, plait.audit()) == ([], [])


@pytest.mark.parametrize("is_outdated", [True, False])
def test_an_end_warns_of_the_outdated_copies_that_nothing_guards_then(plait, is_outdated) -> None:
    holders = VolumeHolder(host="h1", is_outdated=is_outdated), VolumeHolder(host="h2")
    volumes = (DataVolume(name="wiki_rows", holders=holders),)
    in_store(
        plait, lambda store: Intent(store).applications.change("wiki", lambda a: replace(a, volumes=volumes))
    )
    warning = "'wiki_rows' is current on h2, and nothing guards its old copy on h1 now"
    assert (warning in plait("application", "end", "wiki").err) == is_outdated
