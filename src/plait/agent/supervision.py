"""Runs a part, and starts it again after an exception if it only observes."""

import asyncio

import structlog

from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.model import fault_kinds

log = structlog.get_logger("plait.agent")

RESTART_AFTER_S = 10.0
WELL_AFTER_S = 60.0


async def run_part(part: Part, faults: Faults) -> None:
    """Run until the part returns. A failure is in `faults` until the part has run for `WELL_AFTER_S`."""
    if not part.only_observes:
        return await part.run()
    name, logged = type(part).__name__, ""
    source = f"failure of {name}"
    while True:
        clearing = asyncio.get_running_loop().call_later(WELL_AFTER_S, faults.clear, source)
        try:
            return await part.run()
        except Exception as error:
            clearing.cancel()
            if logged != (logged := repr(error)):
                log.exception("part failed, the agent goes on", part=name)
            faults.set(source, fault_kinds.FAILED_OBSERVER(part=name, error=logged))
        await asyncio.sleep(RESTART_AFTER_S)
