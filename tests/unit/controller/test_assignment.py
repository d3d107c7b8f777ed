"""Hosts are shared evenly among the controllers that they call, and move only for that."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.controller.assignment import assign_hosts
from plait.model.cluster.pool import Controller

HOSTS = tuple(f"h{number:02}" for number in range(20))
NAMES = ("c1", "c2", "c3", "c4")


def controller(name: str, callers: tuple[str, ...] = HOSTS, half: tuple[str, ...] = ()) -> Controller:
    return Controller(name=name, address="192.0.2.1", authority="", callers=callers, half_callers=half)


def test_only_the_hosts_of_a_dead_controller_move() -> None:
    before = assign_hosts(HOSTS, [controller(name) for name in NAMES], {})
    assert Counter(before.values()) == dict.fromkeys(NAMES, 5)
    after = assign_hosts(HOSTS, [controller(name) for name in NAMES[1:]], before)
    assert sorted(Counter(after.values()).values()) == [6, 7, 7]
    assert {before[host] for host in HOSTS if before[host] != after[host]} == {"c1"}


def test_a_new_controller_gets_its_share_and_no_other_host_moves() -> None:
    before = assign_hosts(HOSTS, [controller(name) for name in NAMES[1:]], {})
    after = assign_hosts(HOSTS, [controller(name) for name in NAMES], before)
    assert [after[host] for host in HOSTS if before[host] != after[host]] == ["c1"] * 5


def test_a_host_goes_where_it_calls_by_both_protocols() -> None:
    half, whole = controller("c1", (), ("h00", "h01")), controller("c2", ("h00",))
    assert assign_hosts(HOSTS, [half, whole], {"h00": "c1"}) == {"h00": "c2", "h01": "c1"}


def test_a_caller_that_the_store_does_not_have_goes_nowhere() -> None:
    assert assign_hosts(["h00"], [controller("c1")], {"h01": "c1"}) == {"h00": "c1"}


@settings(derandomize=True, max_examples=100, deadline=None)
@given(
    st.dictionaries(st.sampled_from(NAMES), st.sets(st.sampled_from(HOSTS))),
    st.dictionaries(st.sampled_from(HOSTS), st.sampled_from(NAMES)),
    st.randoms(use_true_random=False),
)
@pytest.mark.ci
def test_controllers_that_claim_in_any_order_come_to_rest(callers, claims, chance) -> None:
    controllers = [controller(name, tuple(hosts)) for name, hosts in callers.items()]
    for _ in range(4 * len(HOSTS)):
        wanted = assign_hosts(HOSTS, controllers, claims)
        assert wanted == assign_hosts(HOSTS, controllers[::-1], claims)
        eager = sorted({name for host, name in wanted.items() if claims.get(host) != name})
        if not eager:
            break
        first = chance.choice(eager)
        claims |= {host: name for host, name in wanted.items() if name == first}
    assert not eager
    assert wanted.keys() == set().union(*callers.values())
    loads = Counter(wanted.values())
    for host, name in wanted.items():
        assert host in callers[name]
        assert all(loads[name] <= loads[other] + 1 for other in callers if host in callers[other])
