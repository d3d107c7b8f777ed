"""The etcd roles that limit a host's access, as a pure function of the host's admission.

    manager     writes everything: its disk has the CA's key anyway
    member      writes intent, as Docker's plugin and commands do; no host's records, nothing of the managers
    host:NAME   writes the records of that host; a confined host has only this role
    host        for hosts of an earlier version, which write `reach/` themselves: as member, and all records

All hosts read everything. etcd grants ranges of keys, so the host's name comes first in its own keys.
"""

from collections.abc import Iterable

from plait.cluster.etcd.key_ranges import OF_HOSTS, OF_MANAGERS, confined_keys, member_keys, own_folders
from plait.cluster.pki import certificates
from plait.model.membership import Admission
from plait.store import keys
from plait.store.etcd.admin import Range
from plait.store.limits import after_prefix

MANAGER, MEMBER, EARLIER = "manager", "member", "host"


def shared() -> dict[str, set[Range]]:
    """Return the permissions of the roles that several hosts have."""
    return {
        MANAGER: _all_but(()),
        MEMBER: _all_but((*OF_MANAGERS, *OF_HOSTS)),
        EARLIER: _all_but(OF_MANAGERS),
    }


def own(member: Admission) -> set[Range]:
    """Return the permissions of a host's own role."""
    reading = {Range(keys.ROOT, _after(keys.ROOT), is_writable=False)} if member.is_confined else set()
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
    return {MEMBER, certificates.HOST + member.host} if member.is_limited else {EARLIER}


def _all_but(read_only: Iterable[str]) -> set[Range]:
    """Return disjoint ranges that cover all of Plait's keys, and are writable except for these prefixes."""
    ranges, first = set(), keys.ROOT
    for prefix in sorted(read_only):
        ranges |= {Range(first, prefix, is_writable=True), Range(prefix, _after(prefix), is_writable=False)}
        first = _after(prefix)
    return ranges | {Range(first, _after(keys.ROOT), is_writable=True)}


def _after(prefix: str) -> str:
    end = after_prefix(prefix)
    assert end is not None
    return end
