"""A host follows the chains of its ports' groups, and those with a function in their networks."""

import asyncio

import pytest
from tests.unit.agent.scene import until
from tests.unit.agent.stored_intent import Host

from plait.features.chains.model import Chain, Step
from plait.features.chains.records import chain_prefix
from plait.intent import Intent, PortSpec
from plait.model.codec import encode
from plait.model.entities import Host as KnownHost
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import Put


@pytest.mark.parametrize("own", ["web", "side", "elsewhere"])
async def test_a_host_follows_a_chain_only_while_it_concerns_its_ports(own: str) -> None:
    host = Host()
    await host.memory.commit([], [Put(keys.inventory("h1"), encode(KnownHost(name="h1")))])
    intent = Intent(host.memory)
    networks = {name: await intent.networks.create(name) for name in ("web", "side", "elsewhere")}
    await intent.groups.create("clients")
    await intent.ports.create(PortSpec(network=own, host="h1", groups=("clients",) * (own == "web")))
    ends = [await intent.ports.create(PortSpec(network="side")) for _ in range(2)]
    await intent.functions.create("fw", [(ends[0].id, ends[1].id)])
    chain = await intent.chains.create("c", sources=["clients"], targets=["clients"], functions=["fw"])
    unchained: list[Group] = []
    host.engine.on_dirty(
        lambda _: unchained.extend(
            each for each in host.view.all(Group) if each.chains and not host.ids(Chain)
        )
    )
    feeding = asyncio.create_task(host.feed.run())
    try:
        await host.settled()
        assert not unchained, "a group enters the view with its chains"
        is_concerned = own != "elsewhere"
        assert (chain_prefix(chain.id) in host.watched()) == is_concerned
        assert (keys.network.folder(networks["side"].id) in host.watched()) == is_concerned
        assert Host(disk=host.disk).ids(Step) == host.ids(Step)
        await intent.chains.delete("c")
        await until(lambda: not host.ids(Chain) | host.ids(Step))
    finally:
        feeding.cancel()
