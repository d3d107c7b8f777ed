"""Things disabled by intent: no packet passes, and nobody finds them. Enabled again, all is as before."""

from collections.abc import Callable, Iterable

import msgspec
import pytest
from tests.trace.scenes import outside_scene, routed_scene, scene
from tests.trace.scenes.outside_scene import CLIENT, FLOATING, FLOATING_MAC, UPLINK, Hosts, of
from tests.trace.scenes.scene import A, B, R, S, SceneEndpoint

from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.packet import Packet
from plait.flows.trace import Answered, Delivered, Sent
from plait.model.entities import Network, Port
from plait.model.routing.routers import Router
from plait.model.view.records import Change
from plait.model.view.view import View

both = pytest.mark.parametrize("version", [4, 6])


class Switched:
    """A host whose network, port or router is disabled and enabled, compiled change by change."""

    def __init__(self, view: View, thing: Port | Network | Router) -> None:
        self._view, self._thing = view, thing
        self._compiler = Compiler(view)
        self._compiler.update_all()
        self.before = dict(self._compiler.flows)

    def switch(self, *, enabled: bool) -> None:
        thing = msgspec.structs.replace(self._thing, enabled=enabled)
        self._compiler.update(self._view.apply([Change(type(thing), thing.id, thing)]))
        assert self._compiler.flows == compile_all(self._view).flows

    @property
    def flows(self) -> dict[bytes, object]:
        return dict(self._compiler.flows)

    def passes(self, ofport: int, packet: Packet) -> bool:
        """Whether another endpoint gets it, or its sender an answer; the agent may."""
        arrivals = scene.switch(self._compiler).trace(packet, ofport).arrivals
        return any(isinstance(each, Delivered | Sent | Answered) for each in arrivals)


def ping(source: SceneEndpoint, target: SceneEndpoint, version: int) -> Packet:
    addresses = (source.ip, target.ip) if version == 4 else (source.ip6, target.ip6)
    return packets.echo_request(mac_number(source.mac), mac_number(target.mac), *addresses)


def question(source: SceneEndpoint, target: SceneEndpoint, version: int) -> Packet:
    ends = (source.ip, target.ip) if version == 4 else (source.ip6, target.ip6)
    return packets.request(source.mac, *ends)


def port_a(view: View) -> Port | Network:
    found = view.get(Port, "a")
    assert found is not None
    return found


def network_red(view: View) -> Port | Network:
    found = view.get(Network, "red")
    assert found is not None
    return found


@both
@pytest.mark.parametrize(("chosen", "others"), [(port_a, [B]), (network_red, [])])
def test_no_packet_passes_a_disabled_port_either_way(
    chosen: Callable[[View], Port | Network], others: Iterable[SceneEndpoint], version: int
) -> None:
    view = scene.world()
    host = Switched(view, chosen(view))
    assert host.passes(1, ping(A, B, version))
    host.switch(enabled=False)
    for target in (B, R, S):
        assert not host.passes(1, ping(A, target, version))
        assert not host.passes(1, question(A, target, version))
    assert not host.passes(2, ping(B, A, version))
    assert not host.passes(2, question(B, A, version))
    assert all(host.passes(2, ping(each, R, version)) for each in others)
    host.switch(enabled=True)
    assert host.flows == host.before


@both
def test_no_router_reaches_a_remote_endpoint_that_is_still_announced_in_a_disabled_network(
    version: int,
) -> None:
    sender, target = routed_scene.A, routed_scene.B2
    addresses = (sender.ip, target.ip) if version == 4 else (sender.ip6, target.ip6)
    gateway = mac_number(routed_scene.gateway_mac(sender.network, version))
    packet = packets.echo_request(mac_number(sender.mac), gateway, *addresses)
    host = Switched(routed_scene.world(), routed_scene.NETWORKS[1])
    assert host.passes(1, packet)
    host.switch(enabled=False)
    assert not host.passes(1, packet)
    host.switch(enabled=True)
    assert host.flows == host.before


@both
@pytest.mark.ci
def test_a_disabled_router_routes_nothing_and_no_other_leads_through_it(version: int) -> None:
    ends = routed_scene.A, routed_scene.B, routed_scene.F

    def asked(host: Switched, target: routed_scene.Routed) -> bool:
        sender = ends[0]
        mac = routed_scene.gateway_mac(sender.network, version)
        addresses = (sender.ip, target.ip) if version == 4 else (sender.ip6, target.ip6)
        packet = packets.echo_request(mac_number(sender.mac), mac_number(mac), *addresses)
        return host.passes(sender.ofport or 0, packet)

    reached_without: dict[str, list[SceneEndpoint]] = {"r1": [], "r2": [ends[1]]}
    for id, reached in reached_without.items():
        view = routed_scene.world()
        router = view.get(Router, id)
        assert router is not None
        host = Switched(view, router)
        assert [each for each in ends[1:] if asked(host, each)] == list(ends[1:])
        host.switch(enabled=False)
        assert [each for each in ends[1:] if asked(host, each)] == reached
        host.switch(enabled=True)
        assert host.flows == host.before


@both
def test_a_disabled_external_network_lets_nothing_out_or_in(version: int) -> None:
    wan = next(each for each in outside_scene.NETWORKS if each.id == "wan")
    off = (Change(Network, "wan", msgspec.structs.replace(wan, enabled=False)),)
    client, floating = of(version, CLIENT), of(version, FLOATING)
    inward = packets.tcp(mac_number(outside_scene.GATEWAY_MAC), 0, client, floating, 22)
    fields = {**inward.fields, "eth_dst": mac_number(FLOATING_MAC[version]), "tcp_src": 5000}
    sender = outside_scene.A
    source = of(version, (sender.ip, sender.ip6))
    outward = packets.tcp(mac_number(sender.mac), mac_number(outside_scene.ROUTER_MAC), source, client, 80)
    for hosts, passes in ((Hosts(), True), (Hosts({"h1": off}), False)):
        assert isinstance(hosts.sent("h1", UPLINK, Packet(fields, 100))[1], Delivered) is passes
        assert isinstance(hosts.sent("h1", sender.ofport or 0, outward)[1], Delivered) is passes
