"""Routes of neighbours whose session has ended."""

import pytest
from msgspec.structs import replace

from plait.reach.evpn.neighbours import LOCAL, RESTART_S, SETTLE_S, Neighbours, StaleRoutes
from plait.reach.evpn.routes import Route
from plait.reach.evpn.table import Table
from plait.reach.evpn.vteps import Vteps
from plait.reach.hosts import HostDown, HostUp

from .routes import FOREIGN, HOSTS, MAC, TARGET, route, table, vtep, vteps

IDLE, ESTABLISHED = 1, 6
OURS, RACKED = route(vtep("b")), route(FOREIGN, mac="02:00:00:00:00:02")
SPOT = {(TARGET, MAC)}


@pytest.fixture
def known() -> Table:
    return table()


@pytest.fixture
def hosts() -> Vteps:
    return vteps()


@pytest.fixture
def stale(known: Table, hosts: Vteps) -> StaleRoutes:
    """`OURS` was announced by "n", `RACKED` by "r"."""
    stale = StaleRoutes(known, hosts)
    stale.received(OURS, "n")
    stale.received(RACKED, "r")
    return stale


def back(*addresses: str) -> Neighbours:
    """Return the neighbours "n" and "r"; those in `addresses` have a session again."""
    neighbours = Neighbours()
    for address in "nr":
        session = ESTABLISHED if address in addresses else IDLE
        neighbours.update(address, is_enabled=True, session=session, now=0)
    neighbours.begin(is_new=True, now=0)
    return neighbours


def test_lost_neighbour_keeps_routes_to_living_hosts_only(known: Table, stale: StaleRoutes) -> None:
    assert stale.lost(OURS.key) == set()
    assert stale.lost(RACKED.key) != set()
    assert list(known) == [OURS]
    assert stale.lost(RACKED.key) == set()


def test_stale_route_is_removed_unless_the_neighbour_repeats_it(known: Table, stale: StaleRoutes) -> None:
    other = route(vtep("b"), ip="10.0.0.1")
    stale.received(other, "n")
    for each in (OURS, other):
        stale.lost(each.key)
    assert stale.settle(back("r"), 0) == set()
    stale.received(other, "n")
    assert stale.settle(back("n"), 0) == SPOT
    assert set(known) == {other, RACKED}


def test_stale_route_is_set_aside_while_its_host_is_dead(
    known: Table, hosts: Vteps, stale: StaleRoutes
) -> None:
    stale.lost(OURS.key)
    hosts.update(HostDown("b"))
    assert stale.recheck() == SPOT
    assert list(known) == [RACKED]
    hosts.update(HostUp(HOSTS["b"]))
    assert stale.recheck() == SPOT
    assert set(known) == {OURS, RACKED}


@pytest.mark.parametrize("is_dead_first", [False, True])
def test_routes_of_a_dead_host_return_only_when_its_neighbour_repeats_them(
    known: Table, hosts: Vteps, stale: StaleRoutes, is_dead_first: bool
) -> None:
    if is_dead_first:
        hosts.update(HostDown("b"))
    assert stale.lost(OURS.key) == (SPOT if is_dead_first else set())
    hosts.update(HostDown("b"))
    stale.recheck()
    stale.settle(back("n"), 0)
    hosts.update(HostUp(HOSTS["b"]))
    assert stale.recheck() == set()
    assert list(known) == [RACKED]


def test_restarted_daemon_has_to_repeat_all_routes(known: Table, stale: StaleRoutes) -> None:
    own: Route = route(vtep("a"), mac="02:00:00:00:00:03")
    stale.received(own, LOCAL)
    gone: Route = route(vtep("a"), mac="02:00:00:00:00:04")
    stale.received(gone, LOCAL)
    stale.mark_all_stale()
    assert stale.settle(back(), 0) == set()
    stale.received(own, LOCAL)
    stale.settle(back(), SETTLE_S)
    assert set(known) == {own, OURS, RACKED}
    stale.settle(back(), RESTART_S)
    assert set(known) == {own, OURS}, "only its neighbour knows whether a rack is alive"
    stale.settle(back("n"), 0)
    assert list(known) == [own]


def test_route_is_set_aside_while_its_host_lists_it_as_gone(
    known: Table, hosts: Vteps, stale: StaleRoutes
) -> None:
    beside = route(vtep("b"), mac="02:00:00:00:00:05")
    stale.received(beside, "n")
    for each in (OURS, beside):
        stale.lost(each.key)
    hosts.update(HostUp(replace(HOSTS["b"], gone=(OURS.place,))))
    assert stale.recheck() == SPOT
    assert set(known) == {beside, RACKED}
    hosts.update(HostUp(HOSTS["b"]))
    assert stale.recheck() == SPOT
