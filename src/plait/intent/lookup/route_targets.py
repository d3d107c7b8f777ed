"""The check of the route targets that a network or router is to get."""

from collections.abc import Sequence

from msgspec import UnsetType

from plait.intent.lookup.known_hosts import refuse_older_agents
from plait.model.border import READS_WILDCARDS
from plait.model.route_targets import is_wildcard
from plait.store.api import Reader


async def check_targets(
    store: Reader, project: str, *, imports: Sequence[str] | UnsetType, exports: Sequence[str] | UnsetType
) -> None:
    """Raise IntentError if an agent could not read the targets."""
    imported, exported = (() if isinstance(given, UnsetType) else given for given in (imports, exports))
    if any(map(is_wildcard, (*imported, *exported))):
        await refuse_older_agents(store, READS_WILDCARDS, "read a route target with '*'", project=project)
