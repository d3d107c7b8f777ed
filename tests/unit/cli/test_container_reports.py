"""The verdict on the hosts' reports of their containers, and the maintenance that covers it."""

import time

import pytest
from msgspec.structs import replace
from tests.support.listed_containers import container, stored

from plait.diagnose import status
from plait.diagnose.problems import store_problem
from plait.intent import Intent
from plait.model.codec import encode
from plait.model.compose.applications import DataCopy
from plait.model.entities import (
    NO_INTERFACE,
    SAFE_DEFAULTS,
    ContainerReport,
    Declarer,
    Health,
    Host,
    LiveHost,
    PortState,
    PortStatus,
    Problem,
    RunState,
    ServiceReport,
)
from plait.model.health import fault_kinds
from plait.model.health.causes import causes_of
from plait.model.services import Declaration, Service
from plait.store import keys
from plait.store.api import Delete, Put

from .living import port_of, say_up
from .test_verdict import health, in_store, kill, world  # noqa: F401

pytestmark = pytest.mark.usefixtures("world")

STOPPED, DOWN = "application-service-stopped", "application-down"


def report(plait, host: str, *faults, declarers=(), machine_id="first", **states: str) -> None:
    """Let a host report these states of the services of blog."""
    services = tuple(
        ServiceReport(
            project="default",
            application="blog",
            service=name,
            state=RunState(state.replace("created", "stopped")),
            idle=() if state in ("running", "created") else (f"blog-{name}-1",),
        )
        for name, state in states.items()
    )
    problems = tuple(fault.of("application", "blog", "default", seen_by=host) for fault in faults)
    containers = ContainerReport(services=services, declarers=declarers, machine_id=machine_id)
    plait.put(Put(keys.health(host), encode(Health(host=host, problems=problems, containers=containers))))


def failed(service: str, host: str):
    return fault_kinds.SERVICE_FAILED(
        service=service, host=host, container="c", reason="exit code 1", options=""
    )


def verdict(plait) -> dict[str, Problem]:
    return {problem.code: problem for problem in in_store(plait, status.overview).verdict}


def planned(plait) -> dict[str, bool]:
    return {code: problem.is_planned for code, problem in verdict(plait).items()}


def place(plait, **hosts: str) -> None:
    for service, own in hosts.items():
        in_store(plait, lambda store: Intent(store).applications.place("blog", service, own.split()))  # noqa: B023


def lose(plait, host: str) -> None:
    plait.put(
        Put(keys.inventory(host), encode(Host(name=host))), Delete(keys.host(host)), Delete(keys.health(host))
    )


def test_a_project_without_placements_may_stop_but_not_fail(plait) -> None:
    report(plait, "h1", web="stopped")
    assert planned(plait) == {}
    report(plait, "h1", failed("web", "h1"), web="ended")
    assert planned(plait) == {"application-service-failed": False}


def test_a_placed_server_is_one_problem_that_is_planned_only_if_its_owner_has_stopped_it(plait) -> None:
    place(plait, web="h1", db="h1")
    for states, is_planned in (({"web": "stopped"}, True), ({}, True), ({"web": "ended"}, False)):
        report(plait, "h1", db="running", **states)
        assert planned(plait) == {STOPPED: is_planned}
    report(plait, "h1", failed("web", "h1"), web="ended", db="running")
    assert planned(plait) == {STOPPED: False}
    assert "exit code 1" in verdict(plait)[STOPPED].text
    plait.put(health("h1"))
    assert planned(plait) == {DOWN: False}, "an older agent does not say why"


def test_a_failure_ends_with_a_successor_on_another_host(plait) -> None:
    place(plait, web="h1 h2")
    report(plait, "h1", failed("web", "h1"), web="ended")
    report(plait, "h2", web="running")
    assert planned(plait) == {"application-replica-stopped": False}
    place(plait, web="h2")
    assert planned(plait) == {}


def test_the_remedy_fits_the_containers_and_the_machine(plait) -> None:
    place(plait, db="h2")
    copies = (DataCopy(service="db", host="h2", machine_id="first"),)
    in_store(
        plait,
        lambda store: Intent(store).applications.change("blog", lambda a: replace(a, data_copies=copies)),
    )
    report(plait, "h2", db="stopped")
    assert verdict(plait)[DOWN].remedy == "run 'docker start blog-db-1' on h2"
    report(plait, "h2", db="created")
    assert verdict(plait)[DOWN].remedy == "run 'plait docker move' in the project's folder on h2"
    report(plait, "h2")
    assert verdict(plait)[DOWN].remedy.endswith("run 'plait application end blog'")
    report(plait, "h2", failed("db", "h2"), machine_id="second", db="ended")
    assert verdict(plait)[DOWN].remedy.startswith("deploy it on h2; a new machine needs the data")
    place(plait, db="h1")
    assert planned(plait) == {"application-data-left-behind": True}


def declare(plait) -> Service:
    """Make shop the service of a label."""
    service = in_store(plait, lambda store: Intent(store).services.get("shop"))
    plait.put(
        Put(keys.service(service.id), encode(replace(service, declared=Declaration(ports=service.ports))))
    )
    return service


@pytest.mark.parametrize(("one_offs", "codes"), [((), {"service-dead", "site"}), (("a",), set())])
def test_a_one_off_that_does_not_serve_is_no_problem_of_its_labels(plait, one_offs, codes) -> None:
    plait.ok("backend", "remove", "shop", "b")
    service = declare(plait)
    kill(plait, "a")
    containers = ContainerReport(declarers=(Declarer(service.id, "a", "blog/web"),), one_offs=one_offs)
    plait.put(Put(keys.health("h1"), encode(Health(host="h1", containers=containers))))
    plait.put(health("h2", Problem(kind="host", name="h2", text="502", code="site", service=service.id)))
    assert verdict(plait).keys() == codes


def test_a_labels_empty_service_follows_its_containers(plait) -> None:
    plait.ok("backend", "remove", "shop", "a", "b")
    declarers = (Declarer(declare(plait).id, "blog-web-1", "blog/web"),)
    report(plait, "h2", declarers=declarers, web="stopped")
    assert planned(plait) == {}
    report(plait, "h2", declarers=declarers, web="ended")
    assert verdict(plait)["service-empty"].remedy == "run 'docker start blog-web-1' on h2"
    report(plait, "h2", declarers=declarers, web="created")
    assert "run 'plait docker move' in the project's folder on h2" in plait.ok("status").out
    lose(plait, "h2")
    plait.ok("maintenance", "start", "h2")
    assert planned(plait) == {}
    report(plait, "h1", declarers=declarers, web="ended")
    assert planned(plait) == {"service-empty": False}


def test_a_machine_that_is_shut_off_is_a_problem_only_as_a_backend(plait) -> None:
    port = port_of(plait, "a")
    down = PortStatus(port=port.id, host="h1", state=PortState.DOWN, reason=NO_INTERFACE)
    plait.put(Put(keys.status("h1", port.id), encode(down)))
    assert planned(plait) == {"backends-dead": False}
    plait.ok("backend", "remove", "shop", "a")
    assert plait.ok("status", "-o", "json").json["hosts"][0]["state"] == "ok"


def test_the_maintenance_of_a_host_covers_its_consequences_and_no_other_failure(plait) -> None:
    place(plait, web="h1", db="h2")
    plait.ok("port", "set", "b", "--host", "h2")
    say_up(plait, "b")
    plait.ok("maintenance", "start", "h2")
    report(
        plait,
        "h1",
        fault_kinds.SERVICE_UNHEALTHY(service="web", host="h1", container="c", options=""),
        web="running",
    )
    report(plait, "h2", db="running")
    assert verdict(plait).keys() == {"application-service-unhealthy"}
    lose(plait, "h2")
    assert "in maintenance: application blog: service 'db' runs nowhere" in plait.ok("status").out
    kill(plait, "a")
    report(plait, "h1", failed("web", "h1"), web="ended")
    assert verdict(plait).keys() == {"service-dead", STOPPED}
    plait.ok("maintenance", "end", "h2")
    assert "host-dead" in verdict(plait)


def test_the_causes_of_a_sites_problem_are_its_backends_and_that_of_etcd_is_its_manager(plait) -> None:
    service = in_store(plait, lambda store: Intent(store).services.get("shop"))
    plait.put(health("h2", Problem(kind="host", name="h2", text="502", code="site", service=service.id)))
    assert planned(plait) == {"site": False}
    plait.ok("maintenance", "start", "h1")
    assert planned(plait) == {}
    assert causes_of(store_problem("etcd can't be reached (192.0.2.1:2379, the manager h2): start")) == [
        ("host:h2",)
    ]


def test_maintenance_is_extended_expires_and_stays_in_the_list(plait, monkeypatch) -> None:
    report(plait, "h1", failed("web", "h1"), web="ended")
    plait.ok("maintenance", "start", "blog", "--for", "1m", "--reason", "new disk")
    plait.ok("maintenance", "start", "blog", "--for", "2h")
    now = time.time()
    for later_s, count in ((7000, 0), (7300, 1)):
        monkeypatch.setattr(time, "time", lambda later_s=later_s: now + later_s)
        assert len(verdict(plait)) == count
    plait.ok("maintenance", "end", "blog")
    (row,) = plait.ok("maintenance", "list", "-o", "json").json
    assert (row["object"], row["state"], row["reason"]) == ("application:blog", "ended", "new disk")


def test_maintenance_needs_a_clear_name_and_an_end(plait, refused) -> None:
    plait.ok("application", "create", "h1")
    refused("maintenance", "start", "h9", says="'h9' is neither a host nor an application")
    refused("maintenance", "start", "h1", code=2, says="write application:h1 or host:h1")
    refused("maintenance", "start", "h2", "--for", "0", code=2, says="can't last 0 s")
    refused("maintenance", "end", "h2", says="is not in maintenance")
    assert "check the name" in plait("maintenance", "start", "application:gone").err


@pytest.mark.parametrize(
    ("workload", "aliases", "expected"),
    [(None, (), "new-container@h1"), ("blog/web", ("blog-web-1",), "blog-web-1@h1")],
)
def test_the_problem_of_a_containers_port_is_not_listed_by_an_id(plait, workload, aliases, expected) -> None:
    port = replace(port_of(plait, "a"), name="docker-0123456789ab", workload=workload, aliases=aliases)
    down = PortStatus(port=port.id, host="h1", state=PortState.DOWN, reason="no link")
    plait.put(Put(keys.bound("h1", port.id), encode(port)), Put(keys.status("h1", port.id), encode(down)))
    assert expected in [row["object"] for row in plait.ok("problem", "list", "-o", "json").json]


def test_a_restarting_service_is_not_missing_while_a_new_agent_inspects_the_containers(plait) -> None:
    def codes(*abilities: str, **fields) -> set[str]:
        live = LiveHost(name="h1", vtep="192.0.2.1", abilities=abilities)
        plait.put(Put(keys.host("h1"), encode(live)), *stored(container("blog-worker-1", **fields)))
        return {STOPPED, DOWN} & verdict(plait).keys()

    place(plait, worker="h1")
    plait.put(health("h1"))
    assert codes(SAFE_DEFAULTS, state="restarting") == set()
    assert codes(SAFE_DEFAULTS, state="exited") == {DOWN}
    assert codes(SAFE_DEFAULTS, state="restarting", is_one_off=True) == {DOWN}
    assert codes(SAFE_DEFAULTS, state="restarting", unseen_since=1) == {DOWN}, "Docker does not answer"
    assert codes(state="restarting") == {DOWN}, "an older agent does not correct the record"
    lose(plait, "h1")
    assert DOWN in verdict(plait)
