"""Metadata of guests in the store: beside the port, made and removed with it."""

import pytest
from tests.unit.intent.conftest import Refused

from plait.features.metadata.model import MAX_USER_DATA_BYTES, Metadata
from plait.features.metadata.records import METADATA
from plait.intent import Intent, NotFound, PortSpec
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.store.memory import MemoryStore

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBx0 anna@laptop"


@pytest.fixture(autouse=True)
async def web(intent: Intent) -> None:
    await intent.networks.create("web", subnets=["10.0.0.0/16"])
    await intent.hosts.create("h1")
    await intent.hosts.create("h2")


async def stored(store: MemoryStore) -> dict[str, Metadata]:
    found = (await store.snapshot(METADATA.prefix)).items
    return {key: decode(Metadata, item.value) for key, item in found.items()}


async def test_settings_are_changed_one_by_one(intent: Intent, store: MemoryStore) -> None:
    port = await intent.ports.create(PortSpec(network="web", name="vm"))
    assert not port.has_metadata
    await intent.metadata.set("vm", user_data=b"\x1f\x8b\x00", ssh_keys=(KEY,))
    await intent.metadata.set("vm", instance="i-1", tenant="t-1", ssh_keys=())
    wanted = Metadata(port=port.id, user_data=b"\x1f\x8b\x00", instance="i-1", tenant="t-1")
    assert await intent.metadata.get("vm") == wanted
    assert await stored(store) == {METADATA.key(port.id): wanted}
    assert (await intent.ports.get("vm")).has_metadata


async def test_metadata_stays_with_a_port_that_moves_and_goes_with_it(
    intent: Intent, store: MemoryStore
) -> None:
    spec = PortSpec(network="web", name="vm", host="h1", metadata=Metadata(user_data=b"#!/bin/sh"))
    port = await intent.ports.create(spec)
    assert port.has_metadata
    moved = await intent.ports.set("vm", host="h2")
    assert moved.has_metadata
    assert await intent.metadata.get("vm") == Metadata(port=port.id, user_data=b"#!/bin/sh")
    await intent.ports.delete("vm")
    assert await stored(store) == {}


async def test_removed_metadata_leaves_the_port(intent: Intent, store: MemoryStore, refused: Refused) -> None:
    before = await intent.ports.create(PortSpec(network="web", name="vm"))
    await refused(intent.metadata.get("vm"), NotFound, "'plait metadata set vm' gives it some")
    await intent.metadata.set("vm")
    for _ in range(2):
        assert await intent.metadata.unset("vm") == before
        assert await stored(store) == {}


async def test_many_ports_with_the_largest_user_data_fit_into_commits(
    intent: Intent, store: MemoryStore
) -> None:
    metadata = Metadata(user_data=b"\xff" * MAX_USER_DATA_BYTES, ssh_keys=(KEY,) * 32)
    specs = [PortSpec(network="web", name=f"vm{n}", host="h1", metadata=metadata) for n in range(60)]
    ports = await intent.ports.create_many(specs)
    assert (await stored(store)).keys() == {METADATA.key(port.id) for port in ports}
    await intent.ports.delete_all(ports)
    assert await stored(store) == {}


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"user_data": bytes(MAX_USER_DATA_BYTES + 1)}, "has more than 65536 bytes: compress it"),
        ({"ssh_keys": ("-----BEGIN OPENSSH PRIVATE KEY-----",)}, "is not a public SSH key: write it like"),
        ({"ssh_keys": (f"{KEY}\nssh-rsa AAAA",)}, "is not a public SSH key"),
        ({"ssh_keys": (KEY,) * 33}, "33 SSH keys are too many"),
        ({"instance": "a\r\nX-Tenant-ID: b"}, r"instance id 'a\r\nX-Tenant-ID: b' is not valid"),
        ({"tenant": ""}, "tenant id '' is not valid"),
    ],
)
async def test_value_that_no_guest_can_use_is_refused(
    intent: Intent, refused: Refused, settings: dict[str, object], text: str
) -> None:
    await intent.ports.create(PortSpec(network="web", name="vm"))
    await refused(intent.metadata.set("vm", **settings), Invalid, text)
