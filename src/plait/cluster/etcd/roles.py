"""The etcd roles that limit a host's access, as a pure function of the host's admission.

    manager     writes everything: its disk has the CA's key anyway
    member      writes intent, as Docker's plugin and commands do; no host's records, nothing of the managers
    host:NAME   writes the records of that host
    host        for hosts of an earlier version, which write `reach/` themselves: as member, and all records

All hosts read everything. etcd grants ranges of keys, so the host's name comes first in its own keys.
"""

from collections.abc import Iterable

from plait.cluster.pki import certificates
from plait.model.membership import Admission
from plait.store import keys
from plait.store.etcd.admin import Range
from plait.store.limits import after_prefix

MANAGER, MEMBER, EARLIER = "manager", "member", "host"

OF_MANAGERS = (
    keys.CLUSTER,
    keys.ADMITTED,
    keys.POOL,
    keys.ROOT + "api/",
    keys.REKEY,
    keys.ROOT + "observation/",
    keys.SEALED,
    keys.ETCD_RESTART,
)
"""Prefixes that only managers write."""
_KEY_PER_HOST = (keys.HOSTS, keys.HEALTH, keys.MESH, keys.WRITTEN, keys.HELD)
_FOLDER_PER_HOST = (keys.STATUSES, keys.ANNOUNCED, keys.OBSERVED, keys.HOST_REPORTS)
OF_HOSTS = (*_KEY_PER_HOST, *_FOLDER_PER_HOST, keys.REACH)
"""Prefixes of the hosts' records. Managers write `reach/` for the members (`reports.py`)."""


def shared() -> dict[str, set[Range]]:
    """Return the permissions of the roles that several hosts have."""
    return {
        MANAGER: _all_but(()),
        MEMBER: _all_but((*OF_MANAGERS, *OF_HOSTS)),
        EARLIER: _all_but(OF_MANAGERS),
    }


def own(host: str) -> set[Range]:
    """Return the permissions of a host's own role, which has the name of the host's user."""
    single = (prefix + host for prefix in _KEY_PER_HOST)
    folders = (f"{prefix}{host}/" for prefix in _FOLDER_PER_HOST)
    return {
        *(Range(key, key + "\0", is_writable=True) for key in single),
        *(Range(folder, _after(folder), is_writable=True) for folder in folders),
    }


def of(member: Admission) -> set[str]:
    """Return the roles of a member's user."""
    if member.is_manager:
        return {MANAGER}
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
