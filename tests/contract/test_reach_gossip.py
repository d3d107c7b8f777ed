"""The plane "gossip" beyond what all planes promise: what it does when it can't listen, and on the wire."""

import asyncio
import socket
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from pathlib import Path

import pytest
from tests.support.ports import free_port
from tests.support.stores import FaultyStore

from plait.model.entities import LiveHost
from plait.reach.api import Announced, InSync, Interest, ReachEvent, ReachUnavailable, Withdrawn
from plait.reach.gossip import plane as module
from plait.reach.gossip.key_ring import rings
from plait.reach.gossip.knowledge import Down
from plait.reach.gossip.liveness import HostStates
from plait.reach.gossip.options import GossipOptions
from plait.reach.gossip.outbox import Outbox
from plait.reach.gossip.plane import GossipReach
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp, Living
from plait.store.memory import MemoryStore
from plait.wire.gossip.messages import Accusation, encode

from .gossip_cluster import no_leases
from .reach_clusters import endpoint, turns_until


def plane_on(
    port: int,
    store: MemoryStore | FaultyStore,
    states: list[str],
    *,
    host: str = "a",
    address: str = "127.0.0.1",
    seeds: tuple[str, ...] = (),
    leased: Living = no_leases,
    **options,
) -> GossipReach:
    made = GossipReach(
        host,
        address=address,
        options=GossipOptions(port=port, seeds=seeds, **options),
        rings=partial(rings, store, None),
        leased=leased,
        on_state=states.append,
    )
    made.living.is_known.set()
    return made


async def test_plane_reports_a_taken_port_and_listens_once_it_is_free(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PATIENCE_S", 0.1)
    states: list[str] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", free_port()))
        plane = plane_on(other.getsockname()[1], MemoryStore(), states)
        running = asyncio.create_task(plane.run())
        await turns_until(lambda: any("can't listen" in state for state in states))
        assert "another program has the port: choose another one" in states[-1]
        with pytest.raises(ReachUnavailable, match="can't listen at"):
            await plane.announce(endpoint("p", "a"))
    await turns_until(lambda: states[-1] == "ok")
    await plane.announce(endpoint("p", "a"))
    assert await plane.own_records() == {("n", "p"): endpoint("p", "a")}
    running.cancel()


async def test_a_host_without_keys_sends_nothing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(module, "PATIENCE_S", 0.1)
    store, states = FaultyStore(MemoryStore()), []
    store.lose()
    plane = plane_on(0, store, states)
    running = asyncio.create_task(plane.run())
    with pytest.raises(ReachUnavailable, match="waiting for its keys"):
        await plane.own_records()
    store.find()
    await turns_until(lambda: states[-1] == "ok")
    running.cancel()


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
async def test_a_host_without_leases_finds_the_others_by_its_seeds(address: str) -> None:
    store, interest = MemoryStore(), Interest()
    interest.set(frozenset("n"))
    first = plane_on(0, store, [], address=address)
    running = [asyncio.create_task(first.run())]
    await first.announce(endpoint("p", "a"))
    second = plane_on(0, store, [], host="b", address=address, seeds=(first.gossip.address,))
    running.append(asyncio.create_task(second.run()))
    async with aclosing(second.events(interest)) as events:
        assert await anext(events) == Announced(endpoint("p", "a"))
        assert await anext(events) == InSync("n")
    for each in running:
        each.cancel()


async def test_host_with_a_new_key_is_trusted_once_its_lease_names_that_key() -> None:
    """Until then somebody else may have taken its name."""
    store, interest, leases = MemoryStore(), Interest(), asyncio.Queue[HostEvent]()
    interest.set(frozenset("n"))

    async def leased() -> AsyncGenerator[HostEvent, None]:
        while True:
            yield await leases.get()

    listening = plane_on(0, store, [], host="b", leased=leased)
    first = plane_on(0, store, [])
    lives = asyncio.create_task(follow(listening.living))
    running = [asyncio.create_task(listening.run()), asyncio.create_task(first.run())]
    await listening.gossip.listens.wait()
    first.set_seeds((listening.gossip.address,))
    await first.announce(endpoint("p", "a"))
    async with aclosing(listening.events(interest)) as events:
        await until_received(events, Announced(endpoint("p", "a")))
        running[-1].cancel()
        second = plane_on(0, store, [], seeds=(listening.gossip.address,))
        running.append(asyncio.create_task(second.run()))
        await second.announce(endpoint("q", "a"))
        await turns_until(lambda: listening.gossip.refused.get("unsigned", 0) > 0)
        leases.put_nowait(HostUp(LiveHost(name="a", vtep="127.0.0.1", public_key=second.public_key)))
        leases.put_nowait(HostsKnown())
        await until_received(events, Announced(endpoint("q", "a")))
    for each in (*running, lives):
        each.cancel()


async def test_a_host_is_probed_if_its_agent_falls_silent_before_it_has_gossiped_its_record() -> None:
    store, probed = MemoryStore(), []
    starting = plane_on(0, store, [])
    record = LiveHost(name="a", vtep="127.0.0.1", public_key=starting.public_key)

    async def leased():
        yield HostUp(record)
        await asyncio.Event().wait()

    async def outlast(host):
        probed.append(host)
        yield True
        await asyncio.Event().wait()

    listening = plane_on(0, store, [], host="b", leased=leased, outlast=outlast)
    running = [*map(asyncio.create_task, (follow(listening.living), listening.run(), starting.run()))]
    await listening.gossip.listens.wait()
    starting.set_seeds((listening.gossip.address,))
    await turns_until(lambda: "a" in listening.living.gossiped.alive)
    listening._handle_events([Down("a")])
    assert HostStates(listening.living.gossiped, 60).lease(HostUp(record), 0) == [HostUp(record)]
    await turns_until(lambda: probed == [record])
    for task in running:
        task.cancel()


async def test_a_made_up_host_does_not_count_beside_a_confined_one() -> None:
    store, interest = MemoryStore(), Interest()
    interest.set(frozenset("n"))
    listening, made_up = plane_on(0, store, [], host="b"), plane_on(0, store, [])
    running = [asyncio.create_task(listening.run()), asyncio.create_task(made_up.run())]
    await listening.gossip.listens.wait()
    made_up.set_seeds((listening.gossip.address,))
    made_up.appear(record := LiveHost(name="a", vtep="127.0.0.1", underlay_mtu_bytes=600))
    await made_up.announce(endpoint("p", "a"))
    hosts = HostStates(listening.living.gossiped, 0)
    async with aclosing(listening.events(interest)) as events:
        await until_received(events, Announced(endpoint("p", "a")))
        assert hosts.update("a", 0) == [HostUp(record)]
        listening.distrust({"c": "192.0.2.3"}, {})
        await until_received(events, Withdrawn("n", "p"))
        assert hosts.update("a", 0) == [HostDown("a")]
        listening.distrust({"c": "192.0.2.3"}, {"a": made_up.public_key})
        await until_received(events, Announced(endpoint("p", "a")))
    for task in running:
        task.cancel()


@pytest.mark.parametrize("is_confined", [False, True])
async def test_a_confined_host_declares_no_other_dead_under_any_address(is_confined: bool) -> None:
    store = MemoryStore()
    listening, accuser = plane_on(0, store, [], host="b"), plane_on(0, store, [])
    listening.distrust({"a": "127.0.0.1"} if is_confined else {}, {})
    running = [asyncio.create_task(listening.run()), asyncio.create_task(accuser.run())]
    await asyncio.gather(listening.gossip.listens.wait(), accuser.gossip.listens.wait())
    outbox, sockets = Outbox("a"), accuser.gossip._sockets
    outbox.send(listening.gossip.address, encode(Accusation("c", 1, True, "a")))
    sockets.address = accuser.gossip.address.replace("127.0.0.1", "127.0.0.2")
    sockets.send(listening.gossip.address, [*outbox.take()[0].packets, b"the end"], is_stream=True)
    await turns_until(lambda: "malformed" in listening.gossip.refused)
    assert ("c" in listening.gossip.node.know.cards.dead) != is_confined
    for task in running:
        task.cancel()


@pytest.mark.parametrize("years", [-57, 30])
async def test_hosts_hear_each_other_after_a_wrong_clock_is_set_right(
    monkeypatch: pytest.MonkeyPatch, years: int
) -> None:
    store, wrong_ns = MemoryStore(), time.time_ns() + years * 365 * 86_400 * 10**9
    wrong, right = plane_on(0, store, []), plane_on(0, store, [], host="b")
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: wrong_ns)
        running = [asyncio.create_task(wrong.run())]
        await wrong.announce(endpoint("p", "a"))
    running.append(asyncio.create_task(right.run()))
    right.set_seeds((wrong.gossip.address,))
    await right.announce(endpoint("q", "b"))
    interest = Interest()
    interest.set(frozenset("n"))
    for plane, other in ((right, endpoint("p", "a")), (wrong, endpoint("q", "b"))):
        async with aclosing(plane.events(interest)) as events:
            await until_received(events, Announced(other))
    for task in running:
        task.cancel()


async def test_a_host_keeps_its_members_while_its_clock_shows_1970(monkeypatch: pytest.MonkeyPatch) -> None:
    store = MemoryStore()
    planes = plane_on(0, store, []), plane_on(0, store, [], host="b")
    running = [asyncio.create_task(planes[0].run())]
    await planes[0].gossip.listens.wait()
    planes[1].set_seeds((planes[0].gossip.address,))
    running.append(asyncio.create_task(planes[1].run()))
    await turns_until(lambda: planes[0].heard() == {"a", "b"})
    monkeypatch.setattr(time, "time_ns", lambda: 0)
    planes[0].gossip.go_on()
    assert planes[0].heard() == {"a", "b"}
    for task in running:
        task.cancel()


async def follow(living: Living) -> None:
    async with aclosing(living()) as events:
        async for _ in events:
            pass


async def until_received(events: AsyncGenerator[ReachEvent, None], expected: ReachEvent) -> None:
    async with asyncio.timeout(10):
        while await anext(events) != expected:
            pass
