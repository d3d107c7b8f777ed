"""The routes that count as foreign, at the border and in the reach plane `evpn`."""

from ipaddress import IPv4Network
from typing import Any

import pytest
from msgspec.structs import replace

from plait.features.border.imports import Imports, Underlay
from plait.model.border import ForeignMac
from plait.model.codec import encode
from plait.model.entities import Endpoint, LiveHost
from plait.reach.evpn.routes import FloodRoute, MacRoute, Route, Segment, private_target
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


def imported(*routes: Route, segment: Segment = SHARED) -> Imports:
    return Imports(routes, {"web": segment.completed(65000)}, {}, UNDERLAY)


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
    assert (imports.records, imports.refused) == ([], {})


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
    assert (imports.records, [refusal.reason for refusal in imports.refused.values()]) == ([], [reason])


def test_a_mac_is_behind_the_vtep_with_the_highest_sequence() -> None:
    moved = replace(OF_RACK, rd="2:1", vtep="192.0.2.51", sequence=1, ip="")
    assert imported(OF_RACK, moved).records[-1] == ForeignMac("web", MAC, moved.vtep, (), (*TARGET,))


def test_a_withdrawn_mac_keeps_its_place_until_its_vtep_leaves_or_a_member_has_it() -> None:
    before = imported(FLOOD, OF_RACK).records
    assert imported(FLOOD).last_places(before, ()) == [ForeignMac("web", MAC, RACK, (), (*TARGET,), True)]
    assert imported().last_places(before, ()) == []
    assert imported(FLOOD).last_places(before, {MAC}) == []


def test_records_outlast_the_daemon_but_not_their_target() -> None:
    before = imported(FLOOD, OF_RACK).records
    assert imported().unconfirmed(before) == before
    assert imported(segment=replace(SHARED, exports=frozenset({"1:1"}))).unconfirmed(before) == []
