"""An agent's start: its key after an interrupted change, and its stage of a migration."""

from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from plait.features.encryption.membership import (
    Membership,
    MeshSettings,
    Stage,
    enter,
    public_key,
    remember,
    with_successor,
)
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

PLAIN = LiveHost(name="h2", vtep="192.0.2.2")
MOVED = LiveHost(name="h2", vtep="203.0.113.2", other_vtep="192.0.2.2", encryption="wireguard")


@pytest.fixture
def settings(tmp_path: Path) -> MeshSettings:
    network = IPv4Network("203.0.113.0/24")
    return MeshSettings(
        state_dir=tmp_path, outside="192.0.2.1", port=1, network=network, digest="0", migrates=True
    )


async def store_with(host: LiveHost) -> MemoryStore:
    store = MemoryStore()
    await store.commit([], [Put(keys.host(host.name), encode(host))])
    return store


async def test_a_successor_counts_only_after_the_store_had_it(settings: MeshSettings) -> None:
    store = MemoryStore()
    first = (await enter(store, "h1", settings)).membership.here
    second = with_successor(first, settings.next_key_file)
    assert (await enter(store, "h1", settings)).membership.here == first
    remember(settings.file, Membership(second))
    assert (await enter(store, "h1", settings)).membership.here == second
    assert (public_key(settings.key_file), settings.next_key_file.exists()) == (second.public_key, False)


async def test_a_host_that_joins_after_the_migration_never_accepts_plain_tunnels(
    settings: MeshSettings,
) -> None:
    for other in (MOVED, PLAIN):
        assert not (await enter(await store_with(other), "h1", settings)).reaches(PLAIN)


async def test_a_sealed_host_stays_sealed_when_it_loses_its_key(settings: MeshSettings) -> None:
    store = await store_with(PLAIN)
    assert (await enter(store, "h1", settings)).reaches(PLAIN)
    settings.write_stage(Stage.SEALED)
    settings.key_file.unlink()
    assert not (await enter(store, "h1", settings)).reaches(PLAIN)


async def test_the_value_wireguard_ends_a_migration_at_once(settings: MeshSettings) -> None:
    store = await store_with(PLAIN)
    await enter(store, "h1", settings)
    assert not (await enter(store, "h1", replace(settings, migrates=False))).reaches(PLAIN)


async def test_addresses_on_the_wrong_side_of_the_mesh_get_no_tunnels(settings: MeshSettings) -> None:
    entered = await enter(await store_with(MOVED), "h1", settings)
    assert entered.reaches(MOVED)
    assert not entered.reaches(LiveHost(name="h2", vtep="192.0.2.2", encryption="x"))
    assert not entered.reaches(LiveHost(name="h2", vtep=MOVED.vtep, other_vtep="203.0.113.3", encryption="x"))


async def test_tunnels_by_ipv6_are_refused_before_anything_is_written(settings: MeshSettings) -> None:
    store = await store_with(PLAIN)
    with pytest.raises(OSError, match="fd00::1 can't migrate"):
        await enter(store, "h1", replace(settings, outside="fd00::1"))
    assert not (await store.snapshot(keys.MESH)).items
