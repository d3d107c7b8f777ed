"""Clusters that gossip, in virtual time: whatever happens to them, they agree on what is true.

A failure names its seed: `python -m tests.support.gossip SEED` plays it again.
"""

from functools import partial
from random import Random

import pytest
from tests.support.gossip.cluster import Cluster, Host
from tests.support.gossip.history import play
from tests.support.gossip.network import Clock, Weather

from plait.reach.gossip.knowledge import Complete, Event
from plait.reach.gossip.options import Timing
from plait.wire.gossip.messages import decode


def test_things_happen_by_their_time_and_then_in_the_order_in_which_they_were_asked_for() -> None:
    clock, random = Clock(), Random(1)
    asked: list[tuple[float, int]] = []
    done: list[tuple[float, int]] = []

    def ask() -> None:
        when = clock.now + random.choice((-1, 0, 0, 0.0001, 0.0004, 0.001, 0.3)) * random.choice(
            (1, random.random())
        )
        asked.append((max(when, clock.now), len(asked)))
        clock.at(when, partial(do, len(asked) - 1))

    def do(number: int) -> None:
        done.append((clock.now, number))
        for _ in range(random.choice((0, 1, 2)) if len(asked) < 3000 else 0):
            ask()

    while len(asked) < 3000:
        ask()
        clock.run_until(clock.now + random.choice((0, 0.0003, 0.01)))
    clock.run_until(clock.now + 1)
    assert done == sorted(asked)


ONCE_BROKEN = (454, 1050, 3228, 14647)
"""Seeds that once left records of a host's earlier life."""


@pytest.mark.parametrize("seed", [*range(24), *ONCE_BROKEN])
@pytest.mark.ci
def test_after_any_history_all_agree(seed: int) -> None:
    play(seed)


def cluster_of(count: int, *, seed: int = 1, loss: float = 0.05) -> Cluster:
    """Hosts h0, h1, … that take part in "n" and know each other."""
    cluster = Cluster(seed, Weather(loss=loss))
    for number in range(count):
        cluster.start(f"h{number}", ["n"])
    cluster.run(5)
    assert cluster.mistaken() == []
    return cluster


@pytest.mark.ci
def test_a_dead_host_is_found_within_three_seconds_and_no_living_one_is_blamed() -> None:
    cluster = cluster_of(25)
    cluster.run(60)
    assert cluster.downs == []
    cluster.kill("h3")
    cluster.run(3)
    assert sorted(host for _, host, dead in cluster.downs if dead == "h3") == sorted(
        host.name for host in cluster.living()
    )
    assert len(cluster.downs) == 24


def test_an_agent_may_be_away_for_longer_than_a_host() -> None:
    """As long as its host's kernel answers, and up to `agent_s`."""
    cluster = cluster_of(5, loss=0)
    cluster.kill("h1", only_agent=True)
    cluster.run(8)
    assert cluster.downs == []
    cluster.start("h1", ["n"])
    cluster.run(2)
    cluster.kill("h1", only_agent=True)
    cluster.run(4)
    assert cluster.downs == []
    cluster.kill("h1")
    cluster.run(2)
    assert cluster.mistaken() == []
    cluster.kill("h2", only_agent=True)
    cluster.run(12)
    assert cluster.mistaken() == []


@pytest.mark.parametrize("size", [3, 4, 8])
@pytest.mark.ci
def test_no_host_declares_a_busy_agent_dead_before_its_kernel_could_answer(size: int) -> None:
    """A host that accuses late finds the suspicion almost over, and a host under load answers slowly."""
    for seed in range(15):
        cluster = cluster_of(size, loss=0, seed=seed)
        cluster.knock_s = 0.3
        cluster.kill("h1", only_agent=True)
        cluster.run(5)
        assert cluster.downs == [], seed


def test_a_host_that_stopped_on_purpose_stays_until_its_time_is_over() -> None:
    cluster = cluster_of(5, loss=0)
    cluster.write("h1", "n", "p", b"1")
    cluster.hosts["h1"].node.part(cluster.clock.now, rests_s=60)
    cluster.hosts["h1"].go_on()
    cluster.run(0.1)
    cluster.kill("h1")
    cluster.run(50)
    assert cluster.downs == []
    assert cluster.known(cluster.hosts["h2"], "n") == {("h1", "p"): b"1"}
    cluster.run(15)
    assert cluster.mistaken() == []


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.ci
def test_two_against_three_for_a_minute_leave_no_trace_two_seconds_later(seed: int) -> None:
    cluster = cluster_of(5, seed=seed)
    cluster.write("h0", "n", "moves", b"1")
    cluster.write("h4", "n", "goes", b"1")
    cluster.run(1)
    cluster.network.part(["h0", "h1"], ["h2", "h3", "h4"])
    cluster.run(30)
    cluster.write("h0", "n", "moves", None)
    cluster.write("h4", "n", "goes", None)
    cluster.write("h3", "n", "moves", b"2")
    for name in cluster.hosts:
        cluster.write(name, "n", f"new on {name}", b"1")
    cluster.run(30)
    apart = len(cluster.downs)
    cluster.network.heal()
    cluster.run(2)
    assert cluster.mistaken() == cluster.disagreements("n") == []
    # Each side hears from the other that all who are here are dead.
    assert cluster.downs[apart:] == []


@pytest.mark.ci
def test_records_of_a_dead_host_are_kept_for_its_return_and_expire_in_the_end() -> None:
    cluster = Cluster(1, Weather(loss=0.05), Timing(forget_s=60))
    for name in ("h0", "h1", "h2", "h3"):
        cluster.start(name, ["n"])
    cluster.run(2)
    cluster.write("h1", "n", "p", b"1")
    cluster.run(1)
    cluster.kill("h1")
    cluster.run(50)
    cluster.start("late", ["n"])
    cluster.run(60)
    others = [host.node.know for host in cluster.living()]
    assert {know.topics["n"].get("h1").get("p") for know in others} == {b"1"}
    cluster.resume("h1")
    cluster.run(2)
    assert cluster.mistaken() == cluster.disagreements("n") == []

    cluster.kill("h1")
    cluster.run(60 + 600 + 60)
    assert not any("h1" in (*know.cards.logs, *know.cards.dead, *know.topics["n"].logs) for know in others)
    cluster.resume("h1")
    cluster.run(5)
    assert cluster.mistaken() == cluster.disagreements("n") == []


def test_traffic_that_is_played_again_to_a_restarted_host_changes_nothing() -> None:
    cluster = Cluster(1)
    recorded: list[tuple[str, bytes]] = []
    carry = cluster.network.carry

    def record(source, target, packets, is_stream, deliver) -> None:
        recorded.extend((source, each) for each in packets)
        carry(source, target, packets, is_stream, deliver)

    cluster.network.carry = record  # type: ignore[method-assign]
    for name in ("h0", "h1", "h2"):
        cluster.start(name, ["n"])
    cluster.run(2)
    cluster.write("h0", "n", "p", b"1")
    cluster.run(1)
    cluster.write("h0", "n", "p", None)
    cluster.write("h1", "n", "q", b"1")
    cluster.run(1)
    cluster.start("h2", ["n"])
    cluster.run(1)
    for source, each in recorded:
        cluster.hosts["h2"].receive(each, source)
    cluster.run(2)
    assert cluster.mistaken() == cluster.disagreements("n") == []


def test_a_host_hears_nothing_of_networks_that_it_has_no_part_in() -> None:
    cluster = Cluster(1)
    received: list[str] = []
    carry = cluster.network.carry

    def look(source, target, packets, is_stream, deliver) -> None:
        if target == "h9":
            messages = (message for each in packets for message in decode(each).messages)
            received.extend(topic for message in messages if (topic := getattr(message, "topic", "")))
        carry(source, target, packets, is_stream, deliver)

    cluster.network.carry = look  # type: ignore[method-assign]
    for number in range(9):
        cluster.start(f"h{number}", ["foreign"])
    cluster.start("h9", ["mine"])
    cluster.run(2)
    for number in range(50):
        cluster.write("h1", "foreign", f"p{number}", b"1")
        cluster.run(0.05)
    assert received == []
    assert cluster.disagreements("foreign") == []


@pytest.mark.ci
def test_a_newcomer_that_says_it_knows_all_knows_all() -> None:
    """Also when every fifth datagram is lost, and all is too much for one."""
    cluster = cluster_of(9, loss=0.2)
    for name in cluster.hosts:
        cluster.write(name, "n", "p", b"%500d" % 1)
    cluster.run(5)
    assert cluster.disagreements("n") == []
    missing: list[int] = []

    def look(host: Host, events: list[Event]) -> None:
        if Complete("n") in events:
            missing.append(len(cluster.written["n"]) - len(cluster.known(host, "n")))

    cluster.on_events = look
    for number in range(20):
        cluster.start(f"new{number}", ["n"])
        cluster.run(1)
    assert missing == [0] * 20


@pytest.mark.ci
def test_one_that_says_much_does_not_delay_one_that_says_little() -> None:
    cluster = cluster_of(9, loss=0)
    for number in range(5):
        for port in range(1000):
            cluster.hosts["h1"].node.write("n", [(f"p{port}", b"%200d" % number)], cluster.clock.now)
        cluster.hosts["h1"].go_on()
        cluster.write("h2", "n", "small", b"%d" % number)
        cluster.run(0.1)
        known = [cluster.known(host, "n").get(("h2", "small")) for host in cluster.living()]
        assert set(known) == {b"%d" % number}


@pytest.mark.parametrize(("stalled", "stall_s"), [(("h0",), 8), (("h1", "h2"), 1)], ids=["itself", "others"])
def test_a_restarted_host_has_all_records_when_a_topic_is_complete_although_agents_stall(
    stalled: tuple[str, ...], stall_s: float
) -> None:
    """Otherwise it withdraws the endpoints of other hosts until their records arrive."""
    cluster = cluster_of(3, loss=0)
    for name in ("h1", "h2"):
        cluster.write(name, "n", "port", b"here")
    cluster.kill("h0", only_agent=True)
    restarted, known = cluster.start("h0"), []

    def note(host: Host, events: list[Event]) -> None:
        if host is restarted and Complete("n") in events:
            known.append(cluster.known(host, "n"))

    cluster.on_events = note
    assert cluster.clock.run_until(cluster.clock.now + 1, lambda: "n" in restarted.node.know.topics)
    cluster.take_part("h0", ["n"])
    for name in stalled:
        cluster.kill(name, only_agent=True)
    cluster.run(stall_s)
    for name in stalled:
        cluster.resume(name)
    cluster.run(5)
    assert known == [cluster.written["n"]]
