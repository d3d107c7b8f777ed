"""The agent's claims of addresses outside: when, how often, and until when."""

import asyncio
from collections.abc import AsyncIterator, Collection
from typing import Any

import pytest
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import on_each_state, running, until

from plait.agent.engine import Engine
from plait.agent.report.snat_addresses import MAX_CONFLICTS, SnatAddresses
from plait.intent import Intent, audit
from plait.intent.external.snat_addresses import claim_exit, exits_of_host
from plait.model.entities import Network
from plait.model.routing.external import HostSnatAddresses, Publication, RouterGateway
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.model.view.records import Change, Uplinks, WithheldAddress
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore

PHYSICAL = "office"
UPLINK = Change(Uplinks, "", Uplinks(((PHYSICAL, 64001),)))


class Host:
    """An engine, and what its agent claims."""

    def __init__(self, store: FaultyStore, *, physicals: Collection[str] = (PHYSICAL,)) -> None:
        self.engine = Engine("h1")
        self.engine.gate.on_ready(self.engine.open_gate)
        self.states: list[str] = []
        on_each_state(self.engine, self.states.append)
        self.exits = SnatAddresses(self.engine, store, physicals=physicals)
        self.store = store

    def open(self) -> None:
        self.engine.gate.wait_for("all")
        self.engine.gate.mark_complete("all")

    async def has(self) -> list[str]:
        """The addresses that it has outside."""
        return [each.address for exit in await exits_of_host(self.store, "h1") for each in exit.addresses]


@pytest.fixture
async def store() -> AsyncIterator[FaultyStore]:
    store = FaultyStore(MemoryStore())
    yield store
    assert await audit(store) == []


@pytest.fixture
async def outside(store: FaultyStore) -> Network:
    """With one address to give."""
    intent = Intent(store)
    made = await intent.networks.create("ext", physical=PHYSICAL)
    await intent.subnets.create("ext", "203.0.113.0/24", pool=("203.0.113.20", "203.0.113.20"))
    return made


def leads_out(outside: Network) -> list[Change]:
    """A router that this host knows."""
    router = Router(id="r", name="r", vni=9000, gateway=RouterGateway(network=outside.id))
    return [Change(Network, outside.id, outside), Change(Router, "r", router)]


async def settled(host: Host, *, states: int) -> None:
    await until(lambda: len(host.states) >= states)


async def test_an_exit_is_claimed_when_there_are_an_uplink_and_a_way_and_not_before(
    store: FaultyStore, outside: Network
) -> None:
    host = Host(store)
    async with running(host.exits.run()):
        host.engine.change([UPLINK, Change(Network, outside.id, outside)])
        host.open()
        await settled(host, states=1)
        assert await host.has() == []

        host.engine.change(leads_out(outside))
        await settled(host, states=2)
        assert await host.has() == ["203.0.113.20"]
        assert set(host.states) == {"ok"}


async def test_a_published_port_wants_an_exit_at_its_hosts(store: FaultyStore, outside: Network) -> None:
    def published(host: str | None) -> Change:
        each = Publication(
            id="p", name="p", network=outside.id, protocol=Protocol.TCP, number=80, target_port=80,
            host=host, service="s",
        )  # fmt: skip
        return Change(Publication, "p", each)

    host = Host(store)
    async with running(host.exits.run()):
        host.engine.change([UPLINK, Change(Network, outside.id, outside), published("h2")])
        host.open()
        await settled(host, states=1)
        assert await host.has() == []

        host.engine.change([published(None)])
        await settled(host, states=2)
        assert await host.has() == ["203.0.113.20"]


async def test_a_restarted_agent_has_the_same_and_writes_nothing(
    store: FaultyStore, outside: Network
) -> None:
    for _ in range(2):
        host = Host(store)
        host.engine.change([UPLINK, *leads_out(outside)])
        host.open()
        async with running(host.exits.run()):
            await settled(host, states=1)
    assert await host.has() == ["203.0.113.20"]
    assert store.asked["commit", keys.exit("h1", outside.id)] == 1


async def test_exit_is_claimed_after_a_store_outage(store: FaultyStore, outside: Network) -> None:
    host = Host(store)
    host.engine.change([UPLINK, *leads_out(outside)])
    store.lose()
    async with running(host.exits.run()):
        host.open()
        await until(lambda: not host.states)
        store.find()
        await settled(host, states=1)
    assert await host.has() == ["203.0.113.20"]


@pytest.mark.parametrize("way", [{"hosts": ("h1",), "mac": "02:00:00:00:00:01"}, {"snat": False}])
async def test_a_host_takes_no_address_for_routers_that_it_does_not_translate_for(
    store: FaultyStore, outside: Network, way: dict[str, Any]
) -> None:
    host = Host(store)
    router = Router(id="r", name="r", vni=9000, gateway=RouterGateway(network=outside.id, **way))
    host.engine.change([UPLINK, Change(Network, outside.id, outside), Change(Router, "r", router)])
    host.open()
    async with running(host.exits.run()):
        await settled(host, states=1)
        (exit,) = await exits_of_host(store, "h1")
        assert (exit.network, exit.addresses) == (outside.id, ())
        host.engine.change(leads_out(outside))
        await settled(host, states=2)
        assert await host.has() == ["203.0.113.20"]


async def test_a_missing_uplink_keeps_its_exit_and_one_that_is_not_configured_gives_it_back(
    store: FaultyStore, outside: Network
) -> None:
    await claim_exit(store, "h1", outside.id)
    host = Host(store)
    host.open()
    async with running(host.exits.run()):
        await settled(host, states=1)
    assert await host.has() == ["203.0.113.20"]

    other = Host(store, physicals=())
    other.open()
    async with running(other.exits.run()):
        async with asyncio.timeout(5):
            while await other.has():  # noqa: ASYNC110 - a store has no event
                await asyncio.sleep(0)


async def test_an_exhausted_pool_is_reported_with_a_way_out(store: FaultyStore, outside: Network) -> None:
    await claim_exit(store, "h2", outside.id)
    host = Host(store)
    host.engine.change([UPLINK, *leads_out(outside)])
    host.open()
    async with running(host.exits.run()):
        await settled(host, states=1)
        assert "no address of network 'ext' is left" in host.states[-1]
        assert "--pool" in host.states[-1]


async def test_a_record_that_is_unreadable_stops_nothing(store: FaultyStore, outside: Network) -> None:
    odd = keys.exit("h1", "odd")
    await store.commit((), [Put(odd, b"?")])
    host = Host(store)
    host.engine.change([UPLINK, *leads_out(outside)])
    host.open()
    async with running(host.exits.run()):
        await settled(host, states=1)
    assert "exit" in host.states[-1]
    assert keys.exit("h1", outside.id) in (await store.snapshot(keys.EXITS)).items
    await store.commit((), [Delete(odd)])


async def test_an_exit_stops_exchanging_addresses_when_a_proxy_answers_for_all(
    store: FaultyStore, outside: Network
) -> None:
    intent, host = Intent(store), Host(store)
    (subnet,) = await intent.subnets.list("ext")
    await intent.subnets.set(subnet.id, pool=("203.0.113.20", "203.0.113.99"))
    tried: list[str] = []
    async with running(host.exits.run()):
        host.engine.change([UPLINK, *leads_out(outside)])
        host.open()
        await settled(host, states=1)
        while (address := (await host.has())[0]) not in tried:
            tried.append(address)
            (exit,) = await exits_of_host(store, "h1")
            conflict = WithheldAddress(outside.id, address, "02:00:00:00:00:99")
            states = len(host.states)
            host.engine.change(
                [Change(HostSnatAddresses, exit.id, exit), Change(WithheldAddress, conflict.id, conflict)]
            )
            await settled(host, states=states + 1)
    assert len(tried) == MAX_CONFLICTS + 1
    assert f"address {tried[-1]} of network 'ext' is not used" in host.states[-1]
