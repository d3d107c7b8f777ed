"""The problems that follow from a series of a container's inspections and events."""

import asyncio
from datetime import UTC, datetime
from functools import reduce

import msgspec
import pytest

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.docker.containers.describing import member_of
from plait.docker.containers.failures import (
    DEPLOY_S,
    Events,
    Observed,
    fault_of,
    may_change_silently,
    observed,
    state_of,
)
from plait.docker.containers.health import ApplicationHealth
from plait.frontends.engines.identity import Identity
from plait.model.services import Readiness
from plait.net.docker.containers import Container
from plait.net.docker.objects import DockerEvent, EventActor

LOOP, FAILED = ["application-service-restarts"], ["application-service-failed"]
DIED = Events(died_at=20)


def inspected(
    status="running", *, id="c", restarts=0, started=10, health="none", one_off="False", policy="no", **more
) -> Container:
    labels = {"project": "shop", "service": "db", "oneoff": one_off}
    state = {
        "Running": status in ("running", "restarting", "paused"),
        "Status": status,
        "Health": {"Status": health},
    }
    state |= dict.fromkeys(("StartedAt", "FinishedAt"), datetime.fromtimestamp(started, UTC).isoformat())
    config = {"Labels": {f"com.docker.compose.{name}": value for name, value in labels.items()}}
    config["StopTimeout"] = 120
    fields = {"Id": id, "Name": "/shop-db-1", "NetworkSettings": {"Networks": {}}, "RestartCount": restarts}
    fields["HostConfig"] = {"RestartPolicy": {"Name": policy}}
    return msgspec.convert(
        fields | {"Created": state["StartedAt"], "State": state | more, "Config": config}, Container
    )


def codes(*inspections: Container, now: float = 0) -> list[str]:
    fault = fault_of([reduce(observed, inspections, None)], "h1", now)
    return [fault.kind.code] if fault else []


def test_a_remedy_reads_the_log_from_any_host_and_also_without_remote_logs() -> None:
    sick = inspected(Health={"Status": "unhealthy", "FailingStreak": 3})
    remedy = fault_of([Observed(sick, 0)], "h1", 100, project="blue").remedy
    assert remedy.startswith("see 'plait logs shop-db-1@h1 --project blue', or 'docker logs shop-db-1'")


class Host:
    def __init__(self) -> None:
        self.records = ReplicaRecords("h1", None)
        self.start_agent()

    def start_agent(self) -> None:
        self.faults = Faults("h1")
        self.health = ApplicationHealth(self.records, self.faults)
        self.health.note_list(["c"], "machine")

    def sees(
        self, container: Container | None, *actions: str, project: str = "default", code: int = 1
    ) -> list[str]:
        """Return the codes after some events and an inspection."""
        actor = EventActor(attributes={"exitCode": str(code), "signal": str(code)})
        for action in actions:
            self.health.note_event("c", DockerEvent(action=action, actor=actor, time_ns=20 * 10**9))
        self.health.note("c", container, project)
        return [problem.code for problem in self.faults.reported]


def crashes(count: int, every_s: int) -> list[Container]:
    return [inspected(restarts=number, started=number * every_s) for number in range(count + 1)]


def test_only_a_running_container_of_a_service_is_unhealthy() -> None:
    assert codes(inspected(health="unhealthy")) == ["application-service-unhealthy"]
    assert codes(inspected(health="starting")) == []
    assert codes(inspected("exited", health="unhealthy")) == []
    assert codes(inspected("paused", health="unhealthy")) == []
    assert codes(inspected(Health={"Status": "unhealthy", "FailingStreak": 0})) == [], "it was paused"
    assert Host().sees(inspected(health="unhealthy", one_off="True")) == []


@pytest.mark.parametrize(("every_s", "stable_s"), [(1, 20), (100, 200)])
def test_three_restarts_are_a_crash_loop_until_the_container_is_stable(every_s: int, stable_s: int) -> None:
    assert codes(*crashes(2, every_s), now=2 * every_s) == []
    assert codes(*crashes(3, every_s), now=3 * every_s + stable_s - 1) == LOOP
    assert codes(*crashes(3, every_s), now=3 * every_s + stable_s) == []


def test_rare_restarts_are_no_loop_and_a_users_start_ends_one() -> None:
    assert codes(*crashes(9, 3600), now=9 * 3600) == []
    assert codes(*crashes(5, 1), inspected(started=6), now=6) == []


def test_a_new_agent_sees_a_present_loop_but_no_past_one() -> None:
    assert codes(inspected("restarting", restarts=7), now=50) == LOOP
    assert codes(inspected(restarts=7), now=50) == []


async def test_a_new_container_counts_as_being_deployed_until_its_time_is_over(monkeypatch) -> None:
    faults, changed = (host := Host()).faults, asyncio.Event()
    monkeypatch.setattr("time.time", lambda: DEPLOY_S - 0.001)
    host.sees(inspected("created", started=0))
    assert faults.health().deploying == ("shop/db",)
    faults.on_containers = changed.set
    monkeypatch.setattr("time.time", lambda: DEPLOY_S)
    await asyncio.wait_for(changed.wait(), 30)
    assert faults.health().deploying == ()


@pytest.mark.parametrize(
    ("ending", "events", "state", "reason"),
    [
        ({"ExitCode": 0}, DIED, "ended", None),
        ({"ExitCode": 1}, DIED, "ended", "exit code 1"),
        ({"ExitCode": 137, "policy": "always"}, DIED, "ended", "exit code 137"),
        ({"ExitCode": 1}, Events(died_at=20, stopped_at=20), "stopped", None),
        ({"ExitCode": 1}, Events(died_at=20, stopped_at=5), "ended", "exit code 1"),
        ({"ExitCode": 137, "OOMKilled": True}, Events(), "ended", "out of memory"),
        ({"ExitCode": 1, "OOMKilled": True}, DIED, "ended", "(exit code 1; earlier"),
        ({"ExitCode": 0, "OOMKilled": True}, DIED, "ended", None),
        ({"ExitCode": 143, "OOMKilled": True}, Events(), "stopped", None),
        ({"ExitCode": 128, "Error": "no such file"}, Events(stopped_at=20), "ended", "(it can't start)"),
        ({"ExitCode": 0}, Events(stopped_at=20, is_interrupted=True), "ended", "was not restarted"),
        ({"ExitCode": 137, "Status": "removing"}, DIED, "stopped", None),
        ({"ExitCode": 143}, Events(), "stopped", None),
        ({"ExitCode": 1, "policy": "always"}, Events(), "stopped", None),
        ({"ExitCode": 255}, Events(), "ended", "exit code 255"),
        ({"ExitCode": 1}, None, "stopped", None),
    ],
)
def test_the_end_of_a_container_is_judged_by_its_state_and_its_events(ending, events, state, reason) -> None:
    replicas = [Observed(inspected("exited", **ending), 0, events=events)]
    fault = fault_of(replicas, "h1", 100)
    assert state_of(replicas, 100) == state
    assert reason in str(fault) if reason else fault is None


def test_a_newer_container_is_a_successor_but_another_replica_is_not() -> None:
    failed = Observed(inspected("exited", ExitCode=1), 0, events=DIED)
    assert fault_of([failed, Observed(inspected(id="replica"), 0)], "h1", 100)
    assert not fault_of([failed, Observed(inspected(id="successor", started=30), 0)], "h1", 100)


@pytest.mark.parametrize(("actions", "code", "expected"), [(["die"], 137, FAILED), (["stop", "die"], 1, [])])
def test_a_kill_and_a_stop_outlast_the_agent_until_the_container_is_removed(actions, code, expected) -> None:
    host, ended = Host(), inspected("exited", ExitCode=code)
    assert host.sees(ended, *actions) == expected
    host.start_agent()
    assert host.faults.containers.services is None, "an incomplete list would look like a removal"
    assert host.sees(ended) == expected
    assert (host.sees(None), host.faults.containers.services) == ([], ())
    host.start_agent()
    assert not host.health.ids


def test_a_container_that_had_ended_before_the_adoption_or_the_upgrade_does_not_count() -> None:
    host, ended = Host(), inspected("exited", ExitCode=1)
    assert host.sees(ended, "die", project="") == host.sees(ended) == Host().sees(ended) == []


def test_a_container_that_docker_stops_at_its_own_end_has_to_return() -> None:
    (host := Host()).sees(inspected())
    host.health.note_silence()
    assert (host.health.needs_docker, host.faults.containers.services) == (True, None)
    assert host.sees(inspected("exited"), "die", "stop") == FAILED
    assert host.sees(inspected()) == host.sees(inspected("exited"), "die", "stop") == []


@pytest.mark.parametrize(("every_s", "exit_code", "expected"), [(300, 0, []), (300, 1, LOOP), (1, 0, LOOP)])
async def test_a_worker_that_finishes_its_work_is_no_crash_loop(
    monkeypatch, every_s, exit_code, expected
) -> None:
    monkeypatch.setattr("time.time", lambda: 5 * every_s)
    host = Host()
    assert [host.sees(container, "die", code=exit_code) for container in crashes(5, every_s)][-1] == expected


def test_a_one_off_is_reported_while_it_runs_and_is_a_backend_of_last_resort() -> None:
    (host := Host()).sees(one_off := inspected(one_off="True"))
    assert (host.faults.containers.one_offs, host.faults.containers.services) == (("shop-db-1",), ())
    host.sees(inspected("exited", one_off="True"), "die")
    assert host.faults.containers.one_offs == ()
    members = [
        member_of(container, Identity(workload=None, labels={}), {}, Readiness.READY)
        for container in (one_off, inspected())
    ]
    assert [member.backend_readiness for member in members] == [Readiness.STOPPING, Readiness.READY]


@pytest.mark.parametrize(("run", "expected"), [("first", []), ("second", FAILED)])
def test_a_restart_of_docker_counts_although_the_agent_has_missed_it(run, expected) -> None:
    (host := Host()).health.note_run("first")
    host.sees(inspected())
    host.start_agent()
    host.health.note_run(run)
    assert host.sees(inspected("exited", ExitCode=137, policy="unless-stopped")) == expected


def test_dockers_pauses_between_restarts_do_not_count_as_work() -> None:
    host, paused = Host(), [inspected("restarting", restarts=n, started=60 * n) for n in range(3, 8)]
    assert [host.sees(container, "die", code=0) for container in paused] == [LOOP] * len(paused)


@pytest.mark.parametrize(
    ("health", "signal", "now", "is_problem"),
    [
        ("healthy", 15, 139, False),
        ("healthy", 15, 140, True),
        ("healthy", 1, 30, True),
        ("unhealthy", 15, 30, True),
    ],
)
async def test_a_container_may_turn_unhealthy_while_it_drains(
    monkeypatch, health, signal, now, is_problem
) -> None:
    monkeypatch.setattr("time.time", lambda: now)
    (host := Host()).sees(inspected(health=health))
    assert bool(host.sees(inspected(health="unhealthy"), "kill", code=signal)) == is_problem
    assert host.sees(inspected(health="unhealthy", started=25)), "the signal was for its former run"


@pytest.mark.parametrize(("stop_timeout", "due_at"), [(None, 30), (0, 20), (-1, 620)])
def test_a_grace_period_has_dockers_default_and_an_end(stop_timeout, due_at) -> None:
    config = msgspec.structs.replace(inspected().config, stop_timeout=stop_timeout)
    container = msgspec.structs.replace(inspected(), config=config)
    assert Observed(container, 0).signalled(15, 20).stop_due_at == due_at


def test_dockers_error_stays_on_its_host_and_the_remedy_shows_it() -> None:
    (host := Host()).sees(inspected("created", ExitCode=128, Error="mount: pass=Sesame"), "die")
    (problem,) = host.faults.reported
    assert b"Sesame" not in msgspec.json.encode(host.faults.health())
    assert problem.remedy.startswith("see 'docker inspect -f {{.State.Error}} shop-db-1' there")


@pytest.mark.parametrize(
    ("status", "health", "streak", "expected"),
    [
        ("running", "unhealthy", 0, True),
        ("running", "unhealthy", 1, False),
        ("running", "healthy", 0, False),
        ("paused", "unhealthy", 0, False),
        ("exited", "unhealthy", 0, False),
        ("restarting", "none", 0, True),
    ],
)
def test_only_a_state_that_ends_without_an_event_is_inspected_again(status, health, streak, expected) -> None:
    container = inspected(status, Health={"Status": health, "FailingStreak": streak})
    assert may_change_silently(container) == expected


@pytest.mark.parametrize(("actions", "expected"), [(["die"], False), (["die", "stop"], True)])
def test_a_report_tells_a_stop_from_the_end_of_a_job(actions, expected) -> None:
    (host := Host()).sees(inspected("exited", policy="on-failure"), *actions, code=0)
    assert [report.was_stopped for report in host.faults.containers.services] == [expected]


async def test_a_container_that_compose_has_only_created_is_not_for_docker_start() -> None:
    host, never = Host(), {"StartedAt": "0001-01-01T00:00:00Z"}
    for container, idle in (
        (inspected("created", **never), ()),
        (inspected("created", Error="port is taken", **never), ("shop-db-1",)),
        (inspected("exited"), ("shop-db-1",)),
    ):
        host.sees(container)
        assert [report.idle for report in host.faults.containers.services] == [idle]
