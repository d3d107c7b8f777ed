"""Dump a store, load a dump, and move a running cluster. All functions raise StoreError.

Rule 1: a target is frozen until it is complete and was read back, so no host follows half a store.
Rule 2: a source is frozen before it is read for the last time, so each acknowledged write arrives.
Rule 3: after an interruption at any point the same call resumes. The later of two calls fences the earlier.
Rule 4: hosts that have moved and hosts that have not can still reach each other. A frozen store counts as
unavailable, and the target has the live records of all hosts under a lease.
"""

from collections.abc import Iterable
from typing import NamedTuple
from uuid import uuid4

from msgspec.structs import replace

from plait.model.codec import encode
from plait.store import keys, screened
from plait.store.api import (
    Committed,
    Delete,
    KeyAt,
    Put,
    Revision,
    Snapshot,
    Store,
    StoreError,
    Write,
)
from plait.store.identity import HeldHost, StoreIdentity, identity_in
from plait.store.moving.dump_file import Dump
from plait.store.moving.records import MERGED, Records, commits, delta, has_intent, is_unused, portable
from plait.store.reads import as_read, below, readable

FILLING = "this store is not filled yet: let 'plait store copy' or 'plait store load' finish, or run it again"


class CopyResult(NamedTuple):
    """The number of records in the source, and the hosts that may follow the target."""

    records: int
    hosts: list[str]


async def dump(store: Store) -> Dump:
    """Return the store as of one revision."""
    found = await store.snapshot(keys.ROOT)
    if _seal_of(found) == FILLING:
        raise StoreError(FILLING)
    identity = identity_in(found)
    return Dump(identity.id if identity else None, portable(found), found.revision)


async def load(store: Store, backup: Dump) -> None:
    """Fill a store that has no intent. Hosts follow it after `plait store accept`: a backup may be old."""
    target = await _Target.claim(store)
    await target.fill(backup.records)
    await target.open(restored=backup.store)


async def copy(source: Store, store: Store, *, name: str, grace_s: float) -> CopyResult:
    """Move all of `source` into `store`, which has no intent and is shown as `name`.

    Hosts that are alive now count as alive there for `grace_s`, or until their agents have arrived.
    """
    moved = f"this store has moved to {name}: set option store to that, and restart agents and servers"
    found = await source.snapshot(keys.ROOT)
    _check_source(found, moved)
    target = await _Target.claim(store)
    # Most records are copied while the source still takes writes.
    await target.fill({key: value for key, value in portable(found).items() if not key.startswith(MERGED)})
    await target.keep_hosts(found, grace_s)
    try:
        await _seal(source, found, moved)
        found = await source.snapshot(keys.ROOT)
        await target.fill(portable(found))
        await target.keep_hosts(found, grace_s)
        hosts = _followers(found)
        await target.write(Put(keys.accepted(host), target.identity.id.encode()) for host in hosts)
        after = await source.snapshot(keys.ROOT)
        if _seal_of(after) != moved or portable(after) != portable(found):
            raise StoreError(
                "the source has changed although it is frozen", "stop older versions of Plait that use it"
            )
        await target.open()
    except StoreError as error:
        raise StoreError(
            f"{error}; then copy again, or unfreeze the source with 'plait store reopen'"
        ) from error
    return CopyResult(len(portable(found)), hosts)


async def reopen(store: Store) -> bool:
    """Unfreeze a store that was copied; False if it is not frozen."""
    found = await store.get([keys.STORE_IDENTITY, keys.SEALED])
    if (seal := _seal_of(found)) == FILLING:
        raise StoreError(FILLING)
    if seal is not None:
        await _seal(store, found, None)
    return seal is not None


class _Target:
    """A store that this call has frozen, and that only this call may write."""

    def __init__(self, store: Store, identity: StoreIdentity, sealed_at: Revision) -> None:
        self.identity = identity
        self._store = store
        self._fence = KeyAt(keys.SEALED, sealed_at)

    @classmethod
    async def claim(cls, store: Store) -> "_Target":
        found = await store.snapshot(keys.ROOT)
        if _seal_of(found) == FILLING:
            return cls(store, *await _seal(store, found, FILLING))
        if _seal_of(found) is None and is_unused(found):
            target = cls(store, *await _seal(store, found, FILLING))
            # A command may have written between the read and the freeze.
            if is_unused(await store.snapshot(keys.ROOT)):
                return target
            await target.open()
        raise StoreError("the target has networks or other records already", "name an empty database")

    async def fill(self, records: Records) -> None:
        await self.write(delta(records, await self._store.snapshot(keys.ROOT)))
        if differing := delta(records, await self._store.snapshot(keys.ROOT)):
            raise StoreError(
                f"{differing[0].key} has changed in the target", "stop other programs that use it"
            )

    async def keep_hosts(self, source: Snapshot, grace_s: float) -> None:
        """Write the live records of hosts, as an agent does that is stopped on purpose."""
        present = (await self._store.snapshot(keys.HOSTS)).items
        if missing := [key for key in source.items if key.startswith(keys.HOSTS) and key not in present]:
            lease = await self._store.grant(grace_s)
            await self.write(Put(key, source.items[key].value, lease) for key in missing)

    async def open(self, *, restored: str | None = None) -> None:
        await self.write(_sealing(replace(self.identity, restored=restored), None))

    async def write(self, writes: Iterable[Write]) -> None:
        for portion in commits(writes):
            if not isinstance(await self._store.commit([self._fence], portion), Committed):
                raise StoreError("another command is filling the target", "let it finish")


def _check_source(found: Snapshot, moved: str) -> None:
    if (seal := _seal_of(found)) not in (None, moved):
        raise StoreError(f"the source is frozen, {seal}")
    if not has_intent(found):
        raise StoreError("the source has no networks or other records", "check the order, FROM and then TO")
    if keys.SETTINGS in found.items:
        raise StoreError(
            "the source is run by 'plait cluster', whose hosts can use no other store",
            "export its records by 'plait store dump'",
        )


def _followers(source: Snapshot) -> list[str]:
    """Return the hosts of a frozen store, except those that had refused it before: it lacks their ports."""
    hosts = (key.removeprefix(keys.INVENTORY) for key in source.items if key.startswith(keys.INVENTORY))
    held = readable(HeldHost, below(screened.among(source.items), keys.HELD))
    return sorted(set(hosts) - {each.host for each in held if not each.is_by_seal})


def _seal_of(found: Snapshot) -> str | None:
    item = found.items.get(keys.SEALED)
    return None if item is None else item.value.decode(errors="replace")


def _sealing(identity: StoreIdentity, seal: str | None) -> list[Write]:
    for_frontends = Delete(keys.SEALED) if seal is None else Put(keys.SEALED, seal.encode())
    return [for_frontends, Put(keys.STORE_IDENTITY, encode(replace(identity, seal=seal)))]


async def _seal(store: Store, found: Snapshot, seal: str | None) -> tuple[StoreIdentity, Revision]:
    """Freeze or unfreeze the store, if its identity is still as in `found`."""
    identity = identity_in(found) or StoreIdentity(id=str(uuid4()))
    outcome = await store.commit([as_read(found.items, keys.STORE_IDENTITY)], _sealing(identity, seal))
    if not isinstance(outcome, Committed):
        raise StoreError("another command has frozen or replaced the store meanwhile", "see 'plait status'")
    return identity, outcome.revision
