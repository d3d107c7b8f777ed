"""Deleted things leave nothing behind: an agent's memory and the store grow with size, not with time.

Things of every kind are made and deleted, with new ids each time: in equal rounds, and at random. Then the
entries of all collections that can be reached from the agent are counted.
"""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from tests.support.sizes import differences, former_reads, sizes
from tests.support.tiers import sized

from plait.agent.agent import Agent
from plait.agent.options.config import Config
from plait.agent.options.switch import BridgeMapping
from plait.agent.report.snat_addresses import SnatAddresses
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch import database, tunnel_ports
from plait.agent.switch.database import SwitchDatabase
from plait.agent.switch.stale_connections import RemovedBackends
from plait.agent.switch.underlay import Vtep
from plait.features.dns.feed import EntryFeed
from plait.features.dns.resolver.name_index import NameIndex
from plait.features.wiring import EXTENSIONS
from plait.intent import Intent, IntentError, InUse, NotFound, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.model import codec
from plait.model.entities import Endpoint, LiveHost, Port, Transport
from plait.model.security.policy import Direction, Protocol
from plait.model.services import ServicePort
from plait.model.view.records import Attachment, Change, Tunnels, Uplinks
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.memory import MemoryStore
from plait.store.reads import portions

from .fake_switch import FakeSwitch

NOT_RUNNING = (SwitchDatabase, RemovedBackends)
"""These parts only collect work here."""
LIMITS = {"UplinkAnnouncements._due": 16}
"""Announcements are repeated within seconds."""
OF_PORTS = ("View._recent_endpoints", "PortEvaluator._of_policies", "EndpointQueries._left")
"""These have an entry for some of the living ports."""


@pytest.fixture(autouse=True)
def _short_echo_delay(monkeypatch):
    monkeypatch.setattr("plait.agent.feeds.reach.ECHO_DELAY_S", 0.02)


def _sends_packets(part: object) -> bool:
    return type(part).__module__.startswith(("plait.agent.punts.", "plait.features.direct."))


class Host:
    """An agent whose switch is in memory: whatever plugs in and confirms is done here."""

    def __init__(self, folder: Path, store: Store) -> None:
        config = Config(
            host="h1",
            underlay_address="192.0.2.1",
            state_dir=folder,
            ovs_rundir=folder,
            host_services=False,
            dns=False,
            bridge_mappings=(BridgeMapping("office:br-office"),),
        )
        self.agent = Agent(config, store, DiskView(folder / "view"), Vtep("192.0.2.1"), EXTENSIONS).driver
        self.engine = self.agent.engine
        self.names, self.index = EntryFeed(self.engine, lambda: None), NameIndex("plait")
        self.switch = FakeSwitch()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        agent, engine = self.agent, self.engine
        parts = (
            engine,
            agent.presence,
            agent._hosts.living,
            agent.own,
            agent.intent,
            agent.planes.plane,
            agent.reach,
            agent.reporting,
            *(part for part in agent.parts if isinstance(part, SnatAddresses) or _sends_packets(part)),
        )
        tasks = [asyncio.create_task(part.run()) for part in parts]
        here = LiveHost(name="h1", vtep="192.0.2.1")
        agent.presence.appear(here)
        tunnels, uplinks = Tunnels(((Transport.VXLAN, 4000),)), Uplinks((("office", 4001),))
        engine.change(
            [Change(LiveHost, "h1", here), Change(Tunnels, "", tunnels), Change(Uplinks, "", uplinks)]
        )
        agent._database.problem = lambda port: None  # type: ignore[method-assign]
        agent.reporting.confirmed()
        engine.switch.dumped(*self.switch.dump())
        engine.gate.mark_complete(database.SOURCE, tunnel_ports.SOURCE)
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(20):
            while not condition() or self.engine.switch.pending or self.names.is_stale:
                self._plug()
                self._program()
                self.index.apply(self.names.changes())
                await asyncio.sleep(0)

    async def settle(self, store: Store) -> None:
        """Return when all ports are up, and the agent has nothing left to do."""
        count = len(await Intent(store).ports.list(host="h1"))
        await self.until(lambda: self.agent.reporting.statuses.counts().get("up") == count)
        changes = None
        while changes != (changes := self.engine.changes):
            await asyncio.sleep(0.05)
            await self.until(lambda: not self.agent.reach._batch)

    def parts(self) -> object:
        return self.agent, self.names, self.index

    def sizes(self) -> Counter[str]:
        return sizes(self.parts(), without=(MemoryStore, asyncio.Task, *NOT_RUNNING))

    def _plug(self) -> None:
        view = self.engine.view
        ports, plugged = (
            {port.id for port in view.all(Port)},
            {each.port: each for each in view.all(Attachment)},
        )
        free = (number for number in count(1) if number not in {each.ofport for each in plugged.values()})
        changes = [Change(Attachment, id, None) for id in plugged.keys() - ports]
        changes += [Change(Attachment, id, Attachment(id, next(free))) for id in ports - plugged.keys()]
        if changes:
            self.engine.change(changes)

    def _program(self) -> None:
        while mods := self.engine.switch.take(500):
            assert not self.switch.commit(mods)
            self.engine.switch.committed()
        self.agent.reporting.confirmed()


async def begin(store: Store) -> None:
    """Make the things that stay: another host, and a network with an endpoint of each host."""
    await store.commit([], [Put(keys.host("h2"), codec.encode(LiveHost(name="h2", vtep="192.0.2.2")))])
    intent = Intent(store)
    await intent.hosts.create("h1")
    await intent.networks.create("hub", subnets=["10.9.0.0/24"])
    for host in ("h1", "h2"):
        await intent.ports.create(PortSpec(name=f"hub-{host}", network="hub", host=host, device="hub"))


async def live(host: Host, store: Store, number: int) -> None:
    """Networks, a router, groups, a service and ways in and out come, are used by two hosts, and go."""
    intent, far = Intent(store), WatchReach(store, "h2")
    inner, outer, office, router = (f"{name}{number}" for name in ("inner", "outer", "office", "router"))
    await intent.networks.create(inner, subnets=["10.0.0.0/24", "fd00::/64"])
    await intent.networks.create(outer, subnets=["10.1.0.0/24"])
    await intent.networks.create(office, subnets=["203.0.113.0/24"], physical="office")
    await intent.routers.create(router)
    subnets = [
        each for network in (inner, outer, "hub") for each in await intent.subnets.list(network=network)
    ]
    for subnet in subnets:
        await intent.interfaces.add(router, subnet.id)
    await intent.gateways.set(router, office)
    await intent.groups.create("web")
    await intent.address_groups.create("friends", ["198.51.100.0/24"])
    await intent.rules.add(
        "web", Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), remote_group="web"
    )
    await intent.rules.add("web", Direction.EGRESS, address_group="friends")
    near = [
        await intent.ports.create(PortSpec(name=name, network=inner, host="h1", device=name, groups=("web",)))
        for name in ("a", "b")
    ]
    distant = await intent.ports.create(PortSpec(name="c", network=outer, host="h2", device="c"))
    endpoint = Endpoint(network=distant.network, port=distant.id, mac=distant.mac, host="h2", ips=distant.ips)
    await far.announce(endpoint)
    service = ServicePort(protocol=Protocol.TCP, number=80, target=8080)
    await intent.services.create(ServiceSpec(name="shop", network=inner, ports=(service,)))
    await intent.backends.add("shop", "a")
    floating = await intent.floating.create(office, port="a")
    published = await intent.published.publish(PortNumber(8080), network=office, port="b")
    await host.until(lambda: host.agent.reporting.statuses.counts().get("up") == len(near) + 1)
    assert all(host.index.client(ofport) for ofport in host.index.clients())

    await intent.published.unpublish(published.id)
    await intent.floating.delete(floating.id)
    await intent.services.delete("shop", cascade=True)
    await far.withdraw(endpoint)
    await intent.ports.delete_all([*near, distant])
    await intent.gateways.unset(router)
    for subnet in subnets:
        await intent.interfaces.remove(router, subnet.id)
    await intent.routers.delete(router)
    await intent.groups.delete("web")
    await intent.address_groups.delete("friends")
    for network in (inner, outer, office):
        await intent.networks.delete(network, cascade=True)
    await host.until(
        lambda: host.agent.reporting.statuses.counts().get("up") == 1 == host.engine.view.count(Endpoint)
    )


@pytest.mark.ci
async def test_an_agent_and_its_store_hold_nothing_of_what_is_gone(tmp_path: Path) -> None:
    store = MemoryStore()
    await begin(store)
    host = Host(tmp_path, store)
    held, stored = [], []
    async with host.running():
        for number in range(6):
            await live(host, store, number)
            tasks = asyncio.all_tasks()
            held.append(sizes((host.parts(), tasks), without=(MemoryStore, *NOT_RUNNING)))
            stored.append(set((await store.snapshot("")).items))
    grown = held[5] - held[2]
    assert grown.keys() <= LIMITS.keys(), grown
    assert stored[5] == stored[2]


class Operator:
    """Creates objects with new names at random, and deletes them in any order that the store allows."""

    def __init__(self, store: Store, chance: random.Random) -> None:
        self.intent, self.far, self.chance = Intent(store), WatchReach(store, "h2"), chance
        self.deletions: list[Callable[[], Awaitable[object]]] = []
        self.endpoints: dict[str, Endpoint] = {}

    async def act(self, name: str) -> None:
        with suppress(IntentError):
            if self.deletions and self.chance.random() < 0.3:
                await self.delete(self.chance.choice(self.deletions))
            else:
                self.deletions.append(await self._create(name))

    async def delete(self, deletion: Callable[[], Awaitable[object]]) -> None:
        with suppress(NotFound):  # It has ended with another object.
            await deletion()
        self.deletions.remove(deletion)

    async def _create(self, name: str) -> Callable[[], Awaitable[object]]:
        intent, choice = self.intent, self.chance.choice
        network = choice(await intent.networks.list())
        port = choice(await intent.ports.list())
        groups = [group.name for group in await intent.groups.list()]
        match choice(("network", "group", "service", "router", "port", "port", "port")):
            case "network":
                await intent.networks.create(name, subnets=[f"10.0.{name[1:]}.0/24"])
                return partial(self._delete_network, name)
            case "group":
                await intent.groups.create(name)
                await intent.rules.add(name, Direction.INGRESS, remote_group=choice([name, *groups]))
                return partial(intent.groups.delete, name)
            case "service":
                ports = (ServicePort(protocol=Protocol.TCP, number=80, target=8080),)
                await intent.services.create(ServiceSpec(name=name, network=port.network, ports=ports))
                await intent.backends.add(name, port.id)
                return partial(intent.services.delete, name, cascade=True)
            case "router":
                await intent.routers.create(name)
                for subnet in await intent.subnets.list():
                    with suppress(IntentError):  # Another router has its gateway.
                        await intent.interfaces.add(name, subnet.id)
                return partial(intent.routers.delete, name, cascade=True)
        chosen = tuple(self.chance.sample(groups, min(len(groups), choice((0, 1, 2)))))
        spec = PortSpec(name=name, network=network.id, host=choice(("h1", "h2")), device=name, groups=chosen)
        port = await intent.ports.create(spec)
        if port.host == "h2":
            endpoint = Endpoint(
                network=port.network, port=port.id, mac=port.mac, host="h2", ips=port.ips, groups=port.groups
            )
            self.endpoints[port.id] = endpoint
            await self.far.announce(endpoint)
        return partial(self._delete_port, port)

    async def _delete_network(self, name: str) -> None:
        if await self.intent.ports.list(network=name):
            raise InUse("it has ports", "delete them first")
        await self.intent.networks.delete(name, cascade=True)

    async def _delete_port(self, port: Port) -> None:
        await self.intent.ports.delete(port.id)
        if port.id in self.endpoints:
            await self.far.withdraw(self.endpoints.pop(port.id))


@pytest.mark.parametrize("seed", range(sized(20, quick=2)))
@pytest.mark.ci
async def test_after_any_history_agent_and_store_equal_a_fresh_start(tmp_path: Path, seed: int) -> None:
    store = MemoryStore()
    await begin(store)
    for folder in ("old", "new"):
        (tmp_path / folder).mkdir()
    host, operator = Host(tmp_path / "old", store), Operator(store, random.Random(seed))
    async with host.running():
        await host.settle(store)
        empty, stored = host.sizes(), await store.snapshot("")
        for number in range(40):
            await operator.act(f"x{number}")
            if operator.chance.random() < 0.5:
                await host.settle(store)
        await host.settle(store)
        copy = await copy_of(store)
        fresh = Host(tmp_path / "new", copy)
        async with fresh.running():
            await fresh.settle(copy)
            expected = fresh.sizes()
            assert not differences(host.sizes(), expected, await limits(store) | former_reads(expected))
        for deletion in [*reversed(operator.deletions)] * 3:
            with suppress(IntentError):
                if deletion in operator.deletions:
                    await operator.delete(deletion)
        assert not operator.deletions
        await host.settle(store)
        assert not differences(host.sizes(), empty, await limits(store))
        assert (await store.snapshot("")).items.keys() == stored.items.keys()


async def limits(store: Store) -> dict[str, int]:
    return LIMITS | dict.fromkeys(OF_PORTS, len(await Intent(store).ports.list()))


async def copy_of(store: Store) -> Store:
    """Return the store without the agent of h1."""
    copy, items = MemoryStore(), (await store.snapshot("")).items
    lasting = [Put(key, item.value) for key, item in items.items() if key != keys.host("h1")]
    for portion in portions(lasting):
        await copy.commit([], portion)
    return copy
