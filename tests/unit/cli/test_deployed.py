"""Compose projects that only their hosts report: in `plait application`, and as notices."""

import re
import time

import pytest
from msgspec.structs import replace
from tests.support.listed_containers import CONTROLS, container, silent, stored, with_agent

from plait.diagnose import status
from plait.intent import Intent
from plait.intent.cluster import containers
from plait.intent.cluster.applications import Applications
from plait.intent.lookup import names
from plait.model.codec import encode
from plait.model.compose.applications import DataCopy, DataMount
from plait.model.engines.container_records import ContainerRecord, PortRange
from plait.model.engines.docker import DockerNetwork, NetworkDefinition
from plait.model.entities import ContainerReport, Health, RunState, ServiceReport
from plait.model.health import fault_kinds
from plait.model.health.accepted_problems import object_of
from plait.operations.operation import Context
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
        ("job", [], [], []),
    ]
    assert re.findall(r"wiki-(db|init)-1@h1", plait.ok("application", "show", "wiki").out) == ["db"]
    assert (shown["is_placed"], "wiki" in plait.ok("export").out) == (False, False)
    refused("application", "show", "blog", says="no application 'blog'")
    deleting = plait("application", "delete", "wiki")
    assert (deleting.code, deleting.out, "'wiki' has no placement" in deleting.err) == (0, "", True)
    refused("application", "forget", "wiki", "db", says="'wiki' has no placement")
    assert plait.ok("application", "place", "wiki", "db", "h1", "-o", "json").json["is_placed"]
    assert plait.ok("application", "list", "-o", "name").out.split() == ["wiki"]
    for value, expected in (("true", ["default", "wiki"]), ("false", ["blue", "blog"])):
        listed = plait.ok("application", "list", "-A", "-f", f"is_placed={value}", "-o", "name")
        assert listed.out.split() == expected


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
    plait.put(*with_agent("h2"), Delete(keys.container("h2", successor.id)))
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
    plait("application", "end", "wiki", "--all-hosts")
    assert notices(plait) == notices(plait, UNWATCHED) == []


def test_a_project_outside_of_plaits_networks_is_a_notice_until_it_is_watched(plait) -> None:
    bridged = stopped(project="", networks=("wiki_default",), for_s=0)
    job = stopped("old-job-1", project="", restart_policy="")
    plait.put(*stored(bridged, job, container("vpn-hub-1", "h2", project="", networks=("host",))))
    assert notices(plait, UNWATCHED) == ["vpn:h2", "wiki:h1"]
    text = plait.ok("status").out
    assert ("'plait docker adopt --project-name wiki'" in text, "'plait docker move'" in text) == (True, True)
    assert "'plait docker move' in the project's folder there" in text
    plait.put(*stored(replace(bridged, networks=())))
    assert "'plait docker adopt --project-name wiki'" in plait.ok("status").out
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


def test_an_end_keeps_the_records_of_the_volumes_until_they_are_deleted(plait, refused) -> None:
    def holders() -> list[tuple[str, bool]]:
        volumes = in_store(plait, lambda store: Intent(store).applications.get("wiki")).volumes
        return [(holder.host, holder.is_outdated) for volume in volumes for holder in volume.holders]

    mounts = DataMount(path="/rows", source="wiki_rows"), DataMount(path="/anonymous")
    copies = tuple(
        DataCopy(service="db", host=host, machine_id="", is_outdated=host == "h1").with_mounts(mounts)
        for host in ("h1", "h2")
    )
    plait.ok("application", "create", "wiki")
    plait.ok("application", "place", "wiki", "db", "h2")
    in_store(plait, lambda s: Intent(s).applications.change("wiki", lambda a: replace(a, data_copies=copies)))
    for _ in range(2):
        assert "on h1, h2 stay: 'plait application delete wiki'" in plait("application", "end", "wiki").err
        assert (holders(), ended_hosts(plait), plait.audit()) == ([("h1", True), ("h2", False)], [], [])
    assert "wiki" not in plait.ok("application", "list").out + plait.ok("export").out + plait("status").out
    plait.ok("application", "create", "wiki")
    assert ("wiki" in plait.ok("export").out, holders()) == (True, [("h1", True), ("h2", False)])
    plait("application", "end", "wiki")
    plait.ok("application", "delete", "wiki")
    refused("application", "show", "wiki", says="no application 'wiki'")


def agent_off(plait, host: str) -> None:
    plait.put(Delete(keys.health(host)))


def finish_end(plait) -> list[str]:
    return [*in_store(plait, lambda store: Intent(store).applications.finish_end("wiki"))]


def test_a_deployment_after_an_end_is_watched_and_does_not_keep_its_record(plait) -> None:
    old = container("wiki-db-1"), container("wiki-db-1", "h2")
    plait.put(*stored(*old))
    agent_off(plait, "h2")
    plait("application", "end", "wiki", "--all-hosts")
    plait.put(Delete(keys.container("h1", old[0].id)), *stored(replace(old[0], id="a" * 64)))
    failed = fault_kinds.SERVICE_FAILED(service="db", host="h1", container="c", reason="", options="")
    report(plait, "h1", failed)
    seen = in_store(plait, status.overview)
    assert failed.kind.code in {problem.code for problem in seen.verdict}
    (notice,) = (one.text for one in seen.coded_notices if one.code == fault_kinds.APPLICATION_ENDING.code)
    assert ("are still on h2:" in notice, "application end" in notice) == (True, False)
    assert (finish_end(plait), plait.ok("application", "list").out.split()[4]) == (["h2"], "h1,h2")
    plait.put(Delete(keys.container("h2", old[1].id)))
    assert notices(plait, fault_kinds.APPLICATION_ENDING.code) == finish_end(plait) == []
    assert in_store(plait, lambda store: Intent(store).applications.list()) == []


@pytest.mark.ci
def test_the_status_decodes_no_container_again_for_an_ended_application(plait, monkeypatch) -> None:
    def end(*names: str) -> int:
        for name in names:
            plait.put(*stored(container(f"{name}-db-1", "h2")))
            plait("application", "end", name)
        decodings.clear()
        assert {one.partition(":")[0] for one in notices(plait, ending)} >= {*names}
        return len(decodings)

    decodings, decode, ending = [], containers._of_their_authors, fault_kinds.APPLICATION_ENDING.code
    monkeypatch.setattr(containers, "_of_their_authors", lambda items: decodings.append(1) or decode(items))
    agent_off(plait, "h2")
    assert end("wiki") == end("blog", "shop")


def test_an_end_does_not_wait_for_an_agent_that_is_down(plait, monkeypatch) -> None:
    monkeypatch.setattr(applications, "_END_CHECKS", 10**9)
    plait.put(*stored(container("wiki-db-1", "h2")))
    agent_off(plait, "h2")
    answer = plait("application", "end", "wiki")
    assert answer.out == "h2 removes wiki-db-1\n"
    assert answer.err.endswith("the agent of host h2 is down: it removes its part when it returns\n")


def adopt(plait, **networks: str) -> None:
    """Give each host a container of `wiki` with an image of its own, in an adopted network."""
    bridge = NetworkDefinition(name="wiki_default", labels={"com.docker.compose.project": "wiki"})
    for host, network in networks.items():
        docker = DockerNetwork(host=host, id="a" * 64, network=network, bridge=bridge)
        record = container("wiki-db-1", host, image_id=host, ports=(names.new_id(network),))
        plait.put(Put(keys.docker(host, docker.id), encode(docker)), *stored(record))


def ended_hosts(plait) -> list[str]:
    ends = in_store(plait, lambda store: Intent(store).applications.list())
    return [host for one in ends for host in ("h1", "h2") if one.ends_on(host)]


@pytest.mark.parametrize("is_shared", [True, False])
def test_namesakes_are_replicas_and_end_together_only_if_they_share_a_network(plait, is_shared) -> None:
    adopt(plait, h1=(first := names.new_id()), h2=first if is_shared else names.new_id())
    assert ("image" in plait.ok("application", "show", "wiki").out) == is_shared
    preview = plait("application", "end", "wiki", "--dry-run")
    assert (preview.out, ended_hosts(plait)) == ("h1 would remove wiki-db-1\nh2 would remove wiki-db-1\n", [])
    answer = plait("application", "end", "wiki")
    assert ("on h1 and on h2 share no network" in answer.err) != is_shared
    assert (answer.code == 0, ended_hosts(plait)) == (is_shared, ["h1", "h2"] * is_shared)
    assert (plait("application", "end", "wiki", "--all-hosts").code, ended_hosts(plait)) == (0, ["h1", "h2"])


@pytest.mark.parametrize("is_placed", [True, False])
def test_an_end_on_one_host_leaves_the_namesake_and_its_placement(plait, refused, is_placed) -> None:
    adopt(plait, h1=names.new_id(), h2=names.new_id())
    if is_placed:
        plait.ok("application", "place", "wiki", "db", "h1")
    refused("application", "end", "wiki", "--host", "h3", says="choose from h1, h2")
    assert plait("application", "end", "wiki", "--host", "h2").out == "h2 removes wiki-db-1\n"
    assert ended_hosts(plait) == finish_end(plait) == ["h2"]
    plait.put(
        Delete(keys.docker("h2", "a" * 64)), Delete(keys.container("h2", container("wiki-db-1", "h2").id))
    )
    assert finish_end(plait) == ended_hosts(plait) == []
    shown = plait.ok("application", "show", "wiki", "-o", "json").json
    assert (shown["hosts"], shown["is_placed"]) == (["h1"], is_placed)


@pytest.mark.parametrize("is_admin", [True, False])
def test_a_member_s_preview_of_an_end_shows_only_its_project(plait, monkeypatch, is_admin) -> None:
    others = container("wiki-blue-1", project="blue"), container("wiki-bridged-1", project="")
    plait.put(*stored(container("wiki-db-1"), container("wiki-proxy-1", is_shared=True), *others))
    plait.ok("application", "place", "wiki", "db", "h1")
    monkeypatch.setattr(Context, "is_admin", is_admin)
    shown = re.findall(r"wiki-(\w+)", plait("application", "end", "wiki", "--dry-run").out)
    assert shown == (["blue", "bridged", "db", "proxy"] if is_admin else ["db"])


def test_an_end_takes_no_single_host_out_of_a_placement(plait, refused) -> None:
    plait.put(*stored(stopped()))
    plait.ok("application", "place", "wiki", "db", "h1", "h2")
    refused("application", "end", "wiki", "--host", "h2", says="is also placed on h1")


@pytest.mark.parametrize(("state", "code"), [("created", 127), ("created", 0), ("exited", 3), ("exited", 0)])
def test_the_table_and_the_api_leave_out_only_a_finished_job(plait, state, code) -> None:
    plait.put(*stored(stopped(restart_policy="", state=state, exit_code=code)))
    for form in ("table", "json"):
        shown = plait.ok("application", "show", "wiki", "-o", form).out
        assert ("wiki-db-1@h1" in shown) == ((state, code) != ("exited", 0))


def test_only_a_running_replica_excuses_a_stopped_service_also_in_another_project(plait) -> None:
    plait.put(*stored(stopped(host="h2", project="blue"), container("wiki-db-1", project="blue")))
    assert notices(plait) == []
    plait.put(*stored(stopped(project="blue")))
    assert len(notices(plait)) == 1


def test_a_placement_cancels_the_end_on_its_host_for_good(plait) -> None:
    plait.put(*stored(stopped()))
    plait("application", "end", "wiki", "--host", "h1")
    for host in ("h1", "h2"):
        assert (plait("application", "place", "wiki", "db", host).code, ended_hosts(plait)) == (0, [])


def test_show_and_ps_name_the_project_that_has_the_rest(plait) -> None:
    plait.put(*stored(container("wiki-db-1", project="blue")))
    assert "'wiki' has containers in project 'blue'" in plait("application", "show", "wiki").err
    plait.put(*stored(container("wiki-app-1")))
    for words in (["application", "show", "wiki"], ["ps"]):
        answer = plait(*words)
        assert (answer.code, answer.err.endswith("in project 'blue': add --project blue\n")) == (0, True)
    plait.ok("ps", "--all-projects")


def test_ps_prints_names_for_logs_and_refuses_an_unknown_host(plait, refused) -> None:
    plait.put(*stored(container("wiki-db-1"), container("wiki-db-1", "h2")))
    assert plait.ok("ps", "-q", "--host", "h*").out.split() == ["wiki-db-1@h1", "wiki-db-1@h2"]
    refused("ps", "--host", "h3", says="known hosts are h1, h2")


def test_an_end_concerns_a_container_whose_clock_is_ahead(plait) -> None:
    plait.put(*stored(container("wiki-db-1", created_at=int(time.time()) + 600)))
    plait("application", "end", "wiki")
    assert finish_end(plait) == ["h1"]


def test_an_end_names_a_host_that_reports_a_further_container_meanwhile(plait, monkeypatch) -> None:
    async def report_late(self, ref, finish=Applications.finish_end):
        await self.store.commit([], stored(container("wiki-db-2")))
        return await finish(self, ref)

    plait.put(*stored(container("wiki-db-1")))
    monkeypatch.setattr(Applications, "finish_end", report_late)
    assert "host h1 keeps its part" in plait("application", "end", "wiki").err


@pytest.mark.parametrize("has_common_network", [True, False])
@pytest.mark.parametrize("runs_on_h1", [True, False])
def test_a_stopped_namesake_ends_only_on_request(plait, refused, has_common_network, runs_on_h1) -> None:
    network = names.new_id()
    for host in ("h1", "h2") if has_common_network else ():
        plait.put(
            Put(keys.docker(host, "a" * 64), encode(DockerNetwork(host=host, id="a" * 64, network=network)))
        )
    first = container("wiki-db-1", ports=(names.new_id(network),)) if runs_on_h1 else stopped()
    plait.put(*stored(first, stopped(host="h2")))
    refused("application", "end", "wiki", says="on h1 and on h2 share no network")
    plait("application", "end", "wiki", "--host", "h2")
    assert ended_hosts(plait) == ["h2"]


def test_a_container_that_has_never_run_is_deployed_so_that_its_hooks_run(plait) -> None:
    plait.put(*stored(stopped(state="created", started_at=0, finished_at=0, created_at=1)))
    assert "run 'plait docker move' in the project's folder on h1" in plait.ok("status").out
