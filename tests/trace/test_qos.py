"""Limits and packet marks, as flows have them. Rates are measured in the lab."""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from unittest.mock import Mock

import msgspec
import pytest
from tests.trace import test_gateway_hosts as gateways
from tests.trace.declared import check
from tests.trace.scenes import outside_scene as outside
from tests.trace.scenes.scene import (
    ENDPOINTS,
    GROUPS,
    NETWORKS,
    A,
    B,
    C,
    D,
    R,
    SceneEndpoint,
    U,
    switch,
    world,
)
from tests.trace.test_outside import address, from_inside, from_outside, out, tcp

from plait.compile import Compiler, compile_all
from plait.features.fastpath.links import FastPathLinks
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.flow import Flow, MeterKey
from plait.flows.packet import Packet, arp_request, echo_request, udp
from plait.flows.pipeline import Table
from plait.flows.trace import Answered, Delivered, End, Sent, Step
from plait.flows.tracker import Tracker
from plait.model.entities import AddressPair, LiveHost, Network, Port
from plait.model.networks.qos import Qos
from plait.model.routing.external import FloatingAddress, Publication, RouterGateway, V6Egress
from plait.model.routing.routers import Router
from plait.model.view.numbering import renumber
from plait.model.view.records import Change, Uplinks
from plait.wire.openflow import parsed
from plait.wire.openflow.decode import decode_instructions

EXPEDITED = 46
RATES = Qos(ingress_kbit_s=10_000, egress_kbit_s=20_000, dscp=EXPEDITED)
versions = pytest.mark.parametrize("version", [4, 6])


def with_qos(*, ports: dict[str, Qos | None] | None = None, network: Qos | None = None) -> Compiler:
    """The world of `scene`, where these ports, and the network red, have these."""
    view = world(ENDPOINTS)
    changes = []
    for id, qos in (ports or {}).items():
        port = view.get(Port, id)
        assert port is not None
        changes.append(Change(Port, id, msgspec.structs.replace(port, qos=qos)))
    red = msgspec.structs.replace(NETWORKS[0], qos=network)
    changes.append(Change(Network, red.id, red))
    view.apply(renumber(view, view.apply(changes)))
    compiler = compile_all(view)
    assert not compiler.conflicts()
    for key, entry in compiler.flows.items():
        check(Flow(key, entry.instructions))
    return compiler


def ping(source: SceneEndpoint, target: SceneEndpoint, version: int) -> Packet:
    addresses = (source.ip, target.ip) if version == 4 else (source.ip6, target.ip6)
    return echo_request(mac_number(source.mac), mac_number(target.mac), *addresses)


def rates(compiler: Compiler, steps: tuple[Step, ...]) -> list[tuple[str, int]]:
    """The meters on a packet's way: (table, kbit/s)."""
    return [
        (Table(step.table).name, int.from_bytes(compiler.meters[MeterKey(number)].meter.bands[4:8], "big"))
        for step in steps
        if step.flow is not None
        for number in _meters(step.flow)
    ]


def _meters(flow: Flow) -> Iterator[int]:
    for part in decode_instructions(flow.instructions):
        if isinstance(part, parsed.Meter):
            yield part.number


@versions
def test_qos_port_has_a_meter_for_each_direction(version: int) -> None:
    compiler = with_qos(ports={"a": RATES})
    trace = switch(compiler).trace(ping(A, B, version), A.ofport or 0)
    assert rates(compiler, trace.steps) == [("CLASSIFY", 20_000)]
    trace = switch(compiler).trace(ping(B, A, version), B.ofport or 0)
    assert rates(compiler, trace.steps) == [("DELIVER", 10_000)]
    assert isinstance(trace.arrivals[0], Delivered)


@versions
def test_copies_of_multicast_pass_the_meters_of_their_receivers(version: int) -> None:
    compiler = with_qos(ports={"a": RATES, "b": RATES})
    target = GROUPS[version == 6]
    sender = (A.ip, A.ip6)[version == 6]
    packet = udp(mac_number(A.mac), multicast_mac(target), sender, target, 5000)
    trace = switch(compiler).trace(packet, A.ofport or 0)
    assert rates(compiler, trace.steps) == [("CLASSIFY", 20_000), ("DELIVER", 10_000)]


@versions
def test_a_networks_rates_are_for_each_of_its_ports_and_a_ports_own_are_before_them(version: int) -> None:
    compiler = with_qos(network=RATES, ports={"b": Qos(ingress_kbit_s=5000)})
    trace = switch(compiler).trace(ping(A, B, version), A.ofport or 0)
    assert rates(compiler, trace.steps) == [("CLASSIFY", 20_000), ("DELIVER", 5000)]
    trace = switch(compiler).trace(ping(B, A, version), B.ofport or 0)
    assert rates(compiler, trace.steps) == [("DELIVER", 10_000)]
    assert not rates(compiler, switch(compiler).trace(ping(C, C, version), C.ofport or 0).steps)


def test_a_port_with_empty_rates_is_free_of_its_networks() -> None:
    compiler = with_qos(network=RATES, ports={"a": Qos(), "b": Qos()})
    assert not rates(compiler, switch(compiler).trace(ping(A, B, 4), A.ofport or 0).steps)


@versions
@pytest.mark.parametrize("target", [B, R], ids=["here", "elsewhere"])
def test_the_dscp_of_what_a_port_sends_is_set(version: int, target: SceneEndpoint) -> None:
    (end,) = switch(with_qos(ports={"a": RATES})).trace(ping(A, target, version), A.ofport or 0).arrivals
    assert isinstance(end, Delivered | Sent)
    assert end.packet.fields["ip_dscp"] == EXPEDITED


@versions
def test_without_a_dscp_it_stays_as_the_endpoint_set_it(version: int) -> None:
    compiler = with_qos(ports={"a": Qos(egress_kbit_s=1000), "d": Qos(dscp=0)})
    for source, target, left in ((A, B, 10), (D, U, 0)):
        marked = Packet({**ping(source, target, version).fields, "ip_dscp": 10}, 98)
        (end,) = switch(compiler).trace(marked, source.ofport or 0).arrivals
        assert isinstance(end, Delivered | Sent)
        assert end.packet.fields.get("ip_dscp", 0) == left


def test_questions_for_an_address_are_answered_and_not_marked() -> None:
    compiler = with_qos(ports={"a": RATES})
    question = arp_request(A.mac, A.ip, B.ip)
    (end,) = switch(compiler).trace(question, A.ofport or 0).arrivals
    assert isinstance(end, Answered)


@pytest.mark.parametrize(
    ("qos", "mtu_bytes", "burst_kbit"),
    [
        pytest.param(Qos(egress_kbit_s=100_000), 1450, 80_000, id="800 ms of the rate"),
        pytest.param(
            Qos(egress_kbit_s=100_000, egress_burst_kbit=500), 1450, 500, id="an explicit burst is kept"
        ),
        pytest.param(Qos(egress_kbit_s=1), 1450, 24, id="two frames, or nothing would pass"),
        pytest.param(Qos(egress_kbit_s=50, egress_burst_kbit=1), 8950, 144, id="two frames of this network"),
        pytest.param(Qos(egress_kbit_s=0xFFFFFFFF), 1450, 3_435_973_836, id="the fastest"),
        pytest.param(
            Qos(egress_kbit_s=1, egress_burst_kbit=0xFFFFFFFF), 1450, 0xFFFFFFFF, id="the largest burst"
        ),
    ],
)
def test_a_burst_suits_the_rate_and_lets_frames_pass(qos: Qos, mtu_bytes: int, burst_kbit: int) -> None:
    view = world(ENDPOINTS)
    port = view.get(Port, "a")
    assert port is not None
    red = msgspec.structs.replace(NETWORKS[0], mtu_bytes=mtu_bytes)
    hosts = [msgspec.structs.replace(host, underlay_mtu_bytes=9100) for host in view.all(LiveHost)]
    changes = [Change(LiveHost, host.name, host) for host in hosts]
    changes.append(Change(Network, red.id, red))
    changes.append(Change(Port, "a", msgspec.structs.replace(port, qos=qos)))
    view.apply(renumber(view, view.apply(changes)))
    (meter,) = (entry.meter for key, entry in compile_all(view).meters.items() if key.id >= 1000)
    assert int.from_bytes(meter.bands[8:12], "big") == burst_kbit


@versions
def test_a_floating_address_is_bounded_where_it_is_translated(version: int) -> None:
    index = version == 6
    before = outside.view_of("h1").get(FloatingAddress, f"f{version}")
    assert before is not None
    floating = msgspec.structs.replace(before, qos=Qos(ingress_kbit_s=3000, egress_kbit_s=4000))
    view = outside.view_of("h1", Change(FloatingAddress, floating.id, floating))
    compiler = compile_all(view)
    hosts, remembered = outside.switch_of(compiler), Tracker()
    there, inside = outside.CLIENT[index], (outside.C.ip, outside.C.ip6)[index]
    router, gateway = mac_number(outside.ROUTER_MAC), mac_number(outside.GATEWAY_MAC)
    question = echo_request(mac_number(outside.C.mac), router, inside, there)
    trace = hosts.trace(question, outside.C.ofport or 0, tracker=remembered)
    assert rates(compiler, trace.steps) == [("LEAVE", 4000)]
    question = echo_request(gateway, mac_number(floating.mac), there, floating.address)
    trace = hosts.trace(question, outside.UPLINK, tracker=remembered)
    assert rates(compiler, trace.steps) == [("ENTER_FIT", 3000)]
    assert isinstance(trace.arrivals[0], Delivered)


OF_ROUTER = Qos(ingress_kbit_s=1000, egress_kbit_s=2000, dscp=10)


class Measured(outside.Hosts):
    """The hosts of `outside_scene` after these changes."""

    def __init__(self, *changes: Change) -> None:
        # The twin's endpoint has the addresses of `A`, so only one of them may be routed.
        twin = Router(id="r2", name="r2", vni=1002, gateway=RouterGateway(network="wan", v6=V6Egress.NAT66))
        more = {
            host: (Change(Router, twin.id, twin), *changes, *gateways.watching(host))
            for host in outside.VTEPS
        }
        super().__init__(more)
        self._compilers = {host: compile_all(outside.view_of(host, *more[host])) for host in more}
        assert not any(compiler.conflicts() for compiler in self._compilers.values())

    def passed(self, host: str, ofport: int | None, packet: Packet) -> tuple[list[tuple[str, int]], End]:
        """Return the host and the rate of each meter that a packet passes, and its end."""
        meters, tunnel = [], {}
        while True:
            trace = self.switches[host].trace(packet, ofport or 0, tracker=self.trackers[host], **tunnel)
            meters += [(host, rate) for _, rate in rates(self._compilers[host], trace.steps)]
            if not isinstance(end := outside.the_end(trace), Sent):
                return meters, end
            tunnel = {"tun_id": end.tun_id, "tun_src": int(ip_address(outside.VTEPS[host]))}
            host, ofport, packet = gateways.OTHER[host], end.ofport, end.packet

    def exchange(self, endpoint: outside.Inside, version: int, by: str) -> tuple[object, ...]:
        """Return the meters of a request to the outside, its DSCP, and the meters of its reply."""
        client = outside.of(version, outside.CLIENT)
        request = from_inside(endpoint, tcp(address(endpoint, version), 4000, client, 80))
        egress, end = self.passed(endpoint.host, endpoint.ofport, request)
        left = out(end).fields
        source = (IPv4Address if version == 4 else IPv6Address)(left[f"ipv{version}_src"])
        reply = tcp(client, 80, str(source), left["tcp_src"])
        mac = left["eth_src"].to_bytes(6, "big").hex(":")
        ingress, end = self.passed(by, outside.UPLINK, from_outside(mac, reply))
        assert isinstance(end, Delivered)
        again, end = self.passed(endpoint.host, endpoint.ofport, request)
        assert (again, out(end).fields.get("ip_dscp")) == (egress, left.get("ip_dscp"))
        return egress, left.get("ip_dscp", 0), ingress


def limited_router(*hosts: str, is_routed: bool = False, qos: Qos | None = OF_ROUTER) -> Change:
    v6 = V6Egress.ROUTED if is_routed else V6Egress.NAT66
    router = gateways.router(*hosts, v6=v6, snat=not (is_routed and hosts)).value
    return Change(Router, "r1", msgspec.structs.replace(router, qos=qos))


def changed_floating(version: int, **fields: object) -> Change:
    before = outside.view_of("h1").get(FloatingAddress, f"f{version}")
    return Change(FloatingAddress, before.id, msgspec.structs.replace(before, **fields))


@versions
@pytest.mark.parametrize("is_routed", [False, True], ids=["SNAT", "routed"])
@pytest.mark.parametrize("hosts", [("h2", "h1"), ("h1", "h2"), ()], ids=["elsewhere", "here", "distributed"])
def test_a_routers_limits_apply_once_on_the_host_that_the_packet_leaves_by(
    version: int, is_routed: bool, hosts: tuple[str, ...]
) -> None:
    world = Measured(limited_router(*hosts, is_routed=is_routed))
    # Routed IPv6 leaves by the endpoint's own uplink.
    by = hosts[0] if hosts and not (is_routed and version == 6) else "h1"
    assert world.exchange(outside.A, version, by) == ([(by, 2000)], 10, [(by, 1000)])
    assert world.exchange(outside.X, version, "h1") == ([], 0, []), "another router's endpoint"


@versions
@pytest.mark.parametrize(
    ("own", "egress", "dscp", "ingress"),
    [
        (None, [2000], 10, [1000]),
        (Qos(), [2000], 10, [1000]),
        (Qos(ingress_kbit_s=3000), [2000], 10, [3000]),
        (Qos(egress_kbit_s=4000), [4000], 0, [1000]),
        (Qos(dscp=20), [], 20, [1000]),
    ],
)
def test_a_floating_ip_has_its_routers_limits_in_a_direction_without_its_own(
    version: int, own: Qos | None, egress: list[int], dscp: int, ingress: list[int]
) -> None:
    world = Measured(limited_router("h2"), changed_floating(version, qos=own))
    wanted = [("h1", rate) for rate in egress], dscp, [("h1", rate) for rate in ingress]
    assert world.exchange(outside.C, version, "h1") == wanted


@pytest.mark.parametrize("gateway", ["h1", "h2"])
@pytest.mark.parametrize(("own", "inherited"), [(OF_ROUTER, None), (None, OF_ROUTER), (OF_ROUTER, RATES)])
def test_a_floating_ip_with_published_ports_is_limited_on_the_gateway_host(
    gateway: str, own: Qos | None, inherited: Qos | None
) -> None:
    shared = changed_floating(4, port=None, port_network=None, inside=None, router="r1", qos=own)
    published = msgspec.structs.replace(outside.PUBLICATIONS[0], floating="f4", inside=(outside.A.ip,))
    world = Measured(
        limited_router(gateway, qos=inherited), shared, Change(Publication, published.id, published)
    )
    client, floating = outside.CLIENT[0], outside.FLOATING[0]
    request = from_outside(outside.FLOATING_MAC[4], tcp(client, 4000, floating, 8080))
    meters, end = world.passed(gateway, outside.UPLINK, request)
    assert (meters, type(end)) == ([(gateway, 1000)], Delivered)
    meters, end = world.passed(
        "h1", outside.A.ofport, from_inside(outside.A, tcp(outside.A.ip, 80, client, 4000))
    )
    assert (meters, out(end).fields["ip_dscp"]) == ([(gateway, 2000)], 10)


def test_the_fast_path_leaves_out_the_ports_whose_host_measures_a_routers_limit() -> None:
    def left_out(*changes: Change) -> set[str]:
        view, (reason,) = outside.view_of("h1", *changes), FastPathLinks.switch_only
        return {port.id for port in view.all(Port) if reason.applies(view, port)}

    assert left_out() == set()
    web, a = (outside.view_of("h1").get(*each) for each in ((Network, "web"), (Port, "a")))
    limited_web = Change(Network, "web", msgspec.structs.replace(web, qos=RATES))
    assert left_out(limited_web) == {"a", "c"}
    assert left_out(limited_web, Change(Port, "a", msgspec.structs.replace(a, qos=Qos(dscp=EXPEDITED)))) == {
        "c"
    }
    assert left_out(limited_router("h1")) == {"a", "c"}
    assert left_out(limited_router("h2"), Change(Uplinks, "", Uplinks())) == {"c"}
    shared = changed_floating(4, port=None, port_network=None, inside=None, router="r1", qos=RATES)
    assert left_out(limited_router("h1", qos=None), shared) == {"a", "c"}


@pytest.mark.parametrize(
    ("fields", "ports"),
    [
        ({"qos": RATES}, {"c"}),
        ({"port": "a", "inside": outside.A.ip}, {"a", "c"}),
        ({"port": "b", "inside": outside.B.ip}, {"c"}),
        ({"port": None, "port_network": None, "inside": None, "router": "r1"}, {"c"}),
        ({"port": None, "port_network": None, "inside": None, "router": "r1", "qos": RATES}, {"a", "c", "x"}),
    ],
)
def test_the_fast_path_judges_only_the_ports_that_a_floating_ips_change_concerns(
    fields: dict[str, object], ports: set[str]
) -> None:
    view, judged = outside.view_of("h1", limited_router("h1")), set()
    engine = Mock(view=view)
    links = FastPathLinks(engine, "", FastPathLinks.switch_only, on_gone=Mock(), on_links=Mock())
    links._devices, links._set_learning = {id: id for id in "acx"}, judged.add
    (watcher,) = engine.on_dirty.call_args.args
    watcher(view.apply([changed_floating(4, **fields)]))
    assert judged == ports


def test_the_fast_path_leaves_out_each_port_that_may_hold_a_limited_floating_ips_virtual_ip() -> None:
    floating, (reason,) = changed_floating(4, inside="10.1.0.77", qos=RATES), FastPathLinks.switch_only
    view = outside.view_of("h1", floating)
    port = view.get(Port, "a")
    assert not reason.applies(view, port)
    assert reason.applies(view, msgspec.structs.replace(port, address_pairs=(AddressPair("10.1.0.77/32"),)))


def test_a_routers_limits_change_incrementally_and_leave_no_meter() -> None:
    view = outside.view_of("h1", limited_router("h1", qos=None))
    compiler, before = compile_all(view), compile_all(view)
    for qos in (OF_ROUTER, Qos(egress_kbit_s=5), None):
        dirty = view.apply([limited_router("h1", qos=qos)])
        compiler.update({*dirty, *view.apply(renumber(view, dirty))})
        full = compile_all(view)
        assert (compiler.flows, compiler.meters) == (full.flows, full.meters)
        assert (compiler.meters == before.meters) == (qos is None)
