"""The owner of a MAC when several announce it; and refused routes."""

import msgspec

from plait.model.entities import Endpoint
from plait.reach.evpn.routes import MacRoute
from plait.reach.evpn.table import Table

from .routes import FOREIGN, MAC, RED, TARGET, endpoint, route, table, vtep, vteps


def holders(known: Table, network: str = "red", mac: str = MAC) -> tuple[Endpoint, ...]:
    return known.endpoints(network, RED, mac, vteps())


def filled(*routes: MacRoute) -> Table:
    known = table()
    for each in routes:
        known.put(each)
    return known


def test_hosts_of_plait_say_everything_of_an_endpoint_and_others_mac_and_addresses() -> None:
    record = endpoint("p", "b")
    assert holders(filled(route(vtep("b"), record=record), route(vtep("b"), ip="10.0.0.1"))) == (record,)
    (foreign,) = holders(filled(route(FOREIGN), route(FOREIGN, ip="10.0.0.9"), route(FOREIGN, ip="fd00::9")))
    assert foreign.host == "vtep-172.16.0.99"
    assert foreign.ips == ("10.0.0.9", "fd00::9")


def test_the_highest_sequence_wins_then_the_lowest_vtep_and_a_sticky_mac_stays() -> None:
    low, high = "172.16.0.90", "172.16.0.91"
    for routes, winner in [
        ((route(low, sequence=1), route(high, sequence=2)), high),
        ((route(low, sequence=2), route(high, sequence=2)), low),
        ((route(low, is_sticky=True), route(high, sequence=9)), low),
    ]:
        for order in (routes, routes[::-1]):
            assert [each.host for each in holders(filled(*order))] == [f"vtep-{winner}"]


def test_both_claims_are_reported_when_two_hosts_announce_a_port() -> None:
    claims = [endpoint("p", "a", sequence=1), endpoint("p", "b", sequence=2)]
    known = filled(*(route(vtep(each.host), record=each) for each in claims))
    assert set(holders(known)) == set(claims)


def test_a_mac_that_was_announced_elsewhere_gets_a_higher_sequence_and_an_own_one_the_same() -> None:
    known = filled(route(FOREIGN, sequence=4))
    assert known.next_sequence(MAC, vtep("a")) == 5
    known.put(route(vtep("a"), sequence=5))
    assert known.next_sequence(MAC, vtep("a")) == 5
    assert known.next_sequence("02:00:00:00:00:99", vtep("a")) == 0


def test_route_targets_separate_tenants_with_the_same_macs() -> None:
    blue = msgspec.structs.replace(RED, vni=5001, imports=frozenset({"65000:5001"}))
    known = filled(
        route(FOREIGN, ip="10.0.0.1"),
        route(FOREIGN, ip="10.0.0.2", vni=5001, rd=f"{FOREIGN}:5001", targets=blue.imports),
    )
    assert holders(known)[0].ips == ("10.0.0.1",)
    assert known.endpoints("blue", blue, MAC, vteps())[0].ips == ("10.0.0.2",)
    assert known.macs(frozenset({"65000:5002"})) == set()


def test_routes_that_packets_could_not_follow_are_refused_and_counted() -> None:
    known = filled(
        route(FOREIGN, vni=77),
        route(FOREIGN, ip="10.0.0.1", encapsulation=19),
        route(vtep("b"), ip="10.0.0.2"),
    )
    for _ in range(2):
        assert [each.host for each in holders(known)] == ["b"]
    assert known.refusals.count == 2
    assert len(known.refused) == 2
    assert "it has VNI 77" in known.refusals.text
    for each in list(known):
        known.remove(each.key)
    assert (known.refused, known.refusals.text) == ({}, "")


def test_a_refused_route_is_reported_only_while_its_target_is_imported() -> None:
    known = filled(wrong := route(FOREIGN, vni=77))
    for _ in range(2):
        holders(known)
        known.report_only(wrong.targets)
        assert "it has VNI 77" in known.refusals.text
        known.report_only(frozenset())
        assert known.refusals.text == ""


def test_a_record_that_is_unreadable_or_of_another_cluster_leaves_mac_and_addresses() -> None:
    nonsense = msgspec.structs.replace(route(vtep("b"), ip="10.0.0.1"), record=b"{")
    elsewhere = route(
        vtep("c"), ip="10.0.0.1", record=msgspec.structs.replace(endpoint("p", "x"), network="n")
    )
    for record, refused in ((nonsense, 1), (elsewhere, 0)):
        known = filled(record)
        shared = msgspec.structs.replace(RED, named=RED.imports)
        (found,) = known.endpoints("red", shared, MAC, vteps())
        assert (found.port, found.ips) == ("mac-5000-020000000001", ("10.0.0.1",))
        assert known.refusals.count == bool(known.refusals.text) == refused
        known.remove(record.key)
        assert known.refusals.text == ""


def test_removed_routes_leave_nothing_in_the_table() -> None:
    known = filled(route(FOREIGN), route(FOREIGN, ip="10.0.0.1"))
    assert known.vteps(RED.imports) == {FOREIGN}
    for each in list(known):
        assert known.remove(each.key) == {(TARGET, MAC)}
        assert known.remove(each.key) == set()
    assert len(known) == 0
    assert (known._macs, known._vteps, known._by_mac) == ({}, {}, {})
