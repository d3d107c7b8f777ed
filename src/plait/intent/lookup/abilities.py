"""Refusing intent that an agent of an earlier version would not obey."""

from plait.intent.errors import IntentError, some
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import decode_all


async def refuse_older_agents(
    store: Reader, ability: str, wish: str, *, host: str | None = None, way_out: str = "upgrade it first"
) -> None:
    """Raises IntentError if a living host, or only `host`, lacks an ability (`LiveHost.abilities`).

    `wish` completes "can't …".
    """
    found = (await store.snapshot(keys.HOSTS) if host is None else await store.get([keys.host(host)])).items
    hosts = decode_all(LiveHost, found)
    older = sorted(each.name for each in hosts if ability not in each.abilities)
    if older:
        raise IntentError(f"the agent of {some('host', older)} can't {wish} yet", way_out)
