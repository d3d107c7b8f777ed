"""Living hosts, when both leases and gossip report on them."""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing

from msgspec.structs import replace

from plait.model.entities import LiveHost
from plait.reach.gossip.liveness import Gossiped, GossipLiving, HostStates
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.store.follow import Available, Unavailable

GRACE_S = 15.0
H2 = LiveHost(name="h2", vtep="172.16.0.2")
MOVED = LiveHost(name="h2", vtep="172.16.0.9")


class World:
    """The reports of leases and gossip, and the resulting events."""

    def __init__(self) -> None:
        self.gossip = Gossiped()
        self.states = HostStates(self.gossip, GRACE_S)
        self.now = 0.0
        self.leased: LiveHost | None = None

    def leases(self, event: HostEvent) -> list[HostEvent]:
        if isinstance(event, HostUp | HostDown):
            self.leased = event.record if isinstance(event, HostUp) else None
            self.gossip.excuse("h2", self.leased)
        return self.states.lease(event, self.now)

    def gossips(self, *, is_alive: bool, record: LiveHost | None = None) -> list[HostEvent]:
        (self.gossip.alive if is_alive else self.gossip.dead).add("h2")
        (self.gossip.dead if is_alive else self.gossip.alive).discard("h2")
        if record is not None:
            self.gossip.records["h2"] = record
        self.gossip.excuse("h2", self.leased)
        return self.states.update("h2", self.now)

    def waits(self, seconds: float) -> list[HostEvent]:
        self.now += seconds
        return self.states.tick(self.now)


def test_host_without_gossip_lives_by_its_lease() -> None:
    world = World()
    assert world.leases(HostUp(H2)) == [HostUp(H2)]
    assert world.leases(HostDown("h2")) == [HostDown("h2")]


def test_gossip_reports_a_dead_host_once_and_before_its_lease_ends() -> None:
    world = World()
    world.leases(HostUp(H2))
    assert world.gossips(is_alive=True) == []
    assert world.gossips(is_alive=False) == [HostDown("h2")]
    assert world.waits(GRACE_S / 2) == []
    assert world.leases(HostDown("h2")) == []
    assert world.waits(2 * GRACE_S) == []


def test_an_unattended_host_lives_without_a_gap_until_it_gossips_again() -> None:
    world, gossiping = World(), replace(H2, public_key="ab")
    unattended = replace(gossiping, is_unattended=True)
    world.leases(HostUp(gossiping))
    world.gossips(is_alive=True, record=gossiping)
    assert world.leases(HostUp(unattended)) == []
    assert world.gossips(is_alive=False) == [HostUp(unattended)]
    assert world.leases(HostUp(gossiping)) == [HostUp(gossiping)]
    assert world.gossips(is_alive=True) == []
    assert world.gossips(is_alive=False) == [HostDown("h2")]


def test_a_host_that_lost_the_store_but_gossips_lives() -> None:
    world = World()
    world.leases(HostUp(H2))
    world.gossips(is_alive=True, record=H2)
    assert world.leases(HostDown("h2")) == []
    assert world.gossips(is_alive=True, record=MOVED) == [HostUp(MOVED)]


def test_a_host_that_stopped_gossiping_lives_on_by_its_lease() -> None:
    world = World()
    world.leases(HostUp(H2))
    world.gossips(is_alive=True)
    world.gossips(is_alive=False)
    assert world.states.next_deadline(world.now) == GRACE_S
    assert world.waits(GRACE_S) == [HostUp(H2)]
    assert world.states.next_deadline(world.now) is None


def test_gossip_alone_decides_while_the_store_is_away() -> None:
    world = World()
    world.leases(HostUp(H2))
    world.gossips(is_alive=True)
    assert world.leases(Unavailable("gone")) == [Unavailable("gone")]
    assert world.gossips(is_alive=False) == [HostDown("h2")]
    assert world.waits(10 * GRACE_S) == []
    assert world.states.next_deadline(world.now) is None
    world.leases(Available())
    assert world.waits(GRACE_S / 2) == []
    assert world.waits(GRACE_S / 2) == [HostUp(H2)]


async def test_callers_get_hosts_by_leases_and_gossip_and_leased_hosts_become_seeds() -> None:
    met: list[list[str]] = []

    async def leased() -> AsyncGenerator[HostEvent, None]:
        yield HostUp(H2)
        yield HostsKnown()
        await asyncio.Event().wait()

    def meet(hosts: Iterable[LiveHost]) -> None:
        met.append([host.name for host in hosts])

    living = GossipLiving(leased, grace_s=GRACE_S, on_leased=meet)
    async with aclosing(living()) as events:
        assert [await anext(events), await anext(events)] == [HostUp(H2), HostsKnown()]
        assert living.is_known.is_set()
        assert met == [["h2"]]
        living.gossiped.dead.add("h2")
        living.changed("h2")
        assert await anext(events) == HostDown("h2")


async def test_it_ends_with_the_leases() -> None:
    async def leased() -> AsyncGenerator[HostEvent, None]:
        yield HostsKnown()

    living = GossipLiving(leased, grace_s=GRACE_S, on_leased=lambda hosts: None)
    assert [event async for event in living()] == [HostsKnown()]
