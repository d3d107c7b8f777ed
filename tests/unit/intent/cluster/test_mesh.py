"""Hosts join the mesh: each has one address, and keeps it."""

import asyncio
import base64
from ipaddress import IPv4Network

from msgspec.structs import replace

from plait.intent import Intent, Taken
from plait.intent.cluster.mesh import join_mesh, leave_mesh
from plait.intent.errors import Full
from plait.model.codec import encode
from plait.model.entities import Health
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore

NETWORK = IPv4Network("100.64.0.0/29")


def new(name: str, *, key: bytes | None = None) -> MeshHost:
    public = base64.b64encode((key or name.encode()).ljust(32, b"\0")).decode()
    return MeshHost(name=name, address="100.64.0.1", public_key=public, endpoints=("192.0.2.1:51820",))


async def test_hosts_that_join_at_once_have_an_address_each_until_none_is_left(
    store: MemoryStore, refused
) -> None:
    joined = await asyncio.gather(*(join_mesh(store, new(f"h{n}"), NETWORK) for n in range(5)))
    assert {each.address for each in joined} == {f"100.64.0.{n}" for n in range(1, 6)}
    await refused(join_mesh(store, new("h9"), NETWORK), Full, "choose a larger one (option mesh_network)")


async def test_a_host_keeps_its_address_also_without_its_disk(store: MemoryStore) -> None:
    await join_mesh(store, new("h1"), NETWORK)
    second = await join_mesh(store, new("h2"), NETWORK)
    moved = replace(new("h2", key=b"other"), endpoints=("198.51.100.2:51820",))
    assert await join_mesh(store, moved, NETWORK) == replace(moved, address=second.address)


async def test_a_host_keeps_its_address_in_an_empty_store_unless_another_has_it(store: MemoryStore) -> None:
    kept = replace(new("h1"), address="100.64.0.4")
    assert await join_mesh(store, kept, NETWORK) == kept
    late = replace(new("h2"), address="100.64.0.4")
    assert (await join_mesh(store, late, NETWORK)).address == "100.64.0.1"


async def test_an_address_outside_of_the_mesh_is_given_back(store: MemoryStore) -> None:
    await join_mesh(store, new("h1"), NETWORK)
    elsewhere = IPv4Network("10.99.0.0/16")
    assert (await join_mesh(store, new("h1"), elsewhere)).address == "10.99.0.1"


async def test_a_second_host_of_a_name_does_not_take_the_place_of_one_that_runs(
    store: MemoryStore, refused
) -> None:
    await join_mesh(store, new("h1"), NETWORK)
    health = keys.health("h1")
    await store.commit((), (Put(health, encode(Health(host="h1"))),))
    await refused(
        join_mesh(store, new("h1", key=b"rival"), NETWORK), Taken, "give every agent a name of its own"
    )
    await store.commit((), (Delete(health),))


async def test_a_running_host_replaces_any_earlier_key_of_its_own(store: MemoryStore) -> None:
    """A backup of the store may be several keys behind."""
    first = await join_mesh(store, new("h1"), NETWORK)
    await store.commit((), (Put(keys.health("h1"), encode(Health(host="h1"))),))
    for key in (b"second", b"fifth"):
        later = replace(new("h1", key=key), first_key=first.public_key)
        assert await join_mesh(store, later, NETWORK) == later


async def test_a_host_that_encrypts_no_more_leaves_the_mesh(store: MemoryStore) -> None:
    await leave_mesh(store, "h1")
    await join_mesh(store, new("h1"), NETWORK)
    await leave_mesh(store, "h1")
    assert not (await store.snapshot(keys.MESH)).items


async def test_a_deleted_host_leaves_the_mesh(store: MemoryStore, intent: Intent) -> None:
    await intent.hosts.create("h1")
    await join_mesh(store, new("h1"), NETWORK)
    await intent.hosts.delete("h1")
    assert not (await store.snapshot(keys.MESH)).items
    assert (await join_mesh(store, new("h2"), NETWORK)).address == "100.64.0.1"
