"""The problems that follow from a series of a container's inspections."""

import asyncio
from datetime import UTC, datetime
from functools import reduce

import msgspec
import pytest

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.docker.containers.health import DEPLOY_S, ApplicationHealth, observed, problems_of
from plait.model.applications import Application, ApplicationService, Mode
from plait.net.docker.containers import Container

LOOP = ["application-service-restarts"]


def inspected(status="running", *, restarts=0, started=0, health="none", one_off="False") -> Container:
    labels = {"project": "shop", "service": "db", "oneoff": one_off}
    state = {"Running": status in ("running", "restarting"), "Status": status, "Health": {"Status": health}}
    state |= dict.fromkeys(("StartedAt", "FinishedAt"), datetime.fromtimestamp(started, UTC).isoformat())
    config = {"Labels": {f"com.docker.compose.{name}": value for name, value in labels.items()}}
    fields = {"Id": "c", "Name": "/shop-db-1", "NetworkSettings": {"Networks": {}}, "RestartCount": restarts}
    return msgspec.convert(
        fields | {"Created": state["StartedAt"], "State": state, "Config": config}, Container
    )


def codes(*inspections: Container, now: float = 0, mode: Mode = Mode.SERVER) -> list[str]:
    shop = Application(
        id="a", name="shop", services=(ApplicationService(name="db", hosts=("h1",), mode=mode),)
    )
    return [problem.code for problem in problems_of(shop, "h1", [reduce(observed, inspections, None)], now)]


def crashes(count: int, every_s: int) -> list[Container]:
    return [inspected(restarts=number, started=number * every_s) for number in range(count + 1)]


def test_only_a_running_container_of_a_service_is_unhealthy() -> None:
    assert codes(inspected(health="unhealthy")) == ["application-service-unhealthy"]
    assert codes(inspected(health="starting")) == []
    assert codes(inspected("exited", health="unhealthy")) == []
    assert codes(inspected(health="unhealthy", one_off="True")) == []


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
    faults, changed = Faults("h1"), asyncio.Event()
    monkeypatch.setattr("time.time", lambda: DEPLOY_S - 0.001)
    ApplicationHealth(ReplicaRecords("h1", None), faults).note("c", inspected("created"))
    assert faults.health().deploying == ("shop/db",)
    faults.on_change = lambda problems: changed.set()
    monkeypatch.setattr("time.time", lambda: DEPLOY_S)
    await asyncio.wait_for(changed.wait(), 30)
    assert faults.health().deploying == ()


def test_a_finished_job_is_no_problem_but_a_stopped_server_without_a_port_is() -> None:
    assert codes(inspected("exited", restarts=5), mode=Mode.JOB) == []
    assert codes(inspected("exited"), mode=Mode.UNSEEN) == ["application-replica-stopped"]


@pytest.mark.parametrize(("every_s", "exit_code", "expected"), [(300, 0, []), (300, 1, LOOP), (1, 0, LOOP)])
async def test_a_worker_that_finishes_its_work_is_no_crash_loop(
    monkeypatch, every_s, exit_code, expected
) -> None:
    shop = Application(id="a", name="shop", services=(ApplicationService(name="db", hosts=("h1",)),))
    monkeypatch.setattr(ReplicaRecords, "find_all", lambda *_: [shop])
    monkeypatch.setattr("time.time", lambda: 5 * every_s)
    health = ApplicationHealth(ReplicaRecords("h1", None), faults := Faults("h1"))
    for container in crashes(5, every_s):
        health.note_exit("c", has_succeeded=exit_code == 0)
        health.note("c", container)
    assert [problem.code for problem in faults.reported] == expected
