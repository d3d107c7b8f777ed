"""Waiting for the rules of a group: which hosts count, and which reports."""

import pytest

from plait.intent import Intent, PortSpec
from plait.intent.errors import NotConfirmed
from plait.intent.policy.barriers import wait_in_force
from plait.model.codec import encode
from plait.model.entities import Health
from plait.store import keys
from plait.store.api import Put


async def wait(intent: Intent) -> None:
    await wait_in_force(intent.store, "default", "web", timeout_s=0.05)


@pytest.fixture(autouse=True)
async def _a_member_on_h1_and_a_stranger_on_h2(intent: Intent) -> None:
    await intent.networks.create("net")
    await intent.groups.create("web")
    await wait(intent)
    for host, groups in (("h1", ("web",)), ("h2", ())):
        await intent.hosts.create(host)
        await intent.ports.create(PortSpec(network="net", name=f"on-{host}", host=host, groups=groups))


async def test_an_earlier_confirmation_does_not_count(intent: Intent) -> None:
    group = await intent.groups.get("web")
    health = Health(host="h1", barriers=((group.id, group.barrier),))
    await intent.store.commit([], [Put(keys.health("h1"), encode(health))])
    with pytest.raises(NotConfirmed, match=r"1 host \(h1\) did not confirm"):
        await wait(intent)
