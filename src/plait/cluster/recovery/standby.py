"""Standby copies: the state of a cluster on a host's disk, below `<state_dir>/standby`.

    current.dump        the store after its last change
    daily-DATE.dump     the last copy of each of seven earlier days
    before-TIME.dump    the last copy of a store that this host no longer follows
    newer.dump          a copy with changes that a restored store has lost, until the operator decides

A copy is a dump whose header also has the cluster's membership, so `plait store load` reads it, too.
"""

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from plait.model.cluster.copy_age import CopyAge
from plait.model.cluster.membership import Recovery
from plait.model.formats import NewerFormat
from plait.net.disk.files import write_secret
from plait.runtime.input_file import document_text
from plait.store import keys
from plait.store.api import Reader, Snapshot, StoreError
from plait.store.identity import identity_in
from plait.store.moving import dump_file
from plait.store.moving.records import is_portable, portable

GENERATIONS = 7
MEMBERSHIP = (
    *(keys.SETTINGS, keys.PERMITS, keys.ADMITTED, keys.CONFINED, keys.HOSTS),
    *(keys.RECOVERY, keys.FORKS, keys.FORK_POLICIES, keys.LOSSES),
)


class Origin(msgspec.Struct, frozen=True):
    """`host` read the copy at `revision` and at `made_at`, after its commit at the revision `mark`.

    `changed`: the revision and the time of its first copy whose policy had the digest `policy`.
    """

    host: str = ""
    made_at: float = 0
    revision: int = 0
    mark: int = 0
    policy: str = ""
    changed: tuple[int, float] | None = None

    @property
    def changed_at(self) -> float:
        """The date of the content. A copy without `changed` has only that of its writing."""
        return self.changed[1] if self.changed else self.made_at

    def is_later_than(self, other: "Origin") -> bool:
        if self.changed and other.changed and self.policy != other.policy:
            return self.changed_at > other.changed_at
        return self.made_at > other.made_at


class _Header(msgspec.Struct):
    """The fields that a plain dump lacks."""

    origin: Origin = Origin()
    membership: dict[str, bytes] = {}
    membership_sha256: str = dump_file.digest_of({})


class Copy(msgspec.Struct, frozen=True):
    """The records of the store with the identity `store`. A plain dump has no membership."""

    store: str | None
    records: Mapping[str, bytes]
    membership: Mapping[str, bytes]
    origin: Origin

    @property
    def recovery(self) -> Recovery:
        return msgspec.json.decode(self.membership.get(keys.RECOVERY, b"{}"), type=Recovery)

    @property
    def age(self) -> CopyAge:
        origin = self.origin
        revision = origin.changed[0] if origin.changed else origin.revision
        return CopyAge(term=self.recovery.term, revision=revision, policy=origin.policy)

    @property
    def digest(self) -> str:
        """A digest of the records that agents would not write again."""
        lasting = {key: value for key, value in self.records.items() if not key.startswith(_OF_AGENTS)}
        return dump_file.digest_of(lasting)


_OF_AGENTS = (*keys.REPORTS, keys.INVENTORY, keys.MESH)


def is_copied(key: str) -> bool:
    return is_portable(key) or key.startswith(MEMBERSHIP)


def copy_of(snapshot: Snapshot, origin: Origin | None = None) -> Copy:
    """Return the copy of a snapshot of the whole store. Raises StoreError."""
    identity = identity_in(snapshot)
    membership = {key: item.value for key, item in snapshot.items.items() if key.startswith(MEMBERSHIP)}
    return Copy(identity.id if identity else None, portable(snapshot), membership, origin or Origin())


def encode(copy: Copy) -> bytes:
    membership = dict(copy.membership)
    header = msgspec.json.encode(_Header(copy.origin, membership, dump_file.digest_of(membership)))
    plain = dump_file.encode(dump_file.Dump(copy.store, copy.records))
    return plain.replace(b"}\n", b"," + header[1:] + b"\n", 1)


def read(file: Path) -> Copy:
    """Return a standby copy or a dump. Raises OSError, NewerFormat, and StoreError unless it is whole."""
    with file.open("rb") as opened:
        data = document_text(dump_file.content_of(opened, str(file)), "replace").encode()
    dump = dump_file.decode(data, str(file))
    with suppress(msgspec.DecodeError):
        header = msgspec.json.decode(data.partition(b"\n")[0], type=_Header)
        if dump_file.digest_of(header.membership) == header.membership_sha256:
            return Copy(dump.store, dump.records, header.membership, header.origin)
    raise StoreError(f"{file} is damaged in line 1", "name another copy")


class Comparison(msgspec.Struct, frozen=True):
    """A store beside a copy: whether it is the same store, a later recovery, and known to lack changes."""

    is_same: bool
    is_successor: bool
    lacks_changes: bool


async def compare(store: Reader, copy: Copy) -> Comparison:
    """Compare a store with a copy. Raises StoreError."""
    mark = keys.standby(copy.origin.host)
    snapshot, marks, recoveries = await store.snapshots([keys.STORE_IDENTITY, mark, keys.RECOVERY])
    identity = identity_in(snapshot)
    if (identity.id if identity else None) == copy.store:
        is_unmarked = mark in marks.items and marks.items[mark].revision < copy.origin.mark
        return Comparison(True, False, is_unmarked or snapshot.revision < copy.origin.revision)
    item = recoveries.items.get(keys.RECOVERY)
    last = Recovery() if item is None else msgspec.json.decode(item.value, type=Recovery)
    is_later = last.source == copy.store and copy.origin.revision > last.revision
    lacks = is_later and copy.origin.host not in last.lost and copy.digest != last.digest
    return Comparison(False, last.term > copy.recovery.term, lacks)


async def age_beside(store: Reader, origin: Origin, age: CopyAge) -> CopyAge:
    """Return a copy's age with `is_ahead`: the store lacks its first commit. Raises StoreError."""
    mark = keys.standby(origin.host)
    items = (await store.get([mark, keys.RECOVERY])).items
    if (
        keys.RECOVERY in items
        and msgspec.json.decode(items[keys.RECOVERY].value, type=Recovery).term > age.term
    ):
        return age  # A recovery begins without marks.
    return msgspec.structs.replace(age, is_ahead=mark not in items or items[mark].revision < origin.mark)


class Copies:
    """The files of one host. Methods block, and raise OSError."""

    def __init__(self, state_dir: Path) -> None:
        self.folder = state_dir / "standby"
        self.current = self.folder / "current.dump"
        self.newer = self.folder / "newer.dump"

    def read_current(self) -> Copy | None:
        """Return the current copy; None if there is none that this version can read."""
        with suppress(OSError, StoreError, NewerFormat):
            return read(self.current)
        return None

    def write(self, content: bytes, now: float) -> None:
        """Replace the current copy, which stays as a daily one if it is from another day."""
        with suppress(FileNotFoundError, FileExistsError):
            if (day := _day(self.current.stat().st_mtime)) != _day(now):
                os.link(self.current, self.folder / f"daily-{day}.dump")
        for draft in self.folder.glob(f".{self.current.name}.*"):  # A killed agent has left it.
            draft.unlink()
        write_secret(self.current, content)
        for kind in ("daily", "before"):
            for file in sorted(self.folder.glob(f"{kind}-*.dump"))[:-GENERATIONS]:
                file.unlink()

    def set_aside(self, file: Path | None = None) -> None:
        """Rename a copy [default: the current one] by the time at which it was written, if it exists."""
        file = file or self.current
        with suppress(FileNotFoundError):
            file.replace(self.aside(file))

    def aside(self, file: Path) -> Path:
        """Return the name that `set_aside` gives a copy."""
        return self.folder / time.strftime("before-%Y-%m-%dT%H%M%S.dump", time.gmtime(file.stat().st_mtime))

    def keep_as_newer(self) -> None:
        self.set_aside(self.newer)
        self.current.replace(self.newer)


def _day(moment: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(moment))
