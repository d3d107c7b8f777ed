"""The checks that an agent repeats on its own host, so that `plait status` shows their findings everywhere.

Rule 1: they read no store, send no packet, and fix nothing.
Rule 2: a finding is reported when two examinations in a row have it, because one may meet a change half done.
Rule 3: an examination costs more with each port, and so the pause after it grows, too.
Rule 4: the host's links and routes and the switch's database are read again only after a notice of a change.
"""

import asyncio
import socket
from collections.abc import Callable

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.options.option import ConfigError
from plait.agent.part import Part
from plait.doctor.examination import findings_of
from plait.doctor.facts import Listings, gather_local
from plait.doctor.faults import CHECKS_FAILED, OPTIONS_REFUSED
from plait.doctor.switch_database import DatabaseReader
from plait.model.entities import LiveHost, Port, Problem
from plait.model.health.fault_kinds import LAST_VALID_OPTIONS
from plait.model.health.faults import Fault
from plait.net.ip import netlink
from plait.runtime.tasks import closed_after

CHECKS = (
    "kernel",
    "disk",
    "switch",
    "former-backend",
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
    """`load` reads the options anew, as the next start of the agent would.

    `check_files` returns the faults of the configuration files. Both raise ConfigError.
    """

    only_observes = True

    def __init__(
        self, engine: Engine, load: Callable[[], Config], check_files: Callable[[], list[Fault]] = list
    ) -> None:
        self._check_files = check_files
        self._engine = engine
        self._load = load
        self._listings: Listings = {}
        self._database = DatabaseReader()

    async def run(self) -> None:
        """Run for ever."""
        self._listings.clear()
        with netlink.subscribe() as notices:
            async with closed_after(self._database):
                await self._repeat(notices)

    async def _repeat(self, notices: socket.socket) -> None:
        faults, before = self._engine.faults, set[tuple[str, str]]()
        await asyncio.sleep(CONFIRM_S)  # The agent's start comes first.
        while True:
            if netlink.drain(notices):
                self._listings.clear()
            found = [replace(faults.problem(fault), check=check) for check, fault in await self._examine()]
            rest_s = REST_S + REST_PER_PORT_S * self._engine.view.count(Port)
            faults.replace(_SOURCE, (each for each in found if _identity(each) in before))
            present = set(map(_identity, found))
            is_new, before = bool(present - before), present
            await asyncio.sleep(CONFIRM_S if is_new else rest_s)

    async def _examine(self) -> list[tuple[str, Fault]]:
        try:
            facts = await gather_local(self._load(), self._engine.view.all(LiveHost), self._database)
            of_options = [("options", fault) for fault in self._check_files()]
        except ConfigError as refusal:
            at_start = LAST_VALID_OPTIONS(refusal=refusal).text
            if any(problem.text == at_start for problem in self._engine.faults.reported):
                return []
            return [("options", OPTIONS_REFUSED.quoting(refusal, after="its options are invalid, "))]
        except Exception as error:  # A broken host may answer anything, and the agent has to go on.
            return [("options", CHECKS_FAILED(error=error))]
        facts.listings = self._listings
        findings = await findings_of(CHECKS, facts)
        return of_options + [(check, finding.fault) for check, finding in findings if not finding.is_advice]


def _identity(problem: Problem) -> tuple[str, str]:
    """The text is no part of it, because its counts differ from one examination to the next."""
    return problem.code, problem.subject
