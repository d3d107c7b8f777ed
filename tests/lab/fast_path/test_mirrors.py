"""Real packets are copied to ports and collectors, also those of connections that went past the switch."""

import os
import signal
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork, lab_name
from tests.lab.fast_path.conftest import two_hosts
from tests.lab.fast_path.test_disabled import Talk, talking
from tests.lab.fast_path.test_fast_path import counted, goes_past_the_switch, stream
from tests.lab.policy.probes import address_of
from tests.lab.routing.conftest import Routed, wait_reaches
from tests.lab.routing.test_trace_and_why import plait
from tests.lab.test_trunks import Nest, nest
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.features.mirrors.model import Mirror
from plait.flows.pipeline import Table
from plait.lab import fabric, netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Transport

__all__ = ("nest",)

COUNT = 30


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A lab of their own, because the tunnels of the shared one are captured and judged."""
    with two_hosts(outside=True) as lab:
        yield lab


@pytest.fixture
def underlay() -> None:
    """Tunnels carry copies here, ARP among them, so they are not judged."""


@contextmanager
def mirrored(lab: Lab, source: Endpoint, **settings: Any) -> Iterator[Mirror]:
    """A mirror of `source`, which is in force on the source's host."""
    ports = [str(source.record.port)]
    made = lab.frontend.run(lambda intent: intent.mirrors.create(source.name, ports=ports, **settings))
    try:
        wait_until(partial(has_way, source, made), "the source's host has the mirror")
        yield made
    finally:
        lab.frontend.run(lambda intent: intent.mirrors.delete(made.id))


def has_way(end: Endpoint, mirror: Mirror) -> bool:
    return f"reg0={mirror.vni:#x}" in end.host.switch.ofctl("dump-flows", "br-int", f"table={Table.MIRROR}")


def copies_of(wire: Wire, send: Callable[[bytes], None], *, data_bytes: int = 32) -> list[bytes]:
    """Send `COUNT` datagrams, and return the frames that have their text."""
    text, seen = os.urandom(data_bytes), list[bytes]()
    for _ in range(COUNT):
        send(text)
    with suppress(LabError):
        while len(seen) < COUNT:
            seen.append(wire.until(lambda frame: text[:16] in frame, timeout_s=5)[-1])
    return seen


def arrives(wire: Wire, send: Callable[[bytes], None]) -> bool:
    send(text := os.urandom(16))
    with suppress(LabError):
        return bool(wire.until(lambda frame: text in frame, timeout_s=0.2))
    return False


def goes_past(lab: Lab, talk: Talk) -> bool:
    before = counted(lab)["sent"]
    talk.passed()
    return counted(lab)["sent"] - before >= 90


@pytest.mark.slow
@pytest.mark.parametrize(
    ("peer_host", "target_host", "version"),
    [
        ("h1", "h1", 4),
        ("h2", "h2", 6),
        *(pytest.param("h1", "h2", each, marks=pytest.mark.slow) for each in (4, 6)),
        *(pytest.param("h2", "h1", each, marks=pytest.mark.slow) for each in (4, 6)),
    ],
)
def test_a_connection_that_went_past_the_switch_is_copied_whole_and_goes_past_again_afterwards(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, peer_host: str, target_host: str, version: int
) -> None:
    of = network()
    source, peer, target = (endpoint(of, host) for host in ("h1", peer_host, target_host))
    with talking(source, peer, version) as talk, Wire(target.namespace) as wire:
        wait_until(partial(goes_past, lab, talk), "the datagrams go past the switch")
        with mirrored(lab, source, to=target.record.port):
            for side in (0, 1):
                wait_until(partial(arrives, wire, partial(talk.send, side)), "copies arrive")
            talk.passed()
            for side in (0, 1):
                assert len(copies_of(wire, partial(talk.send, side))) == COUNT
            assert talk.passed() == [50, 50]
        wait_until(partial(goes_past, lab, talk), "they go past the switch again")
        assert talk.passed() == [50, 50]


@pytest.mark.slow
def test_a_routed_stream_stays_whole_while_its_mirror_and_the_target_come_and_go(
    lab: Lab, routed: Routed, family: int
) -> None:
    router = routed.router()
    one, two, apart = routed.network(1, router), routed.network(2, router), routed.network(3)
    client, server, target = (routed.endpoint(*each) for each in ((one, "h1"), (two, "h1"), (apart, "h2")))
    wait_reaches(client, address_of(server, family))
    sending = stream(client, server, family)
    try:
        goes_past_the_switch(lab, "h1", address_of(server, family), sending)
        with mirrored(lab, server, to=target.record.port) as mirror:
            with Wire(target.namespace) as wire:
                for _ in range(100):
                    wire.until(lambda frame: len(frame) > 1000)
            assert lab.differences() == {}
            target.delete()
            wait_until(lambda: not has_way(server, mirror), "the target is gone")
            assert sending.wait_received(1 << 20, timeout_s=30)
    finally:
        report = sending.stop()
    assert report.whole


@pytest.mark.slow
def test_a_trace_names_the_mirror_and_follows_the_packet_alone(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    source, peer, target = (endpoint(of, "h1") for _ in range(3))
    with mirrored(lab, source, to=target.record.port):
        for one, other in ((source, peer), (peer, source)):
            code, traced = plait(lab, "h1", "trace", one.name, other.name)
            assert (code, traced["answered"], traced["switch_agrees"]) == (0, True, True)
            assert any(f"mirror {source.name!r} copies" in each for each in traced["notes"])
        assert "mirrored ports" in str(plait(lab, "h2", "flows", "--host", "h1", "--from-store")[1])


@pytest.mark.slow
def test_subports_are_sources_and_targets(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, nest: Nest
) -> None:
    outer, inner = network(), network()
    machine = endpoint(outer, "h1")
    source, peer, target = (nest(machine, inner, vlan) for vlan in (100, 101, 102))
    for each in (source, peer):
        each.configure()
    made = lab.frontend.run(
        lambda intent: intent.mirrors.create("nested", ports=[source.port.id], to=target.port.id)
    )
    wait_until(partial(has_way, machine, made), "the host has the mirror")
    with Wire(target.namespace) as wire:
        for one, other in ((source, peer), (peer, source)):
            with Wire(one.namespace) as out:
                ends = [(each.port.mac, each.port.ips[0]) for each in (one, other)]
                send = partial(send_between, out, *ends)
                wait_until(partial(arrives, wire, send), "copies arrive")
    lab.frontend.run(lambda intent: intent.mirrors.delete(made.id))


def send_between(out: Wire, source: tuple[str, str], destination: tuple[str, str], text: bytes) -> None:
    out.send(crafted.udp(source, destination, text))


def unwrapped(frame: bytes, kind: str) -> tuple[int, bytes]:
    """Return the key of a tunnel, and the frame in it. Source: RFC 2890, RFC 7348, ovs-fields(7)."""
    is_v6 = frame[12:14] == b"\x86\xdd"
    protocol, rest = (frame[20], frame[54:]) if is_v6 else (frame[23], frame[34:])
    first, second = struct.unpack_from("!HH", rest)
    if kind == "vxlan":
        assert (protocol, second, rest[8]) == (socket.IPPROTO_UDP, 4789, 8)
        return int.from_bytes(rest[12:15], "big"), rest[16:]
    if kind == "gre":
        assert (protocol, first, second) == (socket.IPPROTO_GRE, 0x2000, 0x6558)
        return int.from_bytes(rest[4:8], "big"), rest[8:]
    assert (protocol, first, second, rest[8] >> 4) == (socket.IPPROTO_GRE, 0x1000, 0x88BE, 1)
    return int.from_bytes(rest[10:12], "big") & 0x3FF, rest[16:]


def url_of(lab: Lab, kind: str) -> str:
    address = lab.settings.underlay_address(0)
    return f"{kind}://{f'[{address}]' if ':' in address else address}{'/7' * (kind == 'erspan')}"


def is_collected(lab: Lab, source: Endpoint, peer: Endpoint, kind: str, version: int = 4) -> None:
    with (
        talking(source, peer, version) as talk,
        Wire(lab.settings.fabric, fabric.BRIDGE) as wire,
        mirrored(lab, source, collector=url_of(lab, kind)) as mirror,
    ):
        wait_until(partial(arrives, wire, partial(talk.send, 0)), "copies arrive")
        for side, sender in enumerate((source, peer)):
            found = [unwrapped(each, kind) for each in copies_of(wire, partial(talk.send, side))]
            key = 7 if kind == "erspan" else mirror.vni
            assert [(each, frame[6:12].hex(":")) for each, frame in found] == [(key, sender.mac)] * COUNT
    wait_until(lambda: "pc-" not in source.host.switch.vsctl("list-ports", "br-int"), "the tunnel is gone")


@pytest.mark.parametrize("kind", ["gre", "erspan", "vxlan"])
def test_a_collector_gets_both_directions_in_its_protocol(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, kind: str
) -> None:
    of = network()
    is_collected(lab, endpoint(of, "h1"), endpoint(of, "h2"), kind)


@pytest.mark.slow
def test_collectors_and_targets_are_reached_by_ipv6() -> None:
    with Lab.up(lab_name(), hosts=2, v6_underlay=True) as lab:
        lab.start_agents()
        of = lab.network("web", "10.0.0.0/24").id
        source, peer = lab.endpoint("a", network=of, host="h1"), lab.endpoint("b", network=of, host="h2")
        target = lab.endpoint("ids", network=of, host="h2")
        wait_reaches(source, peer.v4)
        for kind in ("gre", "erspan", "vxlan"):
            is_collected(lab, source, peer, kind)
        with (
            talking(source, peer, 4) as talk,
            Wire(target.namespace) as wire,
            mirrored(lab, source, to="ids"),
        ):
            wait_until(partial(arrives, wire, partial(talk.send, 1)), "copies arrive")


@pytest.mark.slow
def test_linux_takes_the_copies_by_a_vxlan_device(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    source, peer = endpoint(of, "h1"), endpoint(of, "h1")
    made = ["link add copies type vxlan id 999 dstport 4790", "link set copies up"]
    netns.ip_batch(made, namespace=lab.settings.fabric)
    try:
        with (
            talking(source, peer, 6) as talk,
            Wire(lab.settings.fabric, "copies") as wire,
            mirrored(lab, source, collector=url_of(lab, "vxlan") + ":4790", vni=999),
        ):
            wait_until(partial(arrives, wire, partial(talk.send, 0)), "copies arrive")
            assert len(copies_of(wire, partial(talk.send, 0))) == COUNT
    finally:
        netns.ip_batch(["link del copies"], namespace=lab.settings.fabric)


@pytest.mark.slow
def test_copies_that_are_too_large_are_cut_and_cost_no_packet(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    wide = network(Transport.GRE)
    source, peer = endpoint(wide, "h1"), endpoint(wide, "h2")
    wait_reaches(source, peer.v4)
    with (
        talking(source, peer, 4) as talk,
        Wire(lab.settings.fabric, fabric.BRIDGE) as wire,
        Wire(peer.namespace) as original,
        mirrored(lab, source, collector=url_of(lab, "vxlan")),
    ):
        wait_until(partial(arrives, wire, partial(talk.send, 0)), "copies arrive")
        largest = {"data_bytes": 1458 - 28}
        assert {len(each) for each in copies_of(wire, partial(talk.send, 0), **largest)} == {1514}
        assert [len(each) for each in copies_of(original, partial(talk.send, 0), **largest)] == [1472] * COUNT


@pytest.mark.slow
def test_erspan_survives_restarts_and_gives_way_to_a_network_in_gre() -> None:
    with Lab.up(lab_name(), hosts=2, userspace=True) as lab:
        lab.start_agents()
        host = lab.host("h1")
        of = lab.network("web", "10.0.0.0/24").id
        source, peer = lab.endpoint("a", network=of, host="h1"), lab.endpoint("b", network=of, host="h1")
        with (
            talking(source, peer, 4) as talk,
            Wire(lab.settings.fabric, fabric.BRIDGE) as wire,
            mirrored(lab, source, collector=url_of(lab, "erspan")),
            mirrored(lab, peer, collector=url_of(lab, "gre"), direction="ingress"),
        ):
            ports = host.switch.vsctl("--columns=_uuid", "list", "interface")
            host.kill_agent(signal.SIGKILL)
            host.start_agent()
            lab.wait_ready("h1")
            assert host.ask("status")["sent"] == 0
            assert sorted(host.switch.vsctl("--columns=_uuid", "list", "interface").split()) == sorted(
                ports.split()
            )
            host.restart_vswitchd()
            wait_until(partial(arrives, wire, partial(talk.send, 1)), "copies arrive again")

            in_gre = lab.network("old", "10.0.0.0/24", transport=Transport.GRE).id
            near, far = (lab.endpoint(f"on-{each}", network=in_gre, host=each) for each in ("h1", "h2"))
            wait_reaches(near, far.v4)
            assert "can't use ERSPAN" in str(host.ask("status"))
            wait_until(partial(arrives, wire, partial(talk.send, 0)), "copies in GRE go on")
