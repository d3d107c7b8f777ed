"""The planes watch and gossip together, while hosts change their endpoints without the store."""

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path

import pytest
from tests.support.ports import free_port
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running

from plait.agent.engine import Engine
from plait.agent.feeds.reach import ReachFeed
from plait.model import codec
from plait.model.entities import Endpoint, LiveHost
from plait.model.view.records import Change
from plait.reach.api import Announced, Interest, Reach, Withdrawn
from plait.reach.gossip import plane as gossip_plane
from plait.reach.gossip.options import GossipOptions, Timing
from plait.reach.hosts import living_hosts
from plait.reach.opening import Plane, PlaneOptions, open_reach
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

from .reach_clusters import endpoint

ADDRESSES = {"a": "127.0.0.2", "b": "127.0.0.3"}
OLD, NEW, STAYS = (endpoint(port, "a") for port in ("old", "new", "stays"))


class PoweredOff(FaultyStore):
    """A store that never answers."""

    async def _hang(self, *arguments: object):
        await asyncio.Event().wait()

    snapshot = snapshots = get = commit = _hang


async def until(holds: Callable[[], bool]) -> None:
    while not holds():  # noqa: ASYNC110 - the view has no event for this
        await asyncio.sleep(0.01)


class Hosts:
    def __init__(self, folder: Path) -> None:
        self.store, self._folder, self._port = MemoryStore(), folder, free_port()
        self.fronts = {host: FaultyStore(self.store) for host in ADDRESSES}
        self.gossip: dict[str, gossip_plane.GossipReach] = {}
        self.records: dict[str, LiveHost] = {}
        self._tasks: dict[str, list[asyncio.Task[None]]] = {}

    async def start(self, host: str, *ports: Endpoint, gossip_port: int = 0) -> Reach:
        """Start or restart an agent that has `ports`, and has not announced them yet."""
        await self.stop(host)
        front = self.fronts[host]
        options = PlaneOptions(
            front,
            host,
            partial(living_hosts, front, assumed_alive=tuple(self.records.values())),
            vtep=ADDRESSES[host],
            own_ports=lambda: [(each.network, each.port) for each in ports],
            gossip=GossipOptions(
                port=gossip_port or self._port,
                keys_file=self._folder / f"{host}.keys",
                identity_file=self._folder / f"{host}.identity",
                grace_s=0,
                rests_s=lambda: 3600,
            ),
        )
        opened = open_reach([Plane.WATCH, Plane.GOSSIP], options)
        here = self.records[host] = LiveHost(name=host, vtep=ADDRESSES[host], public_key=opened.public_key)
        await self.store.commit([], [Put(keys.host(host), codec.encode(here))])
        opened.appear(here)
        self.gossip[host] = opened.gossip

        async def follow_hosts() -> None:
            async for _ in opened.living():
                pass

        self._tasks[host] = [asyncio.create_task(work) for work in (opened.plane.run(), follow_hosts())]
        await opened.plane.own_records()
        return opened.plane

    async def stop(self, host: str) -> None:
        tasks = self._tasks.pop(host, [])
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def until_stored(self, *endpoints: Endpoint) -> None:
        stored = WatchReach(self.store, "a")
        while {*(await stored.own_records()).values()} != {*endpoints}:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.fixture
async def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Hosts]:
    monkeypatch.setattr(gossip_plane, "Timing", partial(Timing, alone_after_s=0.6))
    made = Hosts(tmp_path)
    yield made
    for host in ADDRESSES:
        await made.stop(host)


@pytest.fixture
async def owner(hosts: Hosts) -> Reach:
    plane = await hosts.start("a", OLD, STAYS)
    await plane.announce(OLD, STAYS)
    await hosts.until_stored(OLD, STAYS)
    return plane


async def test_stored_records_of_a_cut_off_host_do_not_count(hosts, owner, listen) -> None:
    changed = endpoint("stays", "a", ip="10.0.0.9")
    hosts.fronts["a"].lose()
    await owner.withdraw(OLD)
    await owner.announce(changed)
    listener = listen(await hosts.start("b"), "n")
    await listener.until_known(changed)
    await owner.withdraw(changed)  # The host leaves the network's topic, and joins it again.
    await listener.until_known()
    listener.received.clear()
    await owner.announce(NEW)
    await listener.until_known(NEW)
    assert listener.received == [Announced(NEW)]
    hosts.fronts["a"].find()
    await hosts.until_stored(NEW)


async def test_only_the_stored_records_count_of_a_host_that_uses_another_store(hosts, owner, listen) -> None:
    hosts.fronts["a"].lose()
    await owner.announce(NEW)
    listener = listen(await hosts.start("b"), "n")
    hosts.gossip["b"].follow_store("first", is_reached=True)
    await listener.until_known(OLD, STAYS, NEW)
    await listener.until_in_sync("n")
    listener.received.clear()
    hosts.gossip["a"].follow_store("recovered", is_reached=True)
    await listener.until_known(OLD, STAYS)
    hosts.gossip["a"].follow_store("first", is_reached=False)
    await listener.until_known(OLD, STAYS, NEW)
    assert listener.received == [Withdrawn("n", "new"), Announced(NEW)]


async def test_stale_records_stay_void_when_the_store_returns_and_the_owner_restarts(
    hosts, owner, listen
) -> None:
    listener = listen(await hosts.start("b"), "n")
    await listener.until_in_sync("n")
    listener.received.clear()
    for front in hosts.fronts.values():
        front.lose()
    await owner.withdraw(OLD)
    await listener.until_known(STAYS)
    hosts.fronts["b"].find()
    by_store = endpoint("by-store", "c")
    await hosts.store.commit([], [Put(keys.host("c"), codec.encode(LiveHost(name="c", vtep="127.0.0.4")))])
    await WatchReach(hosts.store, "c").announce(by_store)
    await listener.until_known(STAYS, by_store)
    await (await hosts.start("a", STAYS)).announce(STAYS, NEW)
    await listener.until_known(STAYS, by_store, NEW)
    assert listener.received == [Withdrawn("n", "old"), Announced(by_store), Announced(NEW)]
    hosts.fronts["a"].find()
    await hosts.until_stored(STAYS, NEW)


async def test_stored_records_count_until_a_new_agent_has_decided_on_all_its_ports(hosts, listen) -> None:
    await WatchReach(hosts.store, "a").announce(OLD, STAYS)
    owner = await hosts.start("a", STAYS, NEW)
    await owner.announce(NEW)
    await hosts.until_stored(STAYS, NEW)
    listener = listen(await hosts.start("b"), "n")
    await listener.until_in_sync("n")
    assert {*listener.known.values()} == {STAYS, NEW}


async def test_agents_that_start_beside_a_powered_off_store_learn_by_gossip(hosts, owner) -> None:
    await hosts.start("b")
    hosts.fronts = {host: PoweredOff(hosts.store) for host in ADDRESSES}
    owner = await hosts.start("a", NEW)
    await owner.announce(NEW)
    await owner.withdraw(OLD, STAYS)
    engine, interest, unheard = Engine("b"), Interest(), endpoint("unheard", "c")
    engine.change([Change(Endpoint, each.port, each) for each in (OLD, unheard)])
    engine.change([Change(LiveHost, name, record) for name, record in hosts.records.items()])
    engine.open_gate()
    interest.set(frozenset("n"))
    feed = ReachFeed(await hosts.start("b"), engine, interest)
    async with running(feed.run()):
        await feed.complete("n")
        await until(lambda: {*engine.view.all(Endpoint)} == {NEW, unheard})


async def test_the_store_carries_a_host_whose_gossip_becomes_blocked(
    hosts, owner, listen, monkeypatch
) -> None:
    monkeypatch.setattr(gossip_plane, "_PROBING_S", 0)
    listener = listen(await hosts.start("b"), "n")
    await listener.until_in_sync("n")
    owner = await hosts.start("a", STAYS, NEW, gossip_port=free_port())
    await owner.announce(STAYS, NEW)
    await listener.until_known(STAYS, NEW)
    assert Withdrawn("n", "stays") not in listener.received
