"""The checks that an agent repeats."""

import asyncio

from plait.agent.engine import Engine
from plait.agent.options.option import ConfigError
from plait.doctor import self_checks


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
