"""Requests that hosts replace their keys of the mesh. Each host's agent does the work.

A request names the key to replace. So it is fulfilled once the host has another key, and is never deleted.
"""

from collections.abc import Collection

import msgspec

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.errors import InUse, NotFound, some
from plait.model.codec import decode, encode
from plait.model.mesh import KEY_COMPONENT, KeyRequest, MeshHost
from plait.store import keys
from plait.store.api import Put, Reader, Store


class HostKey(msgspec.Struct, frozen=True, kw_only=True):
    """A host's record in the mesh. `problem`: why its key can't change, as its agent reports."""

    record: MeshHost
    is_alive: bool = False
    has_agent: bool = False
    is_requested: bool = False
    problem: str = ""


async def host_keys(store: Reader) -> dict[str, HostKey]:
    """Return the keys of all hosts in the mesh, by name."""
    states = {state.host.name: state for state in await host_states(store)}
    parts, requests = await store.snapshots([keys.MESH, keys.REKEY])
    requested = {decode(KeyRequest, item.value).public_key for item in requests.items.values()}
    records = (decode(MeshHost, item.value) for _, item in sorted(parts.items.items()))
    return {each.name: _host_key(each, states.get(each.name), requested) for each in records}


async def request_keys(store: Store, hosts: Collection[str] | None, *, force: bool) -> list[str]:
    """Ask these hosts (None: all that can) for new keys, and return their names.

    Raises NotFound, and InUse if older agents prevent it.
    """
    known = await host_keys(store)
    if not known:
        raise NotFound("no host encrypts, so none has a key", "see docs/how-to/encryption.md")
    older = {name for name, key in known.items() if not key.record.has_detours}
    chosen = sorted(known.keys() - older if hosts is None else set(hosts))
    for name in chosen:
        if name not in known:
            raise NotFound(
                f"host {name!r} has no WireGuard key", "'plait host keys' shows the hosts that have one"
            )
        if name in older:
            raise InUse(f"the agent of host {name!r} is too old to change its key", "upgrade it")
    if not force and (living := [name for name in older if known[name].is_alive]):
        problem = f"{some('host', living)} with an older agent would lose packets for some seconds"
        raise InUse(problem, "upgrade first, or add --force")
    for name in chosen:
        request = KeyRequest(public_key=known[name].record.public_key, force=force)
        await store.commit([], [Put(keys.rekey(name), encode(request))])
    return chosen


def _host_key(record: MeshHost, state: HostState | None, requested: Collection[str]) -> HostKey:
    health = None if state is None else state.health
    reported = dict(health.components if health else ()).get(KEY_COMPONENT, "ok")
    return HostKey(
        record=record,
        is_alive=state is not None and state.alive,
        has_agent=health is not None,
        is_requested=record.public_key in requested,
        problem="" if reported == "ok" else reported,
    )
