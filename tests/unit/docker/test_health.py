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
    faults_of,
    may_change_silently,
    observed,
    state_of,
)
from plait.docker.containers.health import ApplicationHealth
from plait.docker.containers.last_ends import LastEnds
from plait.docker.containers.task_loops import TASK_NAME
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


def fault_of(*arguments, **options):
    return next((fault for _, fault in faults_of(*arguments, **options)), None)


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
        self,
        container: Container | None,
        *actions: str,
        project: str = "default",
        code: int = 1,
        at: int = 20,
    ) -> list[str]:
        """Return the codes after some events and an inspection."""
        actor = EventActor(attributes={"exitCode": str(code), "signal": str(code)})
        for action in actions:
            self.health.note_event("c", DockerEvent(action=action, actor=actor, time_ns=at * 10**9))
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


@pytest.mark.parametrize("ahead_s", [-3600, 3600])
@pytest.mark.parametrize(("at", "expected"), [(4, LOOP), (60, [])])
async def test_a_controller_judges_by_the_clock_of_the_host(monkeypatch, ahead_s, at, expected) -> None:
    monkeypatch.setattr("time.time", lambda: at + ahead_s)
    host = Host()
    host.health.note_clock(DockerEvent(action="start", time_ns=at * 10**9))
    assert [host.sees(container) for container in crashes(3, 1)][-1] == expected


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
    container = inspected("exited", **ending)
    replicas = [Observed(container, 0, events=events, end=LastEnds(ReplicaRecords("h1", None)).of(container))]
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
    for number, container in enumerate(crashes(5, every_s)):
        found = host.sees(container, "die", code=exit_code, at=number * every_s + 1)
    assert found == expected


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
    assert [host.sees(container, "die", code=0, at=999) for container in paused] == [LOOP] * len(paused)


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


def alone(status="running", *, policy="always", labels=None, **more) -> Container:
    container = inspected(status, policy=policy, **more)
    return msgspec.structs.replace(container, config=msgspec.structs.replace(container.config, labels=labels))


def event(action: str, at: int, **attributes: str) -> DockerEvent:
    return DockerEvent(action=action, actor=EventActor(attributes=attributes), time_ns=at * 10**9)


LOST = "; earlier, a process ran out of memory"


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ("die:100:9 start:100", "exit code 9"),
        ("die:100:139 start:100", "exit code 139, SIGSEGV"),
        ("oom:99 die:100:137 start:100", "out of memory"),
        ("die:100:137 oom:100 start:101", "out of memory"),
        ("die:100:137 start:100 oom:110", "exit code 137, SIGKILL"),
        ("oom:99 die:100:1 start:100", f"exit code 1{LOST}"),
        ("oom:10 die:100:137 start:100", f"exit code 137, SIGKILL{LOST}"),
        ("oom:99 kill:100:9 die:100:137 start:100", f"exit code 137, SIGKILL{LOST}"),
        ("oom:98 die:99:137 start:99 die:100:137 start:100", "exit code 137, SIGKILL"),
        ("oom:50 die:50:137 start:50", "exit code unknown"),
        ("", "exit code unknown"),
    ],
)
def test_the_last_end_outlasts_the_containers_restart_and_the_agents(events: str, reason: str) -> None:
    host, running = Host(), inspected(started=100)
    for action, at, code in ((*text.split(":"), "")[:3] for text in events.split()):
        host.health.note_event("c", event(action, int(at), exitCode=code, signal=code))
    for _ in range(2):
        assert (str(end := host.health.ends.of(running)), end.at) == (reason, 100)
        host.start_agent()
    host.sees(None)
    host.start_agent()
    assert not host.health.ids


def test_an_end_without_its_events_is_taken_from_an_inspection_before_the_restart() -> None:
    ends = Host().health.ends
    assert ends.of(inspected(FinishedAt="0001-01-01T00:00:00Z")) is None
    ends.of(inspected("restarting", ExitCode=137, OOMKilled=True))
    assert str(ends.of(inspected())) == "out of memory"
    assert str(ends.of(inspected("exited", ExitCode=128, Error="no such file"))) == "out of memory"


def test_a_kill_after_a_childs_lack_of_memory_stays_a_kill_after_the_agents_restart() -> None:
    (host := Host()).sees(inspected())
    for action in ("oom", "kill", "die"):
        host.health.note_event("c", event(action, 100, exitCode="137", signal="9"))
    for _ in range(2):
        assert host.sees(inspected("exited", started=99, ExitCode=137, OOMKilled=True)) == FAILED
        assert f"(exit code 137, SIGKILL{LOST}, at " in host.faults.reported[0].text
        host.start_agent()


def test_an_end_at_dockers_shutdown_outlasts_the_reboot() -> None:
    (host := Host()).sees(inspected())
    host.health.note_event("c", event("die", 100, exitCode="0"))
    host.health.note_silence()
    host.start_agent()
    assert str(host.health.ends.of(inspected(started=100))) == "exit code 0"


async def test_a_crash_loop_quotes_a_newer_end_only_twice_a_minute(monkeypatch) -> None:
    monkeypatch.setattr("time.time", lambda: 0)
    host, texts = Host(), []
    host.faults.on_change = lambda problems: texts.append(problems[0].text)
    for at in range(1, 101):
        host.sees(inspected(restarts=at, started=at), "die", "start", code=at, at=at)
    assert [text.split("(")[1].split(",")[0] for text in texts] == [f"exit code {n}" for n in (3, 33, 63, 93)]
    assert "keeps restarting on h1 (exit code 3, at 1970-01-01T00:00:03Z): see" in texts[0]


def crash_slowly(host: Host, **options) -> None:
    for number in range(4):
        host.sees(
            alone(restarts=number, started=45 * number + 1, **options), "die", code=9, at=45 * number + 1
        )


async def test_a_slow_loop_outside_of_compose_outlasts_the_agent_and_ends_when_it_is_stable(monkeypatch):
    monkeypatch.setattr("time.time", lambda: 136 + 44)
    crash_slowly(host := Host())
    assert (host.health.failing, host.faults.reported, host.faults.containers.services) == ({"c"}, (), ())
    host.start_agent()
    monkeypatch.setattr("time.time", lambda: 136 + 90 - 0.001)
    host.sees(alone(restarts=3, started=136))
    assert host.health.failing == {"c"}
    host.health.on_verdict = lambda id: changed.set()
    changed = asyncio.Event()
    monkeypatch.setattr("time.time", lambda: 136 + 90)
    await asyncio.wait_for(changed.wait(), 30)
    assert not host.health.failing


@pytest.mark.parametrize(
    ("after", "actions", "is_failing"),
    [
        (None, ["destroy"], False),
        ({"status": "exited", "ExitCode": 137}, ["die", "stop"], False),
        ({"status": "exited", "ExitCode": 0}, ["die"], False),
        ({"status": "exited", "ExitCode": 9}, ["die"], True),
        ({"status": "exited", "ExitCode": 9, "FinishedAt": "1970-01-02T00:00:00Z"}, ["die"], False),
        ({"restarts": 0}, ["die", "stop", "start"], False),
    ],
)
async def test_a_loop_outside_of_compose_lasts_if_docker_gives_up(monkeypatch, after, actions, is_failing):
    monkeypatch.setattr("time.time", lambda: 140)
    crash_slowly(host := Host(), policy="on-failure")
    container = after and alone(**{"restarts": 3, "started": 136, "policy": "on-failure", **after})
    host.sees(container, *actions, at=140)
    assert bool(host.health.failing) == is_failing


@pytest.mark.parametrize("policy", ["no", "always"])
def test_a_plain_container_that_ends_once_is_no_problem(policy: str) -> None:
    (host := Host()).sees(alone(policy=policy))
    host.sees(alone("exited", policy=policy, ExitCode=1), "die")
    assert not host.health.failing


def test_a_loop_outside_of_plaits_networks_is_no_problem() -> None:
    (host := Host()).sees(alone("restarting", restarts=7), project="")
    assert not host.health.failing


@pytest.mark.parametrize(("code", "expected"), [(0, set()), (2, {"c"})])
def test_a_hook_is_a_problem_if_it_has_failed(code: int, expected: set[str]) -> None:
    (host := Host()).health.note_event("c", event("die", 20))
    host.health.note("c", alone("exited", policy="no", ExitCode=code), "default", is_hook=True)
    assert host.health.failing == expected


def test_a_failed_job_is_a_problem_until_a_run_of_that_job_succeeds() -> None:
    def labels(job: str) -> dict[str, str]:
        named = {"compose.project": "shop", "compose.service": job, "compose.oneoff": "False", "job.id": "1"}
        return {f"com.docker.{name}": value for name, value in named.items()}

    (host := Host()).sees(failed := alone("exited", policy="no", labels=labels("dump"), ExitCode=1), "die")
    for job, code, expected in ("other", "0", {"c"}), ("dump", "1", {"c"}), ("dump", "0", set()):
        host.health.note_event("next", event("die", 30, exitCode=code, **labels(job)))
        assert host.health.failing == expected
    host.start_agent()
    host.sees(failed)
    assert not host.health.failing


@pytest.mark.parametrize(
    ("ends", "every_s", "expected"),
    [
        pytest.param("1:die:9 1:die:9 1:die:9", 6, {"2"}, id="a loop"),
        pytest.param("1:die:9 1:die:9 1:die:9", 500, {"2"}, id="a slow loop"),
        pytest.param("1:die:9 1:die:9 1:die:9", 700, set(), id="rare crashes"),
        pytest.param("1:die:9 2:die:9 3:die:9 1:die:9", 1, set(), id="replicas that fail together"),
        pytest.param("1:kill:143 1:kill:137 1:kill:1", 6, set(), id="updates and scaling"),
        pytest.param("1:die:0 1:die:0 1:die:0", 6, set(), id="a job"),
        pytest.param("1:die:9 1:die:9 1:die:0 1:die:9", 6, set(), id="a job that is tried again"),
    ],
)
async def test_the_crashes_of_a_swarms_slot_are_a_loop(monkeypatch, ends, every_s, expected) -> None:
    health = Host().health
    for number, (slot, action, code) in enumerate(end.split(":") for end in ends.split()):
        at, id, labels = (number + 1) * every_s, str(number), {TASK_NAME: f"web.{slot}.task{number}"}
        monkeypatch.setattr("time.time", lambda at=at: at)
        for step in dict.fromkeys((action, "die")):
            health.note_event(id, event(step, at, exitCode=code, **labels))
        health.note(id, alone("exited", id=id, policy="no", labels=labels, ExitCode=int(code)), "default")
    assert health.failing == expected
