"""Deleted things leave nothing behind: an agent's memory and the store grow with size, not with time.

Things of every kind are made and deleted, with new ids each time. Then the entries of all collections that
can be reached from the agent are counted.
"""

import asyncio
import gc
import types
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path

import pytest

from plait.agent.agent import Agent
from plait.agent.options.config import Config
from plait.agent.options.switch import BridgeMapping
from plait.agent.report.snat_addresses import SnatAddresses
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch import database, tunnel_ports
from plait.agent.switch.underlay import Vtep
from plait.features.dns.feed import EntryFeed
from plait.features.dns.resolver.name_index import NameIndex
from plait.features.wiring import EXTENSIONS
from plait.intent import Intent, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.model import codec
from plait.model.entities import Endpoint, LiveHost, Port, Transport
from plait.model.policy import Direction, Protocol
from plait.model.services import ServicePort
from plait.model.view.records import Attachment, Change, Tunnels, Uplinks
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.memory import MemoryStore

from .fake_switch import FakeSwitch

NOT_OURS = (
    types.ModuleType,
    type,
    types.FunctionType,
    asyncio.AbstractEventLoop,
    asyncio.Event,
    asyncio.Future,
    MemoryStore,
)
NOT_COUNTED = (
    "Compiler._shared_reads",
    "EndpointAnnouncements._lost",
    "EndpointAnnouncements._taken",
    "UplinkAnnouncements._due",
    "SwitchDatabase.",
    "RemovedBackends.",
)
"""Caches with a limit, what is due within a second, and parts that don't run here."""


def entries(root: object) -> Counter[str]:
    """The entries of all collections that can be reached from `root`, by the attribute that holds them."""
    found: Counter[str] = Counter()
    seen = set()
    queue = deque([(root, "")])
    while queue:
        thing, place = queue.popleft()
        if id(thing) in seen or isinstance(thing, NOT_OURS):
            continue
        seen.add(id(thing))
        if isinstance(thing, dict):
            found[place] += len(thing)
            queue.extend((each, f"{place}[]") for item in thing.items() for each in item)
        elif isinstance(thing, list | set | frozenset | deque | tuple):
            found[place] += len(thing)
            queue.extend((each, f"{place}[]") for each in thing)
        elif isinstance(thing, types.MethodType):
            queue.append((thing.__self__, place))
        else:
            queue.extend((value, f"{type(thing).__name__}.{name}") for name, value in attributes(thing))
    return found


def attributes(thing: object) -> Iterator[tuple[str, object]]:
    yield from getattr(thing, "__dict__", {}).items()
    for kind in type(thing).__mro__:
        slots = kind.__dict__.get("__slots__", ())
        for name in (slots,) if isinstance(slots, str) else slots:
            if hasattr(thing, name):
                yield name, getattr(thing, name)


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
            gc.collect()
            held.append(
                entries((host.agent, host.names, host.index)) + Counter(tasks=len(asyncio.all_tasks()))
            )
            stored.append(set((await store.snapshot("")).items))
    grown = {place: more for place, more in (held[5] - held[2]).items() if not place.startswith(NOT_COUNTED)}
    assert not grown, grown
    assert stored[5] == stored[2]
