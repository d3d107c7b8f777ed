"""The checks that an agent repeats."""

import asyncio

from plait.agent.engine import Engine
from plait.agent.options.option import ConfigError
from plait.doctor import self_checks
from plait.model.health.fault_kinds import LAST_VALID_OPTIONS


async def test_only_a_finding_that_is_repeated_is_reported_and_no_failure_ends_the_agent(monkeypatch) -> None:
    monkeypatch.setattr(self_checks, "CONFIRM_S", 0)
    failures = [ConfigError("the file is half written: finish it"), ValueError("odd"), ValueError("odd")]

    def load():
        raise failures.pop(0)

    engine, reports = Engine("h1"), asyncio.Queue()
    engine.faults.on_change = reports.put_nowait
    running = asyncio.create_task(self_checks.SelfChecks(engine, load).run())
    (first,) = await asyncio.wait_for(reports.get(), 30)
    assert (first.text, failures) == (
        "its self-checks have failed, ValueError('odd'): run 'plait doctor'",
        [],
    )
    assert not running.done()
    running.cancel()


async def test_an_invalid_option_is_not_reported_again_after_the_start_has_reported_it() -> None:
    at_start, later = ConfigError("option border_address is wrong", "fix it"), ConfigError("so is store")
    refusals = [at_start, later]

    def load():
        raise refusals.pop(0)

    engine = Engine("h1")
    engine.faults.set("options", LAST_VALID_OPTIONS(refusal=at_start))
    checks = self_checks.SelfChecks(engine, load)
    assert [len(await checks._examine()) for _ in range(2)] == [0, 1]
