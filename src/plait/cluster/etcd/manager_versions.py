"""Bound users and narrowed roles need version 0.6.0 on all managers, because each one writes them."""

from plait.intent.lookup.known_hosts import older_agents
from plait.model.cluster.membership import Admission
from plait.model.entities import LiveHost
from plait.store import keys, screened
from plait.store.api import Reader
from plait.store.reads import read_all, readable


async def older_managers(store: Reader) -> list[str]:
    """Return the managers whose agents have a version before 0.6.0."""
    older = await older_agents(store)
    members = readable(Admission, await read_all(store, map(keys.admitted, older)))
    return [member.host for member in members if member.is_manager]


async def can_read_by_manager(store: Reader, host: str) -> bool:
    """Whether a confined host would keep working if etcd hid secrets from it."""
    live = readable(LiveHost, await screened.read(store, [keys.host(host)]))
    return any(agent.is_upgraded for agent in live) and not await older_managers(store)
