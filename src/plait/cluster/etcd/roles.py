"""The etcd roles that limit a host's access, as a pure function of the host's admission.

    manager     writes everything: its disk has the CA's key anyway
    member      writes intent, as Docker's plugin and commands do; no host's records, nothing of the managers
    host:NAME   writes the records of that host; a confined host has only this role

All hosts read everything, except that confined ones lack `HIDDEN`. etcd grants ranges of keys, so the host's
name comes first in its own keys.
"""

from collections.abc import Collection

from plait.cluster.etcd.key_ranges import (
    HIDDEN,
    OF_HOSTS,
    OF_MANAGERS,
    confined_keys,
    member_keys,
    own_folders,
)
from plait.cluster.pki import certificates
from plait.model.cluster.membership import Admission
from plait.store import keys
from plait.store.etcd.admin import Range
from plait.store.limits import after_prefix

MANAGER, MEMBER = "manager", "member"


def shared() -> dict[str, set[Range]]:
    """Return the permissions of the roles that several hosts have."""
    return {MANAGER: _all_but(()), MEMBER: _all_but((*OF_MANAGERS, *OF_HOSTS))}


def own(member: Admission) -> set[Range]:
    """Return the permissions of a host's own role."""
    hidden = HIDDEN if member.reads_by_manager else ()
    reading = _around(hidden, is_writable=False) if member.is_confined else set()
    if member.is_read_only:
        return reading
    single = confined_keys(member.host) if member.is_confined else member_keys(member.host)
    return {
        *reading,
        *(Range(key, key + "\0", is_writable=True) for key in single),
        *(Range(folder, _after(folder), is_writable=True) for folder in own_folders(member.host)),
    }


def of(member: Admission) -> set[str]:
    """Return the roles of a member's user."""
    if member.is_manager:
        return {MANAGER}
    if member.is_confined:
        return {certificates.HOST + member.host}
    return {MEMBER, certificates.HOST + member.host}


def _all_but(read_only: Collection[str]) -> set[Range]:
    """Return disjoint ranges that cover all of Plait's keys, and are writable except for these prefixes."""
    return _around(read_only, is_writable=True) | {
        Range(prefix, _after(prefix), is_writable=False) for prefix in read_only
    }


def _around(prefixes: Collection[str], *, is_writable: bool) -> set[Range]:
    """Return the ranges of all of Plait's keys that have none of these prefixes."""
    firsts = keys.ROOT, *map(_after, sorted(prefixes))
    ends = *sorted(prefixes), _after(keys.ROOT)
    return {Range(first, end, is_writable) for first, end in zip(firsts, ends, strict=True)}


def _after(prefix: str) -> str:
    end = after_prefix(prefix)
    assert end is not None
    return end
