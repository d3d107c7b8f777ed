"""The security groups that name containers (`Group.containers`), by the containers' `Port.workload`.

Rule 1: the writer of a group stores its names and then reads the ports, and an agent stores a port's workload
and then reads the names. So one of the two finds a container that starts during the change.
Rule 2: a port leaves a group that no longer names it, unless a label or its network asks for that group, too.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from plait.store import keys
from plait.store.api import Reader

GroupsByWorkload = Mapping[str | None, Sequence[str]]


async def groups_by_workload(store: Reader, project: str) -> GroupsByWorkload:
    """Return the ids of the groups that name each workload, in one read. Raises StoreError."""
    prefix, found = keys.containers.prefix(project), defaultdict[str | None, list[str]](list)
    for key, item in sorted((await store.snapshot(prefix)).items.items()):
        for workload in item.value.decode().split():
            found[workload].append(key.removeprefix(prefix))
    return dict(found)
