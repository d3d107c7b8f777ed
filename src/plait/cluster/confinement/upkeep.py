"""A manager keeps each `Confinement` current, and each confined host within its quota.

It also ends the objects of a confined host's labels.
Without a confined host, it only watches for one.
"""

import asyncio
from collections.abc import Collection
from contextlib import aclosing, suppress

import structlog
from msgspec.structs import replace

from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import confinement_writes, decoded, placed_grants
from plait.cluster.etcd.key_ranges import own_folders
from plait.cluster.etcd.manager_versions import can_read_by_manager
from plait.cluster.etcd.reconciling import keep_reconciled
from plait.intent import Intent, IntentError, Stale
from plait.intent.closing import closed_group
from plait.intent.commit.transactions import remove_all
from plait.intent.domain_groups import destination, groups_for
from plait.intent.label_objects import end_unused
from plait.intent.lookup.known_hosts import older_agents
from plait.migrations.restrictions import migrate
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.runtime.tasks import until_one_ends
from plait.store import keys
from plait.store.api import Conflict, Put, Store, StoreError, StoreUnavailable
from plait.store.follow import Changes, Full, follow
from plait.store.frozen import UnlessFrozen
from plait.store.reads import read_all, read_object
from plait.store.screened import author_of, confinements_in

log = structlog.get_logger("plait.manager")

QUOTA_BYTES, QUOTA_KEYS = 16 << 20, 10_000
"""The limits of each folder that a confined host writes without a manager."""
_MEASURE_EVERY_S = 30.0
_REST_S = 0.2
_SOURCES = (
    *(keys.ADMITTED, keys.CONFINED, keys.APPLICATIONS, keys.NETWORKS, keys.GROUPS),
    *(keys.BOUND, keys.SPARES, keys.DOCKED, keys.HOSTS, keys.MESH),
)


async def keep_confined(store: Store) -> None:
    """Run until cancelled."""

    async def reconcile(changed: set[str]) -> None:
        await update_all(UnlessFrozen(store))
        await asyncio.sleep(_REST_S)

    async def end(changed: set[str]) -> None:
        await end_for_confined(UnlessFrozen(store), changed)
        await asyncio.sleep(_REST_S)

    async def measure() -> None:
        while True:
            await asyncio.sleep(_MEASURE_EVERY_S)
            with suppress(StoreError):  # The verdict shows a store that fails.
                await enforce_quotas(store)

    async with aclosing(follow(store, keys.CONFINED)) as events:
        async for event in events:
            if isinstance(event, Changes) or (isinstance(event, Full) and event.items):
                break
    await until_one_ends(
        keep_reconciled(store, _SOURCES, reconcile, what="confinements"),
        keep_reconciled(store, (keys.HOST_REPORTS, keys.CONFINED), end, what="ends of labels' objects"),
        measure(),
        migrate_confined(store),
    )


async def migrate_confined(store: Store) -> None:
    """Migrate the restrictions of confined hosts' ports once all agents are upgraded. Run until cancelled."""
    while True:
        with suppress(StoreError, IntentError, Invalid):  # The next attempt makes up for it.
            if not await older_agents(store):
                for host in await Reading(store).peek_below(keys.CONFINED):
                    await migrate(UnlessFrozen(store), host)
                break
        await asyncio.sleep(_MEASURE_EVERY_S)
    await asyncio.Event().wait()


async def end_for_confined(store: Store, changed: Collection[str]) -> None:
    """End unused objects in the projects of the confined hosts whose reports or grants have changed."""
    hosts = {author_of(key) for key in changed if key == keys.label_needs(author_of(key))}
    wanted = {*map(keys.confined, hosts), *(key for key in changed if key.startswith(keys.CONFINED))}
    confinements = confinements_in(await read_all(store, sorted(wanted))).values()
    for project in sorted({grant.project for own in confinements for grant in own.networks.values()}):
        try:
            await end_unused(Intent(store, project=project))
        except Stale as error:
            raise StoreUnavailable(error.problem, error.way_out) from None


async def update_all(store: Store) -> None:
    """Raises StoreError."""
    for host in await Reading(store).peek_below(keys.CONFINED):
        with suppress(Invalid):  # `plait status` shows an unreadable admission.
            while writes := await confinement_writes(reading := Reading(store), host):
                if not isinstance(await store.commit(list(reading.compares.values()), writes), Conflict):
                    break
            await _provide_groups(store, reading, host)
            await _hide_secrets(store, reading, host)


async def _hide_secrets(store: Store, reading: Reading, host: str) -> None:
    """Narrow the role of a host that version 0.5.0 has confined. No later report of it undoes that."""
    member = await reading.find(Admission, key := keys.admitted(host))
    if (
        member
        and member.is_confined
        and not member.reads_by_manager
        and await can_read_by_manager(store, host)
    ):
        await store.commit(
            [reading.compares[key]], [Put(key, encode(replace(member, reads_by_manager=True)))]
        )


async def _provide_groups(store: Store, reading: Reading, host: str) -> None:
    """Create the groups that an unconfined agent creates for its containers."""
    if (member := await reading.find(Admission, keys.admitted(host))) is None or member.grants is None:
        return
    grants = [*member.grants, *await placed_grants(reading, host)]
    with suppress(IntentError):  # The host reports a container that lacks its group.
        for project in {grant.project for grant in grants}:
            await closed_group(Intent(store, project=project))
        for project, label in {(grant.project, label) for grant in grants for label in grant.domains}:
            await groups_for(Intent(store, project=project), set(map(destination, label.split(","))))


async def enforce_quotas(store: Store) -> None:
    """Take the right to write from each host that has exceeded its quota. Raises StoreError."""
    for member in decoded(Admission, (await Reading(store).peek_below(keys.ADMITTED)).values()):
        for folder in own_folders(member.host) if member.is_confined else ():
            items = (await store.first(folder, QUOTA_KEYS + 1)).items
            if (
                len(items) <= QUOTA_KEYS
                and sum(len(k) + len(i.value) for k, i in items.items()) <= QUOTA_BYTES
            ):
                continue
            log.info("a confined host has exceeded its quota", host=member.host, folder=folder)
            now, unchanged = await read_object(store, Admission, keys.admitted(member.host))
            if now is not None and now.is_confined:
                await store.commit([unchanged], [Put(unchanged.key, encode(replace(now, is_read_only=True)))])
                await remove_all(store, list(items))
