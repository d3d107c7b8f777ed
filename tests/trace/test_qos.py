"""Limits and packet marks, as flows have them. Rates are measured in the lab."""

from collections.abc import Iterator

import msgspec
import pytest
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

from plait.compile import Compiler, compile_all
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.flow import Flow, MeterKey
from plait.flows.packet import Packet, arp_request, echo_request, udp
from plait.flows.pipeline import Table
from plait.flows.trace import Answered, Delivered, Sent, Step
from plait.flows.tracker import Tracker
from plait.model.entities import LiveHost, Network, Port
from plait.model.external import FloatingAddress
from plait.model.qos import Qos
from plait.model.view.numbering import renumber
from plait.model.view.records import Change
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
