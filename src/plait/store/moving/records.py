"""Which records are copied to another store, and the writes that copy them."""

from collections.abc import Iterable, Iterator, Mapping

from plait.model.routing import host_uplink
from plait.store import keys
from plait.store.api import MAX_COMMIT_BYTES, MAX_COMMIT_OPS, Delete, Put, Snapshot, Write
from plait.store.kinds import LOCAL, kinds_with

Records = Mapping[str, bytes]

_OF_ONE_STORE = tuple(kind.prefix for kind in kinds_with(LOCAL))
"""Fences, the membership in an etcd that `plait cluster` runs, and records under leases: a snapshot does not
show leases, and a copy without one would stay for ever."""
OF_JOINED_HOSTS = (keys.MESH, keys.MESH_ADDRESSES, keys.GOSSIP_KEYS)
"""A target that `plait cluster` runs keeps its own."""
MERGED = (keys.INVENTORY, keys.API_TOKENS)
"""Every target keeps its own, and gets the others."""


def portable(snapshot: Snapshot) -> dict[str, bytes]:
    """Return the records that mean the same in any store."""
    return {key: item.value for key, item in snapshot.items.items() if is_portable(key)}


def is_portable(key: str) -> bool:
    return key.startswith(keys.ROOT) and not key.startswith(_OF_ONE_STORE)


def has_intent(snapshot: Snapshot) -> bool:
    """Return whether users have created anything in this store."""
    return any(key.startswith((keys.NAMES, keys.NETWORKS)) for key in snapshot.items)


def is_unused(snapshot: Snapshot) -> bool:
    """Return whether this store has no intent except the host uplink, which `plait cluster init` creates."""
    marker = keys.external.prefix(host_uplink.PHYSICAL)
    uplinks = [key.removeprefix(marker) for key in snapshot.items if key.startswith(marker)]
    names = (
        keys.name("network", host_uplink.PROJECT, host_uplink.NAME),
        keys.name.prefix("subnet", host_uplink.PROJECT),
    )
    of_uplink = (*names, *map(keys.network, uplinks), *map(keys.subnet.prefix, uplinks))
    intent = (key for key in snapshot.items if key.startswith((keys.NAMES, keys.NETWORKS)))
    return all(key.startswith(of_uplink) for key in intent)


def delta(desired: Records, target: Snapshot) -> list[Write]:
    """Return the writes after which `target` has the `desired` records."""
    actual = portable(target)
    kept = {key for key in actual if key.startswith(MERGED)}
    untouched = OF_JOINED_HOSTS if keys.SETTINGS in target.items else ()
    writes: list[Write] = [Delete(key) for key in actual if key not in desired]
    writes += [Put(key, value) for key, value in desired.items() if actual.get(key) != value]
    return [write for write in writes if write.key not in kept and not write.key.startswith(untouched)]


def commits(writes: Iterable[Write]) -> Iterator[list[Write]]:
    """Yield the writes in portions that fit into a commit."""
    portion: list[Write] = []
    room_bytes = MAX_COMMIT_BYTES
    for write in writes:
        size_bytes = len(write.key.encode()) + (len(write.value) if isinstance(write, Put) else 0)
        if portion and (len(portion) == MAX_COMMIT_OPS or size_bytes > room_bytes):
            yield portion
            portion, room_bytes = [], MAX_COMMIT_BYTES
        portion.append(write)
        room_bytes -= size_bytes
    if portion:
        yield portion
