"""Hosts without a running agent, and since when.

An agent's port reports stay in the store when it ends: from then on they may be outdated.

Rule 1: a health record means that an agent runs, since it goes with the agent's lease.
Rule 2: an agent that is stopped notes the time itself; if one dies, another host does
(`agent/report/hosts.py`).
"""

import time
from collections.abc import Iterable

import msgspec

from plait.model.codec import encode
from plait.model.entities import Host
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Conflict, KeyAt, Put, Reader, Store
from plait.store.reads import read_item, readable, reported

Silent = dict[str, float | None]
"""Silent hosts by name, and when their agents ended, in seconds since 1970; None: unknown."""


async def silent_among(store: Reader, hosts: Iterable[str]) -> Silent:
    """Return those of `hosts` that have no running agent."""
    names = sorted(set(hosts))
    if 2 * len(names) <= MAX_COMMIT_OPS:
        wanted = [key(name) for name in names for key in (keys.health, keys.inventory)]
        found = (await store.get(wanted)).items if wanted else {}
    else:
        health, inventory = await store.snapshots([keys.HEALTH, keys.INVENTORY])
        found = {**health.items, **inventory.items}
    silent: Silent = {}
    for name in names:
        if keys.health(name) not in found:
            item = found.get(keys.inventory(name))
            host = None if item is None else reported(Host, keys.inventory(name), item.value)
            silent[name] = None if host is None else host.silent_since
    return silent


async def note_silence(
    store: Store, host: str, since: float | None, *, on_purpose: bool = False, is_unattended: bool = False
) -> None:
    """Write when and how a host's agent ended, or that it runs (None). Raises StoreError.

    An earlier time stays, and so does an earlier purpose.
    """
    key = keys.inventory(host)
    while True:
        item = await read_item(store, key)
        if item is None or (before := reported(Host, key, item.value)) is None:
            return
        after = msgspec.structs.replace(
            before,
            silent_since=since and (before.silent_since or since),
            ended_on_purpose=since is not None and (before.ended_on_purpose or on_purpose),
            is_unattended=is_unattended,
        )
        if after == before:
            return
        outcome = await store.commit([KeyAt(key, item.revision)], [Put(key, encode(after))])
        # A conflict: the host's labels changed meanwhile, or another noted the same.
        if not isinstance(outcome, Conflict):
            return


async def has_ended_on_purpose(store: Reader, host: str) -> bool:
    """Return whether a host's agent was stopped, or the host shut out or deleted. Raises StoreError."""
    known = readable(Host, (await store.get([keys.inventory(host)])).items)
    return all(each.ended_on_purpose for each in known)


def since_text(since: float | None) -> str:
    """Like " since 2024-05-01 13:07:09 UTC", in the time zone here; "" if that is not known."""
    return "" if since is None else time.strftime(" since %Y-%m-%d %H:%M:%S %Z", time.localtime(since))


def utc_text(since: float | None) -> str | None:
    """Like "2024-05-01T11:07:09Z", for programs."""
    return None if since is None else time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(since))
