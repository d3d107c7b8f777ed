"""Prefixes that routers learn from others, and announce themselves."""

import pytest

from plait.model.routing.routers import MAX_NEXT_HOPS
from plait.model.view.records import RemotePrefix, RemoteRouter
from plait.reach.evpn.own_routes import OwnRoutes
from plait.reach.evpn.routes import Learner, PrefixRoute, RoutedSubnet, Segment
from plait.reach.evpn.routing import Routing

from .routes import FOREIGN, RED, ROUTER_MAC, endpoint, prefix_route, route, table, vtep, vteps

TARGETS = frozenset({"65000:7000"})
ROUTERS = {"r1": Learner(vni=7000, imports=TARGETS)}
PREFIX = "192.168.0.0/24"
LEAF, OTHER_LEAF = RemoteRouter(FOREIGN, ROUTER_MAC), RemoteRouter("172.16.0.100", ROUTER_MAC)
LEARNED = RemotePrefix("r1", PREFIX, (LEAF,))


def test_a_prefix_leads_to_all_routers_that_announce_it_until_the_last_withdraws_it() -> None:
    known = table()
    routing = Routing(known, vteps(), {})
    first, second = prefix_route(PREFIX), prefix_route(PREFIX, at=OTHER_LEAF.vtep)
    spots = known.put(second) | known.put(first)
    both = RemotePrefix("r1", PREFIX, (LEAF, OTHER_LEAF))
    assert routing.compare(ROUTERS, spots=spots, is_complete=True) == {LEARNED.id: both}
    assert routing.compare(ROUTERS, spots=None, is_complete=True) == {}
    (other,) = routing.compare(ROUTERS, spots=known.remove(first.key), is_complete=True).values()
    assert other == RemotePrefix("r1", PREFIX, (OTHER_LEAF,))
    assert routing.compare(ROUTERS, spots=known.remove(second.key), is_complete=True) == {LEARNED.id: None}
    assert (known.prefixes(TARGETS), known.ways(TARGETS, PREFIX)) == (set(), [])


def test_lowest_next_hops_are_learned_when_a_prefix_has_too_many() -> None:
    known = table()
    for number in range(100, 100 + MAX_NEXT_HOPS + 1):
        known.put(prefix_route(PREFIX, at=f"172.16.0.{number}"))
    (learned,) = Routing(known, vteps(), {}).compare(ROUTERS, spots=None, is_complete=True).values()
    assert learned is not None
    assert [each.vtep for each in learned.via] == [f"172.16.0.{100 + each}" for each in range(MAX_NEXT_HOPS)]


def test_an_address_that_moved_is_learned_by_where_it_is_now() -> None:
    known = table()
    both = frozenset({"65000:5000", *TARGETS})
    for sequence, at in enumerate((FOREIGN, OTHER_LEAF.vtep)):
        known.put(
            route(at, ip="10.0.0.9", targets=both, router_vni=7000, router_mac=ROUTER_MAC, sequence=sequence)
        )
    learned = Routing(known, vteps(), {}).compare(ROUTERS, spots=None, is_complete=True)
    assert learned == {"r1/10.0.0.9/32": RemotePrefix("r1", "10.0.0.9/32", (OTHER_LEAF,))}


def test_a_host_route_of_a_rack_that_has_the_network_too_leads_to_its_router() -> None:
    known = table()
    both = frozenset({"65000:5000", *TARGETS})
    spots = known.put(route(FOREIGN, ip="10.0.0.9", targets=both, router_vni=7000, router_mac=ROUTER_MAC))
    learned = Routing(known, vteps(), {}).compare(ROUTERS, spots=spots, is_complete=True)
    assert learned == {"r1/10.0.0.9/32": RemotePrefix("r1", "10.0.0.9/32", (LEAF,))}


@pytest.mark.parametrize(
    ("unfit", "refused"),
    [
        (prefix_route(PREFIX, vni=7001), 1),
        (prefix_route(PREFIX, encapsulation=19), 1),
        (prefix_route(PREFIX, mac=""), 1),
        (prefix_route(PREFIX, at=vtep("b")), 0),
        (prefix_route(PREFIX, targets=frozenset({"65000:1"})), 0),
    ],
)
def test_unusable_prefix_is_refused_and_a_foreign_one_skipped(unfit: PrefixRoute, refused: int) -> None:
    known = table()
    known.put(unfit)
    assert Routing(known, vteps(), {}).compare(ROUTERS, spots=None, is_complete=True) == {}
    assert known.refusals.count == refused


def test_prefixes_learned_before_a_restart_stay_until_the_table_is_complete() -> None:
    known = table()
    routing = Routing(known, vteps(), {LEARNED.id: LEARNED})
    assert routing.compare(ROUTERS, spots=None, is_complete=False) == {}
    assert routing.compare(ROUTERS, spots=None, is_complete=True) == {LEARNED.id: None}
    known.put(prefix_route(PREFIX))
    routing = Routing(known, vteps(), {LEARNED.id: LEARNED})
    assert routing.compare(ROUTERS, spots=None, is_complete=True) == {}
    assert routing.compare({}, spots=None, is_complete=True) == {LEARNED.id: None}


def test_a_host_announces_addresses_of_endpoints_and_gateways_and_the_prefixes_behind_them() -> None:
    behind = (("10.0.0.1", "10.9.0.0/16"), ("10.0.0.2", "10.8.0.0/16"))
    subnets = (
        RoutedSubnet(prefix="10.0.0.0/24", gateway="10.0.0.254", vni=7000, exports=TARGETS, behind=behind),
        RoutedSubnet(prefix="10.1.0.0/24", gateway="10.1.0.254", vni=7000, exports=TARGETS),
    )
    own = OwnRoutes(vtep("a"))
    own.announce([endpoint("p", "a")])
    announced, _ = own.difference({"red": Segment(vni=5000, exports=RED.exports, routed=subnets)})
    routes = [each for each in announced if isinstance(each, PrefixRoute)]
    assert [each.prefix for each in routes] == ["10.0.0.1/32", "10.0.0.254/32", "10.9.0.0/16"]
    assert {(each.vni, each.vtep, each.mac, each.targets) for each in routes} == {
        (7000, "172.16.0.1", "02:50:ac:10:00:01", TARGETS)
    }
