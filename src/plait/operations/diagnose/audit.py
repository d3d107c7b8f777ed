"""`plait audit`."""

from plait.intent import audit as find_faults
from plait.operations.operation import Context, operation
from plait.operations.results import Result


@operation("audit", "plait audit")
async def audit(context: Context) -> Result[list[str]]:
    """Look for leaked, missing or duplicate claims in the store, and for states of deleted ports.

    Exit code 0 if there are none, 3 otherwise. Run it while nothing changes: half-done changes look wrong.
    """
    faults = await find_faults(context.store)
    return Result(faults, faults or ["nothing is leaked, missing or duplicated"], code=3 if faults else 0)
