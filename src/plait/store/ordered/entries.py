"""The entries of a list, in MessagePack. Fields are stored by position: add new ones last, with defaults."""

import msgspec

from plait.store.api import LeaseId, Revision
from plait.store.contents import Row
from plait.store.remote.arguments import FlatCompare, FlatWrite


class _Tagged(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Stored with the name of its class."""


class Commit(_Tagged, frozen=True):
    """A transaction, which each client evaluates."""

    compares: list[FlatCompare]
    writes: list[FlatWrite]


class Renew(_Tagged, frozen=True):
    """Renew a lease; with `ttl_s`, grant it. `unix_s` is the holder's clock, for diagnosis.

    `short_ttl_s` and `has_pulses`: see `Lease`.
    """

    lease: LeaseId
    unix_s: float
    ttl_s: float | None = None
    short_ttl_s: float | None = None
    has_pulses: bool = False


class Revoke(_Tagged, frozen=True):
    """End a lease; with `renewed`, only if its last renewal has that position."""

    lease: LeaseId
    renewed: int | None = None


class Part(_Tagged, frozen=True):
    """One of `count` parts of a compressed `Checkpoint`, which replaces the entries up to `as_of`."""

    checkpoint: int
    as_of: int
    count: int
    data: bytes


Request = Commit | Renew | Revoke | Part


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """`id` is random. The writer recognises its request by it, and it is the stamp of a commit.

    `seen`: the position up to which the writer had read the list, and the digest of the ids up to there.
    """

    id: int
    request: Request
    seen: tuple[int, int] | None = None


class Lease(msgspec.Struct, frozen=True, array_like=True):
    """A lease with the position and the holder's time of its last renewal in the list.

    It ends `ttl_s` after that at the latest, and `short_ttl_s` after any renewal, if that is set. With
    `has_pulses`, further renewals are pulses.
    """

    ttl_s: float
    renewed: int
    unix_s: float
    short_ttl_s: float | None = None
    has_pulses: bool = False

    @property
    def life_s(self) -> float:
        """The time to live that the holder asked for."""
        return self.short_ttl_s or self.ttl_s


class Checkpoint(msgspec.Struct, frozen=True, array_like=True):
    """A whole store. `stamps` are those of its last commits; for `digest` see `Entry`."""

    revision: Revision
    stamps: list[int]
    leases: dict[LeaseId, Lease]
    rows: list[Row]
    digest: int | None = None
