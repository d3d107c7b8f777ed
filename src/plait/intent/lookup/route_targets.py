"""The check of the route targets that a network or router is to get."""

from collections.abc import Sequence

from msgspec import UnsetType

from plait.intent.lookup.known_hosts import refuse_older_agents
from plait.model.border import MAX_TARGETS, READS_WILDCARDS, is_wildcard
from plait.model.checks import Invalid
from plait.store.api import Reader


async def check_targets(
    store: Reader, project: str, *, imports: Sequence[str] | UnsetType, exports: Sequence[str] | UnsetType
) -> None:
    """Raise Invalid if no route could carry the targets, and IntentError if an agent could not read them."""
    imported, exported = (() if isinstance(given, UnsetType) else given for given in (imports, exports))
    if (count := len(set(exported))) > MAX_TARGETS:
        problem = f"{count} route targets fit into no BGP message"
        raise Invalid(problem, f"export at most {MAX_TARGETS}, or name all leaves as '*:VNI'")
    if any(map(is_wildcard, (*imported, *exported))):
        await refuse_older_agents(store, READS_WILDCARDS, "read a route target with '*'", project=project)
