"""The engine's input: from the store, from a plane, from disk; and when the view counts as complete."""

import asyncio
from collections.abc import AsyncGenerator
from functools import partial

import pytest
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import port, running, until

from plait.agent.engine import Engine, Gate
from plait.agent.feeds.intent import HOSTS, IntentFeed, reach_of
from plait.agent.feeds.reach import ReachFeed
from plait.agent.state_cache import from_disk, to_disk
from plait.model import codec
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.view.records import Attachment, Change, Key, Number, Tunnels, Uplinks
from plait.reach.api import (
    Announced,
    Away,
    InSync,
    Interest,
    Left,
    Place,
    ReachEvent,
    ReachUnavailable,
    Withdrawn,
)
from plait.reach.hosts import living_hosts
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.kinds import records_of
from plait.store.memory import MemoryStore

RED = Network(id="red", name="red", vni=5000)


def endpoint(id: str, network: str = "red", host: str = "h2") -> Endpoint:
    return Endpoint(network=network, port=id, mac="02:00:00:00:00:02", host=host)


class Plane:
    """A reach plane whose events a test hands in."""

    def __init__(self) -> None:
        self.queue: asyncio.Queue[ReachEvent | ReachUnavailable] = asyncio.Queue()

    async def run(self) -> None: ...

    async def announce(self, *endpoints: Endpoint) -> None: ...

    async def withdraw(self, *endpoints: Endpoint) -> None: ...

    async def own_records(self) -> dict[Place, Endpoint]:
        return {}

    async def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        while True:
            event = await self.queue.get()
            if isinstance(event, ReachUnavailable):
                raise event
            yield event

    def say(self, *events: ReachEvent | ReachUnavailable) -> None:
        for event in events:
            self.queue.put_nowait(event)


def interested_in(*networks: str) -> Interest:
    interest = Interest()
    interest.set(frozenset(networks))
    return interest


async def test_hosts_that_do_not_encrypt_like_this_one_count_as_dead_and_are_named() -> None:
    store, engine, named = MemoryStore(), Engine("h1"), list[set[str]]()
    sealed, plain = (
        LiveHost(name="h2", vtep="100.64.0.2", encryption="x"),
        LiveHost(name="h3", vtep="172.16.0.3"),
    )
    await store.commit([], [Put(keys.host(each.name), codec.encode(each)) for each in (sealed, plain)])
    feed = IntentFeed(
        store,
        engine,
        Interest(),
        lambda reason: None,
        reaches=lambda host: bool(host.encryption),
        on_strangers=lambda names: named.append(set(names)),
    )
    async with running(feed.run()):
        await until(lambda: engine.view.get(LiveHost, "h2") == sealed)
        assert (engine.view.get(LiveHost, "h3"), named) == (None, [{"h3"}])
        changed = LiveHost(name="h3", vtep="100.64.0.3", encryption="x")
        await store.commit([], [Put(keys.host("h3"), codec.encode(changed))])
        await until(lambda: engine.view.get(LiveHost, "h3") == changed)
        assert named[-1] == set()


async def test_intent_follows_the_own_ports_and_their_networks_and_nothing_else() -> None:
    store, engine, interest = MemoryStore(), Engine("h1"), Interest()
    await store.commit(
        [],
        [
            Put(keys.network("red"), codec.encode(RED)),
            Put(keys.network("blue"), codec.encode(Network(id="blue", name="blue", vni=5001))),
            Put(keys.bound("h1", "p"), codec.encode(port("p"))),
            Put(keys.bound("h2", "q"), codec.encode(port("q", "blue"))),
        ],
    )
    async with running(IntentFeed(store, engine, interest, lambda reason: None).run()):
        await until(lambda: engine.view.get(Network, "red") is not None)
        assert engine.view.get(Network, "blue") is None
        assert interest.networks == {"red"}
        await store.commit([], [Delete(keys.bound("h1", "p"))])
        await until(lambda: engine.view.get(Network, "red") is None)
        assert interest.networks == frozenset()


async def test_a_gateway_host_follows_its_routers_and_meets_who_is_behind_them() -> None:
    store, engine, interest = MemoryStore(), Engine("h1"), Interest()
    gateway = RouterGateway(network="ext", hosts=("h1", "h2"))
    interface = RouterInterface(
        router="r",
        network="red",
        subnet="s",
        prefix="10.0.0.0/24",
        address="10.0.0.1",
        mac="02:00:00:00:00:01",
    )
    router = Router(id="r", name="r", vni=5002, gateway=gateway)
    external = Network(id="ext", name="ext", vni=5001, physical="office")
    await store.commit(
        [],
        [
            Put(keys.network("red"), codec.encode(RED)),
            Put(keys.network("ext"), codec.encode(external)),
            *(Put(key, value) for key, value in records_of(router).items()),
            *(Put(key, value) for key, value in records_of(interface).items()),
        ],
    )
    async with running(IntentFeed(store, engine, interest, lambda reason: None).run()):
        engine.change([Change(Uplinks, "", Uplinks((("office", 64001),)))])
        await until(lambda: engine.view.get(Network, "red") is not None)
        await until(lambda: engine.view.get(Network, "ext") is not None)
        assert interest.networks == {"red"}
        await store.commit([], [Delete(keys.gateway_host("h1", "r"))])
        await until(lambda: engine.view.get(Router, "r") is None)
        assert interest.networks == frozenset()


async def test_hosts_whose_leases_ran_out_during_an_outage_are_kept_for_those_who_come_back() -> None:
    memory, engine = MemoryStore(), Engine("h1")
    store = FaultyStore(memory)
    host = LiveHost(name="h2", vtep="172.16.0.2")
    reasons: list[str] = []
    engine.change([Change(LiveHost, "h2", host)])
    living = partial(living_hosts, store, grace_s=3600, assumed_alive=(host,))
    store.lose()
    async with running(IntentFeed(store, engine, Interest(), reasons.append, living=living).run()):
        await until(lambda: bool(reasons))
        store.find()
        await until(lambda: HOSTS not in engine.gate.awaited)
        assert engine.view.get(LiveHost, "h2") == host
        await memory.commit([], [Put(keys.host("h2"), codec.encode(host))])
        await memory.commit([], [Put(keys.host("h3"), codec.encode(LiveHost(name="h3", vtep="172.16.0.3")))])
        await until(lambda: engine.view.get(LiveHost, "h3") is not None)
        assert engine.view.get(LiveHost, "h2") == host


async def test_a_record_that_cannot_be_read_leaves_what_stood_before() -> None:
    store, engine = MemoryStore(), Engine("h1")
    key = keys.bound("h1", "p")
    await store.commit([], [Put(key, codec.encode(port("p")))])
    feed = IntentFeed(store, engine, Interest(), lambda reason: None)
    async with running(feed.run()):
        await until(lambda: engine.view.get(Port, "p") is not None)
        await store.commit([], [Put(key, b'{"schema":99}')])
        await until(lambda: bool(engine.faults.reported))
        assert engine.view.get(Port, "p") == port("p")
        (problem,) = engine.faults.reported
        assert "port p is refused" in problem.text
        assert "schema 99" in problem.text
        await store.commit([], [Put(key, codec.encode(port("p", security=False)))])
        await until(lambda: not engine.faults.reported)


async def test_unmentioned_endpoint_is_removed_once_the_plane_is_in_sync() -> None:
    engine, plane = Engine("h1"), Plane()
    engine.change([Change(Endpoint, "old", endpoint("old"))])
    async with running(ReachFeed(plane, engine, interested_in("red")).run()):
        plane.say(Announced(endpoint("new")))
        await until(plane.queue.empty)
        assert engine.view.get(Endpoint, "old") is not None
        plane.say(InSync("red"))
        await until(lambda: engine.view.get(Endpoint, "old") is None)
        assert engine.view.get(Endpoint, "new") is not None
        plane.say(Withdrawn("red", "new"))
        await until(lambda: engine.view.get(Endpoint, "new") is None)


async def test_a_network_is_complete_once_all_that_stood_is_in_the_view() -> None:
    engine, plane = Engine("h1"), Plane()
    feed = ReachFeed(plane, engine, interested_in("red"))
    async with running(feed.run()):
        complete = asyncio.ensure_future(feed.complete("red"))
        plane.say(InSync("blue"), Announced(endpoint("a")))
        await until(plane.queue.empty)
        assert not complete.done()
        plane.say(InSync("red"))
        await complete
        assert engine.view.get(Endpoint, "a") is not None


@pytest.mark.parametrize("has_last_view", [True, False])
async def test_gate_waits_for_a_late_plane_only_without_a_last_view(
    has_last_view: bool,
) -> None:
    engine, plane = Engine("h1"), Plane()
    engine.gate.wait_for(reach_of("red"))
    engine.change([Change(Endpoint, "old", endpoint("old"))])
    feed = ReachFeed(plane, engine, interested_in("red"), has_last_view=has_last_view)
    async with running(feed.run()):
        plane.say(Away(), Announced(endpoint("new")))
        await until(plane.queue.empty)
        if has_last_view:
            await feed.complete("red")
            await until(lambda: engine.view.get(Endpoint, "new") is not None)
        assert (reach_of("red") in engine.gate.awaited) is not has_last_view
        assert engine.view.get(Endpoint, "old") is not None
        plane.say(InSync("red"))
        await until(lambda: engine.view.get(Endpoint, "old") is None)
        assert engine.view.get(Endpoint, "new") is not None


async def test_a_lost_plane_takes_nothing_back() -> None:
    engine, plane = Engine("h1"), Plane()
    async with running(ReachFeed(plane, engine, interested_in("red")).run()):
        plane.say(Announced(endpoint("a")), InSync("red"), ReachUnavailable("gone"), InSync("blue"))
        await until(plane.queue.empty)
        assert engine.view.get(Endpoint, "a") is not None


async def test_a_network_that_the_plane_left_is_forgotten_and_received_again_when_it_returns() -> None:
    engine, plane, interest = Engine("h1"), Plane(), interested_in("red", "blue")
    async with running(ReachFeed(plane, engine, interest).run()):
        plane.say(Announced(endpoint("a")), Announced(endpoint("x", "blue")), InSync("red"), InSync("blue"))
        await until(lambda: engine.view.get(Endpoint, "x") is not None)
        plane.say(Left("red"))
        await until(lambda: engine.view.get(Endpoint, "a") is None)
        assert engine.view.get(Endpoint, "x") is not None
        plane.say(Announced(endpoint("b")), InSync("red"), Announced(endpoint("c")))
        await until(lambda: engine.view.get(Endpoint, "c") is not None)
        assert engine.view.get(Endpoint, "b") is not None


async def test_interest_that_left_and_came_back_before_the_plane_looked_loses_nothing() -> None:
    engine, plane, interest = Engine("h1"), Plane(), interested_in("red")
    async with running(ReachFeed(plane, engine, interest).run()):
        plane.say(InSync("red"))
        await until(plane.queue.empty)
        interest.set(frozenset())
        plane.say(Announced(endpoint("a")))
        await until(lambda: engine.view.get(Endpoint, "a") is not None)
        interest.set(frozenset({"red"}))
        plane.say(Announced(endpoint("b")))
        await until(lambda: engine.view.get(Endpoint, "b") is not None)


async def test_events_of_one_network_are_kept_while_another_is_left() -> None:
    engine, plane, interest = Engine("h1"), Plane(), interested_in("red", "blue")
    async with running(ReachFeed(plane, engine, interest).run()):
        interest.set(frozenset({"red"}))
        plane.say(Announced(endpoint("a")), Announced(endpoint("x", "blue")), Left("blue"), InSync("red"))
        await until(plane.queue.empty)
        await until(lambda: engine.view.get(Endpoint, "a") is not None)
        assert engine.view.get(Endpoint, "x") is None


async def test_feeds_forget_networks_at_the_start_when_a_killed_run_could_not() -> None:
    engine, interest = Engine("h1"), Interest()
    engine.change([Change(Network, "red", RED), Change(Endpoint, "a", endpoint("a"))])
    intent = IntentFeed(MemoryStore(), engine, interest, lambda reason: None)
    async with running(intent.run(), ReachFeed(Plane(), engine, interest).run()):
        await until(lambda: not engine.view.count(Network) and not engine.view.count(Endpoint))


async def test_this_host_lives_as_far_as_it_knows() -> None:
    store, engine = MemoryStore(), Engine("h1")
    hosts = {name: LiveHost(name=name, vtep=f"172.16.0.{n}") for n, name in enumerate(("h1", "h2"), 1)}
    await store.commit([], [Put(keys.host(name), codec.encode(host)) for name, host in hosts.items()])
    async with running(IntentFeed(store, engine, Interest(), lambda reason: None).run()):
        await until(lambda: engine.view.count(LiveHost) == 2)
        await store.commit([], [Delete(keys.host(name)) for name in hosts])
        await until(lambda: engine.view.get(LiveHost, "h2") is None)
        assert engine.view.get(LiveHost, "h1") == hosts["h1"]


def test_the_gate_does_not_wait_for_a_complete_source_unless_it_was_left_since() -> None:
    gate, ready = Gate(), []
    gate.on_ready(lambda: ready.append(True))
    gate.wait_for("ports", "red")
    gate.mark_complete("red")
    gate.wait_for("red")
    assert gate.awaited == {"ports"}
    gate.drop("red")
    gate.wait_for("red", "blue")
    assert gate.awaited == {"ports", "red", "blue"}
    gate.mark_complete("ports", "red")
    assert not ready
    gate.drop("blue")
    assert ready == [True]


def test_the_gate_opens_once_when_nothing_is_awaited_any_more() -> None:
    gate, ready = Gate(), []
    gate.on_ready(lambda: ready.append(True))
    gate.wait_for("ports", "hosts")
    gate.mark_complete("ports")
    gate.wait_for("network red")
    gate.mark_complete("hosts")
    assert not ready
    gate.mark_complete("network red")
    assert ready == [True]
    gate.open()
    gate.wait_for("network blue")
    gate.mark_complete("network blue")
    assert ready == [True]


def test_nothing_is_compiled_before_the_gate_opens_and_everything_at_once_then() -> None:
    engine = Engine("h1")
    engine.change(
        [
            Change(Network, "red", RED),
            Change(Port, "p", port("p")),
            Change(Attachment, "p", Attachment("p", 1)),
        ]
    )
    assert not engine.compiler.flows
    engine.open_gate()
    assert engine.compiler.made_by(Key("station", "p"))
    compiler = engine.compiler
    assert engine.switch.pending == len(compiler.flows) + len(compiler.groups) + len(compiler.meters)


def test_a_multicast_group_gets_a_number_with_its_first_subscriber_and_gives_it_back_with_the_last() -> None:
    engine = Engine("h1")
    engine.open_gate()
    a, b = (port(id, multicast=("239.1.1.1", "239.1.1.2")[:n]) for id, n in (("a", 1), ("b", 2)))
    engine.change([Change(Network, "red", RED)])
    for each, number in ((a, 1), (b, 2)):
        engine.change([Change(Port, each.id, each), Change(Attachment, each.id, Attachment(each.id, number))])
    assert {n.owner: n.number for n in engine.view.all(Number)} == {
        "red/239.1.1.1": 1,
        "red/239.1.1.2": 2,
    }
    engine.change([Change(Port, "b", None)])
    assert {n.owner: n.number for n in engine.view.all(Number)} == {"red/239.1.1.1": 1}
    engine.change([Change(Port, "a", None)])
    assert not list(engine.view.all(Number))


def test_last_view_restores_records_of_other_hosts_but_not_of_the_switch() -> None:
    changes = [
        Change(Port, "p", port("p", multicast=("239.1.1.1",))),
        Change(Endpoint, "q", endpoint("q")),
        Change(Network, "red", RED),
        Change(LiveHost, "h2", LiveHost(name="h2", vtep="172.16.0.2")),
        Change(Number, "multicast/red/239.1.1.1", Number("multicast", "red/239.1.1.1", 7)),
    ]
    of_the_switch = [Change(Attachment, "p", Attachment("p", 1)), Change(Tunnels, "", Tunnels())]
    records = {key: value for key, value in to_disk([*changes, *of_the_switch]) if value is not None}
    assert sorted(from_disk(records), key=str) == sorted(changes, key=str)


@pytest.mark.parametrize("record", [("port/p", b"{}"), ("group/x", b"7"), ("nonsense/x", b"{}"), ("", b"")])
def test_a_record_on_disk_that_cannot_be_read_is_left_out(record: tuple[str, bytes]) -> None:
    assert not list(from_disk(dict([record])))
