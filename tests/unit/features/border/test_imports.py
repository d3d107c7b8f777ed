"""The routes that count as foreign, at the border and in the reach plane `evpn`."""

from ipaddress import IPv4Network
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from plait.features.border import faults
from plait.features.border import imports as module
from plait.features.border.imports import Imports, Refusal, Scope, Underlay
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost, Network
from plait.model.routing.border import ForeignMac
from plait.model.routing.route_targets import private_target
from plait.model.routing.routers import Router
from plait.reach.evpn.routes import FloodRoute, MacRoute, PrefixRoute, Route, Segment
from plait.reach.evpn.table import Table
from plait.reach.evpn.vteps import Vteps
from plait.reach.refusals import Refusals

MAC, RACK, TARGET = "02:aa:00:00:00:01", "192.0.2.50", frozenset({"65000:100"})
UNDERLAY = Underlay("192.0.2.11", {"192.0.2.12"}, IPv4Network("198.19.0.0/16"))
FORMER = Segment(vni=100, private=private_target("web"))
UNSHARED = replace(FORMER, derives=False)
SHARED = replace(UNSHARED, exports=TARGET)
OF_RACK = MacRoute(rd="1:1", vni=100, vtep=RACK, targets=TARGET, mac=MAC, ip="10.0.0.9")
FLOOD = FloodRoute(rd="1:1", vni=100, vtep=RACK, targets=TARGET)
OF_CLUSTER = replace(OF_RACK, targets=TARGET | {private_target("guests")})
OF_OLDER_CLUSTER = replace(OF_RACK, record=encode(Endpoint(network="guests", port="p", mac=MAC, host="h")))


def imported(
    *routes: Route, segment: Segment = SHARED, before=(), is_complete=True, members=None, limit=999
) -> Imports:
    imports = Imports(Scope({"web": segment.completed(65000)}, {}, UNDERLAY), routes, before, limit=limit)
    imports.take_changes(is_complete=is_complete, members=members)
    return imports


def shared_by(target: str) -> Segment:
    return replace(UNSHARED, exports=frozenset({target}), imports=frozenset({target}))


def machines(imports: Imports) -> list[ForeignMac]:
    return [record for record in imports.records.values() if isinstance(record, ForeignMac)]


def numbered(number: int) -> MacRoute:
    return replace(OF_RACK, mac=f"02:aa:00:00:01:{number:02x}")


@pytest.mark.parametrize("route", [OF_RACK, OF_CLUSTER, OF_OLDER_CLUSTER])
@pytest.mark.parametrize("segment", [SHARED, FORMER, UNSHARED])
def test_only_a_rack_joins_by_a_derived_target_and_only_a_former_network(
    segment: Segment, route: Route
) -> None:
    joins = segment is SHARED or (segment is FORMER and route is OF_RACK)
    assert bool(imported(route, segment=segment).records) is joins
    table, vteps = Table(Refusals()), Vteps(LiveHost(name="h1", vtep=UNDERLAY.vtep))
    table.put(route)
    assert bool(table.endpoints("web", segment.completed(65000), MAC, vteps)) is joins


def test_an_unshared_network_exports_only_its_private_target() -> None:
    assert UNSHARED.completed(65000).exports == {private_target("web")}


@pytest.mark.parametrize("own", [{"targets": SHARED.completed(65000).exports}, {"vtep": "192.0.2.12"}])
def test_a_reflected_route_of_a_member_is_not_foreign(own: dict[str, Any]) -> None:
    imports = imported(replace(FLOOD, **own), replace(OF_RACK, **own))
    assert (imports.records, imports.refused) == ({}, {})


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"vni": 7}, "its VNI is 7, not 100"),
        ({"targets": frozenset({"65001:100"})}, "its route target is 65001:100, not 65000:100"),
        ({"vtep": "198.19.0.7"}, "its VTEP lies in this cluster's mesh 198.19.0.0/16"),
        ({"vtep": "127.0.0.1"}, "its VTEP can't be reached from 192.0.2.11"),
        ({"vtep": "2001:db8::1"}, "its VTEP can't be reached from 192.0.2.11"),
        ({"encapsulation": 19}, "its tunnels are of type 19, not VXLAN"),
    ],
)
def test_an_unusable_route_is_refused_with_its_reason(wrong: dict[str, Any], reason: str) -> None:
    imports = imported(replace(OF_RACK, **wrong))
    assert (imports.records, [refusal.reason for refusal in imports.refused.values()]) == ({}, [reason])


@pytest.mark.parametrize(
    ("exports", "codes"),
    [
        (("*:6000",), ["bgp-other-vrf"]),
        (("65001:5000",), ["bgp-route-refused"] * 2),
        ((), ["bgp-route-refused"] * 2),
    ],
    ids=["another VRF", "a mistyped VNI", "unknown"],
)
def test_routes_of_another_vrf_get_one_notice_and_a_wrong_vni_stays_a_fault(
    exports: tuple[str, ...], codes: list[str]
) -> None:
    router = Router(
        id="r", name="edge", vni=6000, import_targets=("*:5000", "*:6000"), export_targets=exports
    )
    named, theirs = frozenset(router.import_targets), frozenset({"65008:5000"})
    routes = (
        PrefixRoute(rd=f"{vtep}:1", vni=5000, vtep=vtep, targets=theirs, prefix="10.8.0.0/24", mac=MAC)
        for vtep in (RACK, "192.0.2.51")
    )
    imports = Imports(Scope({}, {"r": Segment(vni=6000, imports=named, named=named)}, UNDERLAY), routes)
    reported = [*faults.refused_routes(imports.refusals, {"r": router})]
    assert [fault.kind.code for fault in reported] == codes
    assert all(fault.remedy.endswith("*:5000") for fault in reported if fault.kind.is_notice)


def test_a_mac_is_behind_the_vtep_with_the_highest_sequence() -> None:
    moved = replace(OF_RACK, rd="2:1", vtep="192.0.2.51", sequence=1, ip="")
    assert machines(imported(OF_RACK, moved))[0] == ForeignMac(
        "web", MAC, moved.vtep, (), (*TARGET,), sequence=1
    )


def test_a_withdrawn_mac_keeps_its_place_until_its_vtep_leaves_or_a_member_has_it() -> None:
    before = imported(FLOOD, OF_RACK).records.values()
    imports = imported(FLOOD, before=before, members=())
    assert machines(imports) == [ForeignMac("web", MAC, RACK, (), (*TARGET,), True)]
    imports.update(FLOOD.key, None)
    imports.take_changes(is_complete=True, members=())
    assert imports.records == {}
    assert machines(imported(FLOOD, before=before, members={MAC})) == []


@pytest.mark.parametrize(("target", "stays"), [("65000:100", True), ("*:100", True), ("1:1", False)])
def test_records_outlast_the_daemon_but_not_their_target(target: str, stays: bool) -> None:
    before, segment = imported(FLOOD, OF_RACK).records, shared_by(target)
    imports = imported(segment=segment, before=before.values(), is_complete=False)
    assert imports.records == (before if stays else {})
    imports.take_changes(is_complete=True)
    assert imports.records == {}


def test_another_leaf_is_refused_beside_a_usable_one_until_the_owner_names_a_wildcard() -> None:
    other = replace(numbered(1), vtep="192.0.2.51", targets=frozenset({"60006:100"}))
    assert [refusal.wildcard for refusal in imported(OF_RACK, other).refusals] == ["*:100"]
    assert len(machines(imported(OF_RACK, other, segment=shared_by("*:100")))) == 2


@pytest.mark.parametrize("route", [OF_RACK, OF_CLUSTER])
def test_an_exported_wildcard_stands_only_for_the_cluster_s_own_as(route: Route) -> None:
    segment = replace(UNSHARED, exports=frozenset({"*:100"}))
    assert segment.completed(0x10007).exports == {"7:100", segment.private}
    assert imported(route, segment=segment).records
    of_other_as = replace(route, targets=route.targets - TARGET | {"60006:100"})
    assert imported(of_other_as, segment=segment).records == {}


def test_no_wildcard_matches_a_private_target() -> None:
    private = private_target("guests")
    segment = shared_by(private.replace("65535:", "*:"))
    assert imported(replace(OF_RACK, targets=frozenset({private})), segment=segment).records == {}


def test_routes_beyond_the_limit_wait_and_displace_none_also_after_a_restart() -> None:
    routes = [*map(numbered, range(3))]
    imports = imported(*routes, limit=2)
    assert [*imports.waiting] == [routes[2].key]
    assert imported(*routes[::-1], before=imports.records.values(), limit=2).records == imports.records
    imports.update(routes[0].key, None)
    imports.take_changes(is_complete=True)
    assert (imports.records, imports.waiting) == (imported(*routes[1:]).records, {})


def test_a_changed_route_is_compared_with_no_other_machine_s(monkeypatch) -> None:
    imports, compared, record = imported(*map(numbered, range(200))), [], module._record
    monkeypatch.setattr(module, "_record", lambda id, claims: compared.extend(claims) or record(id, claims))
    imports.update(OF_RACK.key, OF_RACK)
    assert (len(imports.take_changes(is_complete=True)), len(compared)) == (1, 2)


@pytest.mark.parametrize("segment", [SHARED, FORMER])
def test_single_changes_give_the_records_of_the_whole_table(segment: Segment) -> None:
    random, imports, table = Random(1), imported(segment=segment), {}
    for _ in range(200):
        route = random.choice([FLOOD, OF_RACK, OF_OLDER_CLUSTER, numbered(1), replace(OF_RACK, vni=7)])
        route = replace(route, rd=random.choice(["1:1", "2:1"]), vtep=random.choice([RACK, "192.0.2.51"]))
        table[route.key] = random.choice([route, route, None])
        imports.update(route.key, table[route.key])
        imports.take_changes(is_complete=True)
        whole = imported(*filter(None, table.values()), segment=segment)
        assert (imports.records, imports.refusals) == (whole.records, whole.refusals)


def test_the_remedy_for_another_vni_creates_the_network_again() -> None:
    refusal = Refusal("n", "192.0.2.50", "its VNI is 100, not 4097", other_vni=100)
    lan = Network(id="n", name="lan", project="default", vni=4097)
    (fault,) = faults.refused_routes([refusal], {"n": lan})
    assert "'plait network delete lan --force', create it again with '--vni 100'" in fault.remedy


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("flood", "is_used"), [(OF_CLUSTER.targets, False), (TARGET, True)])
def test_a_host_s_routes_are_refused_while_a_spine_replaces_their_next_hop(order, flood, is_used) -> None:
    relayed = replace(FLOOD, vtep="192.0.2.60", next_hop=RACK, targets=flood)
    imports = imported(*(OF_CLUSTER, relayed)[::order])
    assert bool(machines(imports)) is is_used
    assert [bool(refusal.remedy) for refusal in imports.refusals] == ([] if is_used else [True])
    imports.update(relayed.key, None)
    imports.take_changes(is_complete=True)
    assert (len(machines(imports)), imports.refused) == (1, {})
