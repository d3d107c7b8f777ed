"""The versions of etcd that may run in one cluster, or follow each other on one manager's data.

etcd goes up by one minor version at a time, from a late patch release, and does not go back.
Source: etcd's guides "Upgrade etcd from v3.5 to v3.6" and "from v3.6 to v3.7".
"""

import re

OLDEST_BEFORE = {(3, 5): "3.4.0", (3, 6): "3.5.32", (3, 7): "3.6.11"}
"""By minor version: the oldest version that a member may run when the first one goes up to it."""


def numbers(version: str) -> tuple[int, ...]:
    """Return the major, minor and patch number."""
    return tuple(map(int, re.findall(r"\d{1,9}", version)[:3]))


def oldest_before(version: str) -> str:
    """Return the oldest version that this one may follow. Raises KeyError for an unknown minor version."""
    major, minor, *_ = numbers(version)
    return OLDEST_BEFORE[major, minor]


def refusal(installed: str, of_cluster: str) -> str | None:
    """Return why an etcd can't join a cluster whose oldest member has this version, with the remedy."""
    versions = f"this host has etcd {installed}, but the cluster runs {of_cluster}"
    if numbers(installed)[:2] < numbers(of_cluster)[:2]:
        return f"{versions}: install {of_cluster} on this host too"
    if numbers(installed)[:2] in OLDEST_BEFORE and numbers(of_cluster) < numbers(oldest_before(installed)):
        return f"{versions}: first upgrade all managers to etcd {oldest_before(installed)} or newer"
    return None
