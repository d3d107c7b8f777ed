"""The checks that an agent repeats on its own host, so that `plait status` shows their findings everywhere.

Rule 1: they read no store, send no packet, and fix nothing.
Rule 2: a finding is reported when two examinations in a row have it, because one may meet a change half done.
Rule 3: an examination costs more with each port, and so the pause after it grows, too.
"""

import asyncio
import re
from collections.abc import Callable

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.faults import Faults
from plait.agent.options.config import Config
from plait.agent.options.option import ConfigError
from plait.agent.part import Part
from plait.doctor.examination import findings_of
from plait.doctor.facts import Finding, error_of, gather_local, warning
from plait.model import fault_kinds
from plait.model.entities import LiveHost, Port, Problem

CHECKS = (
    "kernel",
    "disk",
    "switch",
    "underlay",
    "membership",
    "certificates",
    "conntrack",
    "endpoints",
    "docker",
)
REST_S = 5.0
CONFIRM_S = 1.0
REST_PER_PORT_S = 0.05
_SOURCE = "self-checks"


class SelfChecks(Part):
    """`load` reads the options anew, as the next start of the agent would. It raises ConfigError."""

    only_observes = True

    def __init__(self, engine: Engine, load: Callable[[], Config]) -> None:
        self._engine = engine
        self._load = load

    async def run(self) -> None:
        """Run for ever."""
        faults, before = self._engine.faults, set[str]()
        await asyncio.sleep(CONFIRM_S)  # The agent's start comes first.
        while True:
            found = [_problem(faults, check, finding) for check, finding in await self._examine()]
            rest_s = REST_S + REST_PER_PORT_S * self._engine.view.count(Port)
            faults.replace(_SOURCE, (each for each in found if _identity(each) in before))
            present = set(map(_identity, found))
            is_new, before = bool(present - before), present
            await asyncio.sleep(CONFIRM_S if is_new else rest_s)

    async def _examine(self) -> list[tuple[str, Finding]]:
        try:
            config = await asyncio.to_thread(self._load)
            facts = await gather_local(config, self._engine.view.all(LiveHost))
        except ConfigError as refusal:
            return [("options", error_of(f"its agent would not start again, {refusal}"))]
        except Exception as fault:  # A broken host may answer anything, and the agent has to go on.
            return [("options", warning(f"its self-checks have failed, {fault!r}", "run 'plait doctor'"))]
        return [each for each in await findings_of(CHECKS, facts) if not each[1].is_advice]


def _problem(faults: Faults, check: str, finding: Finding) -> Problem:
    fault = fault_kinds.SELF_CHECK(finding_of_the_doctor=finding.problem, remedy=finding.remedy)
    return replace(faults.problem(fault), is_warning=finding.severity == "warning", check=check)


def _identity(problem: Problem) -> str:
    """Return a problem's text without its counts, which may differ from one examination to the next."""
    return re.sub(r"\b[\d,]+\b", "", problem.text)
