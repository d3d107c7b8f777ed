"""A shared router that has egress. The world is `outside_scene`'s, with the network web shared."""

from ipaddress import ip_address

import pytest
from msgspec.structs import replace
from tests.trace.scenes.outside_scene import CLIENT, NETWORKS, ROUTER_MAC, UPLINK, A, Inside, of

from plait.features.border.model import Border
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.trace import Delivered, Sent
from plait.model.entities import Network
from plait.model.routing.border import ForeignMac, ForeignVtep
from plait.model.routing.external import V6Egress
from plait.model.routing.routers import Router, StaticRoute
from plait.model.view.records import Change

from .test_gateway_hosts import OWN_MAC, router, world
from .test_outside import from_outside, tcp

PORT, RACK, TARGETS = 65004, "192.0.2.50", ("65000:100",)
MACHINE = Inside("machine", "web", 200)
ON_LINK = ("198.51.100.77", "2001:db8:1::77")


@pytest.mark.parametrize("version", [4, 6])
def test_a_wide_static_route_gives_foreign_machines_no_egress(version: int) -> None:
    routes = (StaticRoute("0.0.0.0/0", (A.ip,)), StaticRoute("::/0", (A.ip6,)))
    shared = (
        Change(Border, "", Border("192.0.2.11", PORT)),
        Change(Network, "web", replace(NETWORKS[1], export_targets=TARGETS)),
        Change(Router, "r1", replace(router("h2", targets=TARGETS).value, routes=routes)),
        Change(ForeignVtep, f"web/{RACK}", ForeignVtep("web", RACK)),
    )
    switch = world(*shared).switches["h1"]

    def ends(sender: Inside, targets: tuple[str, str], **tunnel: int) -> list[type]:
        source, target = of(version, (sender.ip, sender.ip6)), of(version, targets)
        ping = packets.echo_request(mac_number(sender.mac), mac_number(ROUTER_MAC), source, target)
        return [type(end) for end in switch.trace(ping, sender.ofport or PORT, **tunnel).arrivals]

    from_rack = {"tun_id": 100, "tun_src": int(ip_address(RACK))}
    assert ends(A, ON_LINK) == [Sent]
    assert ends(MACHINE, CLIENT, **from_rack) == [Delivered]
    assert ends(MACHINE, ON_LINK, **from_rack) == []


@pytest.mark.parametrize("version", [4, 6])
def test_a_gateway_host_routes_no_client_outside_to_a_foreign_machine(version: int) -> None:
    machine = ForeignMac("web", MACHINE.mac, RACK, (MACHINE.ip, MACHINE.ip6))
    hosts = world(
        Change(Border, "", Border("192.0.2.11", PORT)),
        Change(Network, "web", replace(NETWORKS[1], export_targets=TARGETS)),
        router("h1", v6=V6Egress.ROUTED, snat=False, targets=TARGETS),
        Change(ForeignMac, machine.id, machine),
    )
    for receiver, count in ((A, 1), (MACHINE, 0)):
        request = tcp(of(version, CLIENT), 4000, of(version, (receiver.ip, receiver.ip6)), 80)
        trace = hosts.switches["h1"].trace(
            from_outside(OWN_MAC, request), UPLINK, tracker=hosts.trackers["h1"]
        )
        assert len(trace.arrivals) == count
