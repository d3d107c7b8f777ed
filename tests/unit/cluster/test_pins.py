"""A member that names another host's address or key in the mesh does not get it."""

import asyncio
import base64
from contextlib import aclosing
from ipaddress import IPv4Network

import pytest
from msgspec.structs import replace

from plait.cluster.admission import pins
from plait.features.encryption.identities import Identities
from plait.intent.cluster.mesh import join_mesh
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.underlay.mesh import MeshHost
from plait.reach.hosts import HostDown, HostUp
from plait.reach.refusals import Refusals
from plait.reach.screening import HostScreen
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore
from plait.store.reads import readable

NETWORK = IPv4Network("198.19.0.0/18")
H1, H2, H3, H4 = (
    MeshHost(name=f"h{n}", address=f"198.19.0.{n}", public_key=base64.b64encode(bytes([n]) * 32).decode())
    for n in range(1, 5)
)
RESPELLED = H3.public_key[:-2] + chr(ord(H3.public_key[-2]) + 1) + "="
THEFTS = [
    replace(H2, address=H3.address),
    *(replace(H2, public_key=key) for key in (H3.public_key, RESPELLED)),
]


@pytest.fixture
async def store() -> MemoryStore:
    """A cluster of an earlier version, which has no pins."""
    store = MemoryStore()
    for host in (H1, H2, H3):
        member = Admission(
            host=host.name, public_key="00", permit="", address="192.0.2.1", expires_at=0, signed_by=""
        )
        await store.commit([], [Put(keys.admitted(host.name), encode(member))])
        await join_mesh(store, host, NETWORK)
    return store


async def pins_after(store: MemoryStore, *records: MeshHost) -> dict[str, tuple[str, ...]]:
    for record in records:
        await store.commit([], [Put(keys.mesh_host(record.name), encode(record))])
    await pins.pin(store)
    return {m.host: m.mesh_pin for m in readable(Admission, (await store.snapshot(keys.ADMITTED)).items)}


@pytest.mark.parametrize("theft", THEFTS)
async def test_a_pin_holds_although_the_claim_is_forged_and_the_owners_record_is_newer(store, theft) -> None:
    await pins_after(store)
    await store.commit([], [Put(keys.mesh_address(H3.address), b"h2")])
    reader = Identities(H1, [])
    reader.records = {"h2": theft, "h3": H3}
    reader.decide(H1)
    assert reader.accepted == {}
    reader.pins = await pins_after(store, theft, H3)
    reader.decide(H1)
    assert reader.accepted == {"h3": H3}
    assert reader.refused["h2"].endswith("belongs to host h3")


@pytest.mark.parametrize("theft", THEFTS)
async def test_an_upgrade_ends_a_theft_that_a_host_has_believed(store, theft) -> None:
    reader = Identities(H1, [theft, H3])
    reader.pins = await pins_after(store, theft)
    reader.decide(H1)
    assert reader.accepted == {"h3": H3}


@pytest.mark.parametrize("theft", THEFTS)
def test_a_known_peer_stays_while_the_pins_are_unread(theft) -> None:
    reader = Identities(H1, [H2, H3])
    reader.records["h2"] = theft
    reader.decide(H1)
    assert reader.accepted == {"h3": H3}


async def test_a_pin_follows_a_new_key_and_is_written_once(store) -> None:
    await pins_after(store)
    assert (await pins_after(store, replace(H2, public_key=H4.public_key)))["h2"] == (
        H2.address,
        H4.public_key,
    )
    before = await store.snapshot(keys.ROOT)
    await pins_after(store)
    assert await store.snapshot(keys.ROOT) == before


async def test_a_new_host_gets_no_address_whose_claim_was_removed(store) -> None:
    await store.commit([], [Delete(keys.mesh_address(H1.address))])
    assert await join_mesh(store, replace(H4, address=H1.address), NETWORK) == H4


async def test_a_host_counts_as_dead_while_its_tunnels_end_at_another_hosts_address() -> None:
    up = HostUp(LiveHost(name="h2", vtep=H3.address))

    async def living():
        yield up
        await asyncio.Event().wait()

    reader, screen, refusals = Identities(H1, [H3]), HostScreen(), Refusals()
    screen.check_by(lambda host: reader.objection_to(host) or host, refusals)
    async with aclosing(screen.around(living)()) as events:
        assert await anext(events) == HostDown("h2")
        assert refusals.text == "host h2 is refused (its address 198.19.0.3 belongs to host h3)"
        reader.records = {"h2": THEFTS[0]}  # h3 was deleted, so its address was free.
        reader.decide(H1)
        screen.recheck()
        assert (await anext(events), refusals.text) == (up, "")


async def test_a_pin_stays_while_its_record_is_unreadable(store) -> None:
    before = await pins_after(store)
    await store.commit([], [Put(keys.mesh_host("h2"), b'{"schema":99}')])
    assert await pins_after(store) == before
