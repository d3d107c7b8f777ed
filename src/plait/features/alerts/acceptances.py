"""Changing the stored acceptances, for `plait problem` and `plait maintenance`."""

import time
from collections.abc import Callable

from plait.features.alerts.journal import MAX_AGE_S
from plait.intent.commit.transactions import Failed, Plan, carry_out
from plait.intent.errors import IntentError
from plait.model.checks import control_character
from plait.model.codec import encode
from plait.model.health.accepted_problems import Acceptance, AcceptedProblems
from plait.operations.operation import UsageError
from plait.store import keys
from plait.store.api import Delete, Put, Store
from plait.store.reads import read_object

MAX_ACCEPTED, MAX_TEXT = 200, 300
LONGEST_MAINTENANCE_S = 30 * 86400

InForce = dict[tuple[str, str], Acceptance]
"""Acceptances by code and object."""


def check_texts(*texts: str) -> None:
    """Raise UsageError for a text that an acceptance can't have."""
    for text in texts:
        if not 0 < len(text) <= MAX_TEXT:
            raise UsageError(
                f"{text[:40]!r} can't be stored", f"write one line of 1 to {MAX_TEXT} characters"
            )
        if control := control_character(text):
            raise UsageError(f"{text[:40]!r} is not one line of text", f"remove the character {control!r}")


async def change(store: Store, edit: Callable[[InForce], Acceptance]) -> Acceptance:
    """Let `edit` change the acceptances in force, and return its result. Raises IntentError, StoreError."""
    key = keys.ACCEPTED_PROBLEMS

    async def plan(failed: Failed) -> Plan[Acceptance]:
        stored, unchanged = await read_object(store, AcceptedProblems, key)
        before, now = stored or AcceptedProblems(), time.time()
        acceptances = {(entry.code, entry.object): entry for entry in before.in_force(now)}
        result = edit(acceptances)
        if len(acceptances) > MAX_ACCEPTED:
            raise IntentError(f"{MAX_ACCEPTED} problems are accepted", "run 'plait problem unaccept' first")
        after = before.replaced(tuple(acceptances.values()), now, kept_s=MAX_AGE_S)
        return Plan(result, [unchanged], [Put(key, encode(after)) if after.acceptances else Delete(key)])

    return await carry_out(store, plan, "the list of accepted problems")
