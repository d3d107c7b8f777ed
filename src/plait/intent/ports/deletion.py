"""Removing ports, with all records that depend on them."""

from collections.abc import Iterator, Sequence

from plait.intent.commit.transactions import (
    Failed,
    Plan,
    carry_out,
    gone,
    in_flight,
    remove_all,
)
from plait.intent.errors import NotFound
from plait.intent.lookup.uses import uses_of, uses_of_all
from plait.intent.ports import own_groups
from plait.intent.ports.subports import refuse_parent
from plait.model.codec import decode
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged, Store
from plait.store.kinds import records_of
from plait.store.reads import portions, read_object

_SPARE_FOR_HOSTS = 6
"""Status and reach (two records) of the host, and of one that the port has just left."""
_FEW = 16
_MAX_USES = 8
"""Services and addresses that use a port and are removed or released in one commit with it."""
Announcers = dict[str, frozenset[str]]
"""Port id -> the hosts that have announced the port: each has a reach record of it."""


async def delete_ports(store: Store, ports: Sequence[Port], *, missing_is_fine: bool) -> None:
    """Remove `ports`, in commits of several. Raises NotFound for one that is gone, unless `missing_is_fine`.

    Status and reach records go too, so that a dead host's records don't outlive the port; a living host's
    agent withdraws its own, and finds them gone.
    """
    unique = list({port.id: port for port in ports}.values())
    subports = [port for port in unique if port.parent is not None]
    # A parent can't go before its subports.
    for some in (subports, [port for port in unique if port.parent is None]):
        await _delete(store, some, missing_is_fine=missing_is_fine)


async def plan_unused(store: Store, port: Port) -> Plan[None] | None:
    """Return the plan that removes a port which nothing uses; None for any other port.

    The caller adds a compare of the port's own record.
    """
    if own_groups.has_own_group(port):
        return None
    used, announced = await store.snapshots(
        [keys.used.prefix(port.id), keys.reach.prefix(port.network, port.id)]
    )
    if used.items or len(announced.items) > 2:
        return None
    hosts = frozenset(key.rpartition("/")[2] for key in announced.items)
    unused = PrefixUnchanged(keys.used.prefix(port.id), used.revision)
    return Plan(None, [unused], gone(_keys_of(port, {port.id: hosts})))


async def _delete(store: Store, ports: Sequence[Port], *, missing_is_fine: bool) -> None:
    if not ports:
        return
    announcers = await _announcers(store, ports)

    async def commit(chunk: Sequence[Port]) -> None:
        for port in await _delete_chunk(store, chunk, announcers, missing_is_fine=missing_is_fine):
            await _delete_alone(store, port, announcers)

    await in_flight(_chunks(ports), commit)


async def _delete_chunk(
    store: Store, ports: Sequence[Port], announcers: Announcers, *, missing_is_fine: bool
) -> list[Port]:
    """Delete ports in one commit. Return those that need one of their own: they have a group, or uses."""

    async def make(failed: Failed) -> Plan[list[Port]]:
        found = (await store.get([keys.port(port.network, port.id) for port in ports])).items
        uses = await uses_of_all(store, [port.id for port in ports])
        compares: list[Compare] = []
        removed: list[str] = []
        left: list[Port] = []
        for asked in ports:
            key = keys.port(asked.network, asked.id)
            if key not in found:
                if missing_is_fine:
                    continue
                raise NotFound(f"port {asked.name!r} is gone already", "nothing is left to do")
            port = decode(Port, found[key].value)
            await refuse_parent(store, port, uses[port.id])
            if own_groups.has_own_group(port) or uses[port.id].found:
                left.append(port)
                continue
            compares.extend((KeyAt(key, found[key].revision), uses[port.id].unchanged))
            removed.extend(_keys_of(port, announcers))
        return Plan(left, compares, gone(removed[:MAX_COMMIT_OPS]))

    return await carry_out(store, make, "deleting ports")


async def _delete_alone(store: Store, port: Port, announcers: Announcers) -> None:
    """Remove a port with its own group and the rules of others that name it, and release the services and
    addresses that use it."""
    key = keys.port(port.network, port.id)

    async def make(failed: Failed) -> Plan[tuple[own_groups.OwnGroupRecords, list[str]] | None]:
        now, unchanged = await read_object(store, Port, key)
        if now is None:
            return Plan(None)
        remains, uses = await own_groups.remains(store, now), await uses_of(store, now.id)
        await refuse_parent(store, now, uses)
        releases = [write for use in uses.found for write in use.release()]
        removed = [*_keys_of(now, announcers), *remains.removed]
        room = MAX_COMMIT_OPS - len(releases)
        compares = (unchanged, *remains.compares, *uses.compares)
        return Plan((remains, removed[room:]), compares, (*releases, *gone(removed[:room])))

    await _release_many(store, port)
    outcome = await carry_out(store, make, f"deleting port {port.name!r}")
    if outcome is not None:
        remains, rest = outcome
        await remove_all(store, rest)
        await own_groups.tidy(store, remains.partners)


async def _release_many(store: Store, port: Port) -> None:
    """Release all but `_MAX_USES` of the objects that use the port; its own commit releases these."""

    async def make(failed: Failed) -> Plan[bool]:
        some = (await uses_of(store, port.id)).found[_MAX_USES:][:_MAX_USES]
        compares = tuple(KeyAt(use.key, use.revision) for use in some)
        return Plan(bool(some), compares, tuple(write for use in some for write in use.release()))

    while await carry_out(store, make, f"deleting port {port.name!r}"):
        pass


def _keys_of(port: Port, announcers: Announcers) -> list[str]:
    """Return the keys of the port's records and claims, and of the records that hosts wrote of it."""
    hosts = announcers.get(port.id, frozenset())
    reporting = hosts if port.host is None else hosts | {port.host}
    of_hosts = [keys.reach(port.network, port.id, host) for host in sorted(hosts)]
    of_hosts += [keys.announced(host, port.network, port.id) for host in sorted(hosts)]
    of_hosts += [keys.status(host, port.id) for host in sorted(reporting)]
    beside = [keys.annex(kind, port.id) for kind in port.annexes]
    return [*records_of(port), *beside, *of_hosts]


async def _announcers(store: Store, ports: Sequence[Port]) -> Announcers:
    """Read which hosts have announced which port: port by port if they are few, else network by network."""
    prefixes = {keys.reach.prefix(port.network, port.id) for port in ports}
    if len(prefixes) > _FEW:
        prefixes = {keys.reach.prefix(port.network) for port in ports}
    announcers: Announcers = {}
    for some in portions(sorted(prefixes), _FEW):
        for key in (key for found in await store.snapshots(some) for key in found.items):
            _, port, host = key.removeprefix(keys.REACH).split("/", 2)
            announcers[port] = announcers.get(port, frozenset()) | {host}
    return announcers


def _chunks(ports: Sequence[Port]) -> Iterator[Sequence[Port]]:
    """Ports with many addresses alone, the others some at a time, within `MAX_COMMIT_OPS`."""
    chunk: list[Port] = []
    size = 0
    for port in ports:
        cost = len(records_of(port)) + len(port.annexes) + _SPARE_FOR_HOSTS
        if chunk and size + cost > MAX_COMMIT_OPS:
            yield chunk
            chunk, size = [], 0
        chunk.append(port)
        size += cost
    if chunk:
        yield chunk
