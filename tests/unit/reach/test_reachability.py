"""Hosts that others miss: the verdict, and what agents and operators make of it."""

import asyncio
import math
import random
from collections import deque
from collections.abc import Callable, Iterable, Set
from contextlib import aclosing
from itertools import count

import pytest
from msgspec.structs import replace
from tests.support.probing_hosts import ROUNDS, ProbingHosts
from tests.support.stores import FaultyStore
from tests.unit.reach.test_hosts import live

from plait.agent.health.echoes import ROUND_S
from plait.diagnose.live.model import LiveCluster
from plait.intent import Intent
from plait.intent.cluster.host_states import host_states, read_host
from plait.intent.cluster.silent_hosts import note_silence
from plait.model import codec
from plait.model.cluster.reachability import PROBED, PROBES_HOSTS, HostReachability, not_lost
from plait.model.entities import LiveHost
from plait.reach.hosts import HostDown, HostsKnown, HostUp, LeasedHosts, living_hosts
from plait.reach.liveness import HEARING_S, Liveness
from plait.reach.refusals import Refusals
from plait.store import keys
from plait.store.api import Change
from plait.store.follow import Changes, Full
from plait.store.memory import MemoryStore


def host(name: str, misses: Iterable[str] = "", denies: Iterable[str] = "") -> LiveHost:
    return LiveHost(
        name=name, vtep="192.0.2.1", abilities=(PROBES_HOSTS,), misses=tuple(misses), denies=tuple(denies)
    )


@pytest.mark.parametrize(
    ("records", "lost_by"),
    [
        pytest.param([host("a", "x"), host("b", "x"), host("x")], "ab", id="two miss it"),
        pytest.param([host("a", "x"), host("x")], "a", id="the only other one"),
        pytest.param([host("a", "xxx"), host("b"), host("x")], "", id="one of several"),
        pytest.param([host("a", "x"), host("b"), host("x", "x")], "", id="itself"),
        pytest.param([host("a", "x"), host("b", "x"), host("x", denies="a")], "", id="denied"),
        pytest.param([host("a", "x"), host("b", "cdex"), host("x")], "", id="more than it probes"),
        pytest.param([host("a", "x"), replace(host("x"), abilities=())], "", id="an earlier agent"),
    ],
)
def test_a_host_is_lost_by_two_others_that_it_does_not_deny(records: list[LiveHost], lost_by: str) -> None:
    assert HostReachability(records).lost_by("x") == tuple(lost_by)
    assert ("x" in not_lost(records)) == (not lost_by)


def test_verdicts_depend_on_the_records_alone_and_every_change_is_named() -> None:
    chance, names, losses = random.Random(1), "abcd", HostReachability()
    for _ in range(2000):
        before = {each: losses.lost_by(each) for each in names}
        name, misses, denies = (chance.sample(names, count) for count in (1, 2, chance.randrange(2)))
        touched = losses.note(name[0], chance.choice([None, host(name[0], misses, denies)]))
        anew = HostReachability(losses.records.values())
        assert all(losses.lost_by(each) == anew.lost_by(each) for each in names)
        assert {each for each in names if losses.lost_by(each) != before[each]} <= touched


def deaths(liveness: Liveness, until: float = math.inf) -> dict[str, float]:
    """Tick at each deadline, and return when hosts died."""
    found: dict[str, float] = {}
    while (now := liveness.next_deadline()) is not None and now <= until:
        found |= {name: now for name, _ in liveness.tick(now)}
    return found


def test_a_lost_host_dies_after_its_hearing_unless_it_denies_or_the_store_is_away() -> None:
    liveness = Liveness(grace_s=15)
    for name in "xy":
        liveness.assume_alive(host(name), now=0)
        liveness.lost(name, now=1)
    assert (liveness.seen(host("y")), deaths(liveness, until=1.4)) == ([], {})
    liveness.outage_began()
    assert liveness.tick(5) == []
    liveness.outage_ended(5)
    assert deaths(liveness) == {"x": 5 + HEARING_S}


async def test_an_agent_follows_verdicts_and_no_other_change_of_what_hosts_miss() -> None:
    store = MemoryStore()
    await live(store, host("a", "x"), host("b", "x"), host("x"))
    async with asyncio.timeout(30), aclosing(living_hosts(store)) as events:
        assert [await anext(events) for _ in range(3)] == [HostUp(host("a")), HostUp(host("b")), HostsKnown()]
        await live(store, host("b"))
        assert await anext(events) == HostUp(host("x"))
        await live(store, host("b", "x"))
        assert await anext(events) == HostDown("x")
        await live(store, host("x", denies="ab"))
        assert await anext(events) == HostUp(host("x"))


async def test_operators_see_a_lost_host_as_dead_with_the_reason() -> None:
    store = MemoryStore()
    await live(store, host("a", "x"), host("b"), host("x"))
    found = await store.snapshot(keys.HOSTS)
    model = LiveCluster(found.revision, {key: item.value for key, item in found.items.items()})
    await live(store, host("b", "x"))
    (event,) = model.apply(9, [Change(keys.host("b"), codec.encode(host("b", "x")))])
    assert (event.name, event.row.state) == ("x", "dead")
    assert "answers no probes from a and b" in event.row.details.problems[0]
    assert [each.alive for each in await host_states(store)] == [True, True, False]


async def test_a_read_of_one_host_reads_the_others_only_once_its_withdrawal_is_noted() -> None:
    store = FaultyStore(MemoryStore())
    await Intent(store).hosts.create("x")
    await live(store, host("a"), host("b"), host("x"))
    assert (await read_host(store, "x"))[0].alive
    assert store.asked["snapshot", keys.HOSTS] == 0
    await live(store, host("a", "x"), host("b", "x"))
    await note_silence(store, "x", 1.0)
    assert (await read_host(store, "x"))[0].lost_by == ("a", "b")


def test_a_record_concerns_no_hosts_but_those_that_it_names_anew() -> None:
    losses = HostReachability(host(f"h{number}", chr(ord("a") + number)) for number in range(20))
    assert losses.note("h0", host("h0", "ax")) == {"h0", "x"}
    assert losses.note("h0", None) == {"h0", "a", "x"}


class Reader:
    """An agent that follows `ProbingHosts` in virtual time, by a store that takes `rate` commits a round."""

    def __init__(self, hosts: int, *, rate: int) -> None:
        self.names = [f"h{number}" for number in range(hosts)]
        self.withdrawn: dict[str, float] = {}
        self.commits = 0
        self._rate = rate
        self._probing = ProbingHosts(map(host, self.names))
        self._hosts = LeasedHosts(Liveness(grace_s=0), Refusals(), lambda losses, touched: None)
        self._hosts.take(Full(0, {keys.host(each): codec.encode(host(each)) for each in self.names}), 0)

    def follow(self, answers: Callable[[str, str], bool], dead: Set[str] = frozenset()) -> None:
        """Follow until no record and no verdict is under way any more."""
        waiting: deque[LiveHost] = deque()
        for number in count(1):
            waiting += self._probing.round(answers, dead)
            if number > ROUNDS and not waiting and self._hosts.liveness.next_deadline() is None:
                return
            now = number * ROUND_S
            for _ in range(min(self._rate, len(waiting))):
                self._probing.read(record := waiting.popleft())
                self.commits += 1
                change = Change(keys.host(record.name), codec.encode(record))
                assert self._hosts.take(Changes(self.commits, (change,)), now) == []
            self.withdrawn |= deaths(self._hosts.liveness, until=now)


@pytest.mark.parametrize("rate", [2, 1000], ids=["busy store", "idle store"])
@pytest.mark.parametrize("apart", [1, 10, 50])
@pytest.mark.ci
def test_no_host_is_withdrawn_when_probes_stop_between_two_parts_of_the_cluster(
    apart: int, rate: int
) -> None:
    """A partition of the underlay and a firewall that begins to drop probes are the same to agents."""
    reader = Reader(100, rate=rate)
    part = set(reader.names[:apart])
    reader.follow(lambda prober, probed: (prober in part) == (probed in part))
    assert reader.withdrawn == {}
    assert 0 < reader.commits <= 4 * PROBED * apart  # To miss, to deny, and to take both back.


def test_nothing_is_written_when_a_firewall_drops_all_probes() -> None:
    reader = Reader(20, rate=1000)
    reader.follow(lambda prober, probed: False)
    assert (reader.withdrawn, reader.commits) == ({}, 0)


@pytest.mark.parametrize("lost", [1, 10])
@pytest.mark.ci
def test_lost_hosts_cost_three_commits_each_and_are_withdrawn_after_one_hearing(lost: int) -> None:
    reader = Reader(100, rate=1000)
    dead = set(reader.names[:lost])
    reader.follow(lambda prober, probed: True, dead)
    assert reader.withdrawn == pytest.approx(dict.fromkeys(dead, ROUNDS * ROUND_S + HEARING_S))
    assert reader.commits <= 3 * lost


def hearing_of_x() -> Liveness:
    liveness = Liveness(grace_s=0)
    liveness.seen(host("x"))
    liveness.lost("x", now=0)
    return liveness


@pytest.mark.parametrize(
    ("after", "begins"),
    [(host("c", "x"), 0), (host("c", "y"), 0.25), (host("c", denies="y"), 0.25)],
    ids=["a third witness", "another host is missed", "another host denies"],
)
def test_a_hearing_begins_anew_with_testimony_about_other_hosts(after: LiveHost, begins: float) -> None:
    liveness = hearing_of_x()
    liveness.testified(host("c"), after, now=0.25)
    assert deaths(liveness) == {"x": begins + HEARING_S}


def test_an_agent_that_has_stalled_still_has_time_to_read_a_denial() -> None:
    liveness = hearing_of_x()
    assert liveness.tick(60) == []
    assert deaths(liveness)["x"] > 60 + HEARING_S / 2
