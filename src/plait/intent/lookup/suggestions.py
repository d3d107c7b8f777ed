"""Suggestions for a name that no object has. Only people need them: other callers pay no read."""

from contextlib import suppress

from plait.intent.errors import NotFound
from plait.intent.lookup.listing import external_networks
from plait.model.typos import did_you_mean
from plait.store import keys
from plait.store.api import Reader, StoreError

_MOST = 20_000
"""Names that are read at once. Of more, also those that begin like the wrong one are compared."""


async def with_suggestion(store: Reader, project: str, error: NotFound) -> NotFound:
    """Return the error with the closest names before its remedy: the project's, or external networks."""
    sought = error.sought
    if sought is None or sought.project not in (None, project):
        return error
    known: set[str] = set()
    with suppress(StoreError):
        for prefix in sought.prefixes:
            for beginning in ("", sought.name[: len(sought.name) // 2]):
                found = (await store.first(prefix + beginning, _MOST)).items
                known.update(key.removeprefix(prefix) for key in found)
                if len(found) < _MOST:
                    break
        if keys.name.prefix("network", project) in sought.prefixes:
            for network in await external_networks(store):
                if network.name == sought.name:
                    return NotFound(
                        error.problem,
                        f"for a gateway, floating IP or published port, name the external network "
                        f"'{network.project}/{network.name}'",
                    )
    question = did_you_mean(sought.name, known)
    return NotFound(error.problem, f"{question} {error.way_out}") if question else error
