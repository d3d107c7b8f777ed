"""A part's exception ends no other part, and is a fault until its dropped work is done again."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from tests.unit.agent.scene import running, until

from plait.agent import restarts, supervision
from plait.agent.faults import Faults
from plait.agent.options.config import Config
from plait.agent.part import Task
from plait.agent.restarts import Restarts, last_error
from plait.agent.supervision import Supervisor


class Scene:
    def __init__(self) -> None:
        self.faults, self.failures, self.has_restarted = Faults("h1"), list[str](), asyncio.Event()
        self.supervisor = Supervisor(
            self.faults, on_failure=self.failures.append, restart=self.has_restarted.set
        )

    async def run(self, *parts: Task) -> None:
        async with asyncio.timeout(30):
            await self.supervisor.run(parts, until=self.has_restarted.wait)


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    monkeypatch.setattr(supervision, "FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(supervision, "WELL_AFTER_S", 0)
    return Scene()


@pytest.mark.ci
async def test_a_failed_part_runs_again_beside_the_others_and_stays_a_fault(scene: Scene) -> None:
    runs, other = [], AsyncMock(side_effect=asyncio.Event().wait)

    async def fail_twice() -> None:
        runs.append(None)
        async with asyncio.TaskGroup() as tasks:
            if len(runs) < 3:
                tasks.create_task(AsyncMock(side_effect=TypeError(f"redis://u:secret@h {len(runs)}"))())
        await asyncio.Event().wait()

    async with running(scene.run(Task(fail_twice), Task(other))):
        await until(lambda: len(runs) == 3)
        (problem,) = scene.faults.reported
    assert (problem.code, problem.is_warning, other.await_count) == ("part-failed", False, 1)
    assert "(TypeError: redis://u:***@h 2)" in problem.text
    assert scene.failures[-1] == problem.text


@pytest.mark.ci
async def test_the_driver_restarts_after_a_part_has_failed(scene: Scene, monkeypatch) -> None:
    monkeypatch.setattr(supervision, "RESTART_AFTER_S", 0)
    await scene.run(Task(AsyncMock(side_effect=[KeyError("once"), None])))
    assert scene.has_restarted.is_set()


@pytest.mark.ci
async def test_the_failure_of_an_observer_is_a_warning_that_ends_by_itself(scene: Scene, monkeypatch) -> None:
    monkeypatch.setattr(supervision, "RESTART_AFTER_S", 0)
    reports = asyncio.Queue()
    scene.faults.on_change = reports.put_nowait
    part = Task(AsyncMock(side_effect=[KeyError("once"), None]))
    part.only_observes = True
    async with asyncio.timeout(30), running(scene.run(part)):
        assert [(each.code, each.is_warning) for each in await reports.get()] == [("observer-failed", True)]
        assert await reports.get() == ()
    assert (scene.failures, scene.has_restarted.is_set()) == ([], False)


async def test_the_exception_of_a_vital_part_ends_the_driver(scene: Scene) -> None:
    with pytest.raises(ExceptionGroup) as raised:
        await scene.run(Task(AsyncMock(side_effect=KeyError("rule")), is_vital=True))
    assert raised.group_contains(KeyError, match="rule")


@pytest.mark.ci
async def test_a_part_whose_clean_up_fails_ends_with_the_driver(scene: Scene) -> None:
    async def fail_at_the_end() -> None:
        scene.has_restarted.set()
        try:
            await asyncio.Event().wait()
        finally:
            raise OSError("gone")

    await scene.run(Task(run := AsyncMock(side_effect=fail_at_the_end)))
    assert run.await_count == 1


def crash(config: Config, reason: str) -> None:
    with pytest.raises(ValueError, match=reason), Restarts(config).recording():
        raise ValueError(reason)


async def test_repeated_restarts_are_a_fault_while_they_are_recent(tmp_path: Path, monkeypatch) -> None:
    config, faults, reports = Config(host="h1", socket=tmp_path / "agent.sock"), Faults("h1"), []
    faults.on_change = reports.append
    now = 1000.0
    monkeypatch.setattr(restarts, "monotonic", lambda: now)
    crash(config, "long ago")
    crash(config, "also long ago")
    now += restarts.WITHIN_S
    crash(config, "first")
    await Restarts(config).report(faults)
    assert reports == []
    crash(config, "last")
    third = Restarts(config)
    now += restarts.WITHIN_S
    await third.report(faults)
    (problem,), cleared = reports
    assert "has restarted 3 times within five minutes, last after ValueError: last" in problem.text
    assert cleared == ()


def test_a_run_counts_as_killed_until_it_stops_cleanly(tmp_path: Path) -> None:
    config = Config(host="h1", socket=tmp_path / "agent.sock")
    with Restarts(config).recording():
        assert last_error(config) == restarts.KILLED
    assert last_error(config) == ""
