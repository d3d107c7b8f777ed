"""Chains with classifiers in the store, and the hosts that follow them."""

import asyncio

import pytest
from tests.unit.agent.scene import until
from tests.unit.agent.stored_intent import Host

from plait.features.chains.fields import chain_rows
from plait.features.chains.model import Chain, ChainEnd, Classifier, FunctionMode
from plait.intent import Intent, PortSpec, audit
from plait.model.checks import Invalid
from plait.store.memory import MemoryStore

FROM_CLIENT = Classifier(ChainEnd("", "client"), target_prefix="10.0.0.0/8")


async def with_firewall(store: MemoryStore) -> Intent:
    """The port client on h1, and in another network the function fw, whose member has one port."""
    intent = Intent(store)
    await intent.hosts.create("h1")
    for network, port, host in (("web", "client", "h1"), ("side", "arm", None)):
        await intent.networks.create(network)
        await intent.ports.create(PortSpec(network=network, name=port, host=host))
    await intent.functions.create("fw", [("arm", "arm")], mode=FunctionMode.ROUTER)
    return intent


async def test_a_host_follows_the_chain_of_its_port_until_the_port_is_deleted() -> None:
    host = Host()
    intent = await with_firewall(host.memory)
    await intent.ports.create(PortSpec(network="web", host="h1"))
    chain = await intent.chains.create("c", classifiers=[FROM_CLIENT], functions=["fw"], is_one_way=True)
    (row,) = await chain_rows(intent, [chain])
    assert (row["from"], row["to"]) == (["client"], ["10.0.0.0/8"])
    feeding = asyncio.create_task(host.feed.run())
    try:
        await host.settled()
        assert host.ids(Chain) == {chain.id}
        await intent.ports.delete("client")
        await until(lambda: not host.ids(Chain))
    finally:
        feeding.cancel()
    assert (await intent.chains.get("c")).classifiers == ()
    assert await audit(host.memory) == []


async def test_a_chain_that_steers_replies_refuses_a_member_with_one_port() -> None:
    intent = await with_firewall(MemoryStore())
    await intent.groups.create("all")
    ends = {"sources": ["all"], "targets": ["all"]}
    with pytest.raises(Invalid, match="has one port"):
        await intent.chains.create("c", functions=["fw"], **ends)
    await intent.functions.set("fw", members=[])
    await intent.chains.create("c", functions=["fw"], **ends)
    with pytest.raises(Invalid, match="has one port"):
        await intent.functions.set("fw", members=[("arm", "arm")])
