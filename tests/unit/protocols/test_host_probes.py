"""Which hosts probe each other, and when one misses another."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.entities import LiveHost
from plait.protocols.host_probes import Silences, candidates, next_on_ring

ROUNDS = 3


def host(name: str) -> LiveHost:
    return LiveHost(name=name, vtep="192.0.2.1", abilities=(PROBES_HOSTS,))


def probing(names: str) -> Silences:
    silences = Silences("here", rounds=ROUNDS)
    silences.probe({name: host(name) for name in names})
    return silences


def missed_after(silences: Silences, *rounds: str) -> str:
    """Each round is the names of the hosts that answer in it."""
    for answered in rounds:
        silences.end_round(set(answered))
    return "".join(silences.missed)


@pytest.mark.parametrize("count", [2, 3, 4, 200])
def test_each_host_probes_and_is_probed_by_three_others_at_most(count: int) -> None:
    # The first two names have the same hash.
    hosts = [host(name) for name in ("plumless", "buckeroo", *(f"h{number}" for number in range(count - 2)))]
    probed = Counter(name for each in hosts for name in next_on_ring(each.name, hosts))
    assert probed == {each.name: min(3, count - 1) for each in hosts}


@pytest.mark.parametrize("count", [3, 6, 40])
def test_the_ring_follows_the_changed_records_to_the_same_hosts_as_a_sort_of_all(count):
    random, names, records, probed = Random(count), [f"h{n}" for n in range(count)], {}, {}
    for _ in range(300):
        changed = set(random.sample(names, random.randint(0, 3)))
        for name in sorted(changed):
            records[name] = replace(host(name), abilities=random.choice([(), *3 * [(PROBES_HOSTS,)]]))
            if random.random() < 0.3:
                del records[name]
        probed = next_on_ring("h0", candidates(probed, records, changed))
        assert probed == next_on_ring("h0", records.values())


def test_a_report_of_a_far_host_costs_no_look_at_all_hosts():
    records = {f"h{n}": host(f"h{n}") for n in range(1000)}
    probed = next_on_ring("h0", records.values())
    far = max(records.keys() - probed.keys())
    records[far] = replace(records[far], misses=("h1",))
    assert {each.name for each in candidates(probed, records, {far})} == {*probed, far}


def test_a_host_without_the_ability_is_not_probed() -> None:
    assert next_on_ring("a", [host("a"), replace(host("b"), abilities=())]) == {}


@pytest.mark.parametrize(
    ("probed", "rounds", "missed"),
    [
        pytest.param("ab", ("ab", "a", "a", "a"), "b", id="silent"),
        pytest.param("ab", ("ab", "a", "a"), "", id="not for long enough"),
        pytest.param("ab", ("ab", "a", "a", "ab", "a", "a"), "", id="lossy"),
        pytest.param("ab", ("ab", "a", "a", "a", "b"), "", id="back"),
        pytest.param("ab", ("a", "a", "a", "a"), "", id="behind a firewall"),
        pytest.param("ab", ("ab", "", "", "", "", "a"), "", id="this host is cut off"),
        pytest.param("ab", ("ab", "x", "x", "x"), "", id="a stranger proves nothing"),
        pytest.param("abc", ("abc", "a", "a", "a"), "bc", id="two at once"),
        pytest.param("a", ("a", "", "", ""), "a", id="the only other host"),
    ],
)
def test_a_host_is_missed_only_when_it_alone_has_fallen_silent(probed, rounds, missed) -> None:
    assert missed_after(probing(probed), *rounds) == missed


def test_rounds_are_urgent_only_while_a_host_that_has_answered_is_silent() -> None:
    silences = probing("ab")
    assert [silences.end_round(set(each)) for each in ("a", "ab", "a", "ab")] == [False, False, True, False]


@pytest.mark.parametrize("change", [{"denies": ("here",)}, {"vtep": "192.0.2.2"}, {"vxlan_port": 9}])
def test_a_host_that_denies_or_moves_has_to_answer_before_it_is_missed_again(change: dict) -> None:
    silences = probing("ab")
    assert missed_after(silences, "ab", *"aaa") == "b"
    silences.probe({"a": host("a"), "b": replace(host("b"), denies=("another",))})
    assert missed_after(silences) == "b"
    silences.probe({"a": host("a"), "b": replace(host("b"), **change)})
    assert missed_after(silences, *"aaaa") == ""
    assert missed_after(silences, "ab", *"aaa") == "b"
