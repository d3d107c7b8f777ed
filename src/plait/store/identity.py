"""The identity of a store: random, and remembered by each host for the store that its flows come from.

Three things distinguish a store from the one that a host knows:

    identity    random, written once by compare-and-swap: another store, or an emptied one, does not have it
    last write  the revision of the last durable write of this host: a store that was restored from an older
                backup lacks it, whatever its revision is by now
    revision    never falls in one store; a lower one shows lost changes of other hosts, too

Reads have to be linearizable: an answer is as new as anything that was known when the question was asked.
"""

from typing import ClassVar

import msgspec

from plait.model.checks import Invalid
from plait.model.cluster.copy_age import CopyAge
from plait.model.codec import decode
from plait.model.entities import Entity
from plait.store import keys
from plait.store.api import ABSENT, Snapshot, StoreError


class StoreIdentity(Entity, frozen=True, kw_only=True, gc=False):
    """A store's name for programs. `restored` is the id that it had before it was restored from a backup.

    `seal`: why it is frozen and accepts no writes, with the remedy (`frozen.py`).
    """

    kind: ClassVar[str] = "store identity"

    id: str
    restored: str | None = None
    seal: str | None = None


class HeldHost(Entity, frozen=True, kw_only=True, gc=False):
    """A host that does not follow this store, and why. `ports`: how many of its ports the store lacks.

    `doubled`: addresses of these ports that the store has given to other ports since.
    `copy`: the age of its standby copy, if it has one.
    """

    kind: ClassVar[str] = "held host"

    host: str
    reason: str
    ports: int = 0
    doubled: tuple[str, ...] = ()
    is_by_seal: bool = False
    copy: CopyAge | None = None


class FollowedStore(msgspec.Struct, frozen=True, kw_only=True):
    """The store that `host` follows: its identity, and the revisions of the last write and the last answer.

    Revisions count until the host boots again (`boot`): afterwards none of its endpoints runs any more, and a
    power cut may have taken the store's last commits with it.
    """

    id: str
    host: str
    boot: str
    written: int = ABSENT
    seen: int = ABSENT

    def here(self, host: str, boot: str) -> "FollowedStore":
        """Return what is valid on this host since this boot; a copied disk may bring another host's
        record."""
        return (
            self
            if (self.host, self.boot) == (host, boot)
            else FollowedStore(id=self.id, host=host, boot=boot)
        )


class StoreDifference(msgspec.Struct, frozen=True):
    """Why a store is not the known one.

    `is_rollback`: it is the known store, but at an earlier revision. `is_seal`: the store is frozen, and
    `reason` has the remedy.
    """

    reason: str
    is_rollback: bool = False
    is_seal: bool = False


def fence(host: str) -> tuple[str, str]:
    """The keys that `difference` needs."""
    return keys.STORE_IDENTITY, keys.written(host)


def identity_in(found: Snapshot) -> StoreIdentity | None:
    """The identity that the store has, if it has one. Raises StoreError if it can't be read."""
    item = found.items.get(keys.STORE_IDENTITY)
    try:
        return None if item is None else decode(StoreIdentity, item.value)
    except Invalid as error:
        raise StoreError(f"{keys.STORE_IDENTITY} is unreadable: {error}") from None


def difference(known: FollowedStore, found: Snapshot) -> StoreDifference | None:
    """Compare a store with the known one; `found` was read after all that is known. None: it is the same.

    Raises StoreError.
    """
    identity = identity_in(found)
    if identity is None:
        return StoreDifference("there is no store" if not found.revision else "it is new, or was emptied")
    if identity.id != known.id:
        return StoreDifference(
            "it was restored from an older backup" if identity.restored == known.id else "it is another store"
        )
    last_write = found.items.get(keys.written(known.host))
    if last_write is None and known.written:
        return StoreDifference("it was restored from a backup that was made before this host joined")
    if last_write is not None and last_write.revision < known.written:
        return StoreDifference(
            "it was restored from a backup that lacks this host's later writes", is_rollback=True
        )
    if found.revision < known.seen:
        return StoreDifference("it was restored from a backup that lacks the last changes", is_rollback=True)
    return sealed(identity)


def sealed(identity: StoreIdentity | None) -> StoreDifference | None:
    """Return why no host may follow a store, not even one that has accepted it."""
    return StoreDifference(identity.seal, is_seal=True) if identity and identity.seal else None
