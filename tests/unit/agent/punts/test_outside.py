"""The agent announces its addresses outside, and asks for neighbours that packets go to."""

import asyncio
import random
from collections.abc import Mapping
from ipaddress import IPv6Address, ip_address

import pytest
from tests.support.traffic import crafted
from tests.unit.agent.scene import running, until

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Punted, Punts
from plait.agent.punts.uplink_announcements import UplinkAnnouncements
from plait.agent.punts.uplink_neighbours import UplinkNeighbours, sender_without_address
from plait.agent.switch.peers import SLOW_INTERVAL_S, STARTS_WITHIN_INTERVALS
from plait.flows.punt import Punt
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, RouterGateway, V6Egress
from plait.model.routing.routers import Router, RouterInterface
from plait.model.view.records import Attachment, Change, Neighbour, PeerStates, Uplinks
from plait.protocols.neighbours import SendQuery, Where
from plait.wire.announcement import Announcement, encode_announcement
from plait.wire.errors import MalformedMessage
from plait.wire.openflow.actions import output, set_field
from plait.wire.openflow.oxm import match
from plait.wire.openflow.packets import PacketIn
from plait.wire.resolution import Sender, decode_question, encode_question

UPLINK = 64001
EXT = Network(id="ext", name="ext", vni=4096, physical="office")
RED = Network(id="red", name="red", vni=5000)
SUBNETS = (
    Subnet(id="e4", name="e4", network="ext", prefix="203.0.113.0/24", gateway="203.0.113.1"),
    Subnet(id="e6", name="e6", network="ext", prefix="2001:db8::/64", gateway="2001:db8::1"),
    Subnet(id="r4", name="r4", network="red", prefix="10.0.0.0/24", gateway="10.0.0.1"),
    Subnet(id="r6", name="r6", network="red", prefix="2001:db8:1::/64", gateway="2001:db8:1::1"),
)
EXIT = HostSnatAddresses(
    host="h1",
    network="ext",
    mac="02:00:00:00:0e:01",
    addresses=(FixedAddress("e4", "203.0.113.20"), FixedAddress("e6", "2001:db8::20")),
)
PORT = Port(
    id="a", name="a", network="red", mac="02:00:00:00:00:0a", host="h1", device="va",
    addresses=(FixedAddress("r4", "10.0.0.5"), FixedAddress("r6", "2001:db8:1::5")),
)  # fmt: skip
FLOATING = FloatingAddress(
    id="f", name="f", network="ext", subnet="e4", address="203.0.113.50", mac="02:00:00:00:0f:01",
    port="a", port_network="red", inside="10.0.0.5",
)  # fmt: skip
GATEWAY_MAC = "02:00:00:00:00:ee"


def router(v6: V6Egress = V6Egress.ROUTED) -> list[Change]:
    """One that leads from red to the external network."""
    interfaces = [
        RouterInterface(
            router="r", network="red", subnet=subnet.id, prefix=subnet.prefix,
            address=str(subnet.gateway), mac="02:00:00:00:00:01",
        )
        for subnet in SUBNETS[2:]
    ]  # fmt: skip
    made = Router(id="r", name="r", vni=5001, gateway=RouterGateway(network="ext", v6=v6))
    return [
        Change(Router, "r", made),
        *(Change(RouterInterface, each.id, each) for each in interfaces),
    ]


UP = Change(Uplinks, "", Uplinks((("office", UPLINK),)))
WORLD = [
    UP,
    Change(Network, "ext", EXT),
    Change(Network, "red", RED),
    *(Change(Subnet, each.id, each) for each in SUBNETS),
    *router(),
]
HERE = [Change(Port, "a", PORT), Change(Attachment, "a", Attachment("a", 1))]


class Switch:
    """Notes what is put out."""

    def __init__(self) -> None:
        self.sent: list[tuple[bytes, bytes]] = []
        self.counts: Mapping[tuple[int, str], int] = {}

    async def put_out(self, frame: bytes, actions: bytes) -> None:
        self.sent.append((frame, actions))

    async def packets(self) -> Mapping[tuple[int, str], int]:
        return self.counts

    def frames(self) -> list[bytes]:
        return [frame for frame, _ in self.sent]


def opened(*changes: Change) -> Engine:
    engine = Engine("h1")
    engine.gate.on_ready(engine.open_gate)
    engine.change([*WORLD, *changes])
    engine.gate.wait_for("all")
    engine.gate.mark_complete("all")
    return engine


class Clock:
    """A clock that a test moves."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


def announcement(mac: str, address: str) -> tuple[bytes, bytes]:
    return encode_announcement(Announcement(mac, address)), output(UPLINK)


OF_EXIT = {announcement(EXIT.mac, each.address) for each in EXIT.addresses}
OF_FLOATING = {announcement(FLOATING.mac, FLOATING.address)}
OF_ROUTED = {announcement(EXIT.mac, "2001:db8:1::5")}


async def announced(switch: Switch, wanted: set[tuple[bytes, bytes]]) -> None:
    """Assert that exactly these were announced, each once; then forget them."""
    await until(lambda: len(switch.sent) >= len(wanted))
    for _ in range(20):
        await asyncio.sleep(0)
    assert sorted(switch.sent) == sorted(wanted)
    switch.sent.clear()


async def test_outside_address_is_announced_once_when_it_arrives() -> None:
    switch, engine = Switch(), opened(*HERE)
    announcements = UplinkAnnouncements(engine, switch.put_out, clock=Clock())
    async with running(announcements.run()):
        engine.change([Change(HostSnatAddresses, EXIT.id, EXIT)])
        await announced(switch, OF_EXIT | OF_ROUTED)
        engine.change([Change(FloatingAddress, "f", FLOATING)])
        await announced(switch, OF_FLOATING)
        engine.change(router(V6Egress.NAT66))
        await announced(switch, set())
        engine.change(router())
        await announced(switch, OF_ROUTED)
        engine.change([Change(Attachment, "a", None)])
        await announced(switch, set())
        engine.change(HERE)
        await announced(switch, OF_FLOATING | OF_ROUTED)
        engine.change([Change(Uplinks, "", Uplinks())])
        await announced(switch, set())
        engine.change([UP])
        await announced(switch, OF_EXIT | OF_FLOATING | OF_ROUTED)
        engine.change([Change(Subnet, "r4", SUBNETS[2]), *HERE])
        await announced(switch, set())


async def test_all_addresses_are_announced_after_a_start_and_again_a_second_later() -> None:
    switch, clock = Switch(), Clock()
    engine = opened(*HERE, Change(HostSnatAddresses, EXIT.id, EXIT), Change(FloatingAddress, "f", FLOATING))
    announcements = UplinkAnnouncements(engine, switch.put_out, clock=clock)
    everything = OF_EXIT | OF_FLOATING | OF_ROUTED
    async with running(announcements.run()):
        await announced(switch, everything)
        engine.change([Change(FloatingAddress, "f", None)])
        clock.now += 1.0
        announcements.announce("ext", "203.0.113.99", EXIT.mac)
        await announced(switch, everything - OF_FLOATING)


async def test_outside_address_of_another_host_is_not_announced() -> None:
    switch = Switch()
    engine = opened(Change(FloatingAddress, "f", FLOATING), Change(Port, "a", PORT))
    async with running(UplinkAnnouncements(engine, switch.put_out, clock=Clock()).run()):
        await announced(switch, set())


async def test_a_routers_addresses_are_announced_when_no_gateway_host_before_this_one_lives() -> None:
    own = tuple(FixedAddress(each.subnet, f"{each.address}9") for each in EXIT.addresses)
    mac = "02:00:00:00:0a:01"
    gateway = RouterGateway(network="ext", v6=V6Egress.NAT66, hosts=("h0", "h1"), addresses=own, mac=mac)
    of_router = {announcement(mac, each.address) for each in own}
    switch, engine = Switch(), opened(Change(PeerStates, "", PeerStates(("h0",))))
    async with running(UplinkAnnouncements(engine, switch.put_out, clock=Clock()).run()):
        engine.change([Change(Router, "r", Router(id="r", name="r", vni=5001, gateway=gateway))])
        await announced(switch, set())
        engine.change([Change(PeerStates, "", PeerStates())])
        await announced(switch, of_router)
        engine.change([Change(PeerStates, "", PeerStates(("h0",)))])
        await announced(switch, set())
        engine.change([Change(PeerStates, "", PeerStates())])
        await announced(switch, of_router)


async def test_a_routers_address_is_announced_again_after_bfd_sessions_have_had_time_to_start() -> None:
    own, mac = FixedAddress(EXIT.addresses[0].subnet, "203.0.113.99"), "02:00:00:00:0a:01"
    gateway = RouterGateway(network="ext", hosts=("h1", "h0"), addresses=(own,), mac=mac)
    switch, clock = Switch(), Clock()
    engine = opened(Change(Router, "r", Router(id="r", name="r", vni=5001, gateway=gateway)))
    announcements = UplinkAnnouncements(engine, switch.put_out, clock=clock)
    async with running(announcements.run()):
        await announced(switch, {announcement(mac, own.address)})
        for passed_s in (1, 1, 2, 4):
            clock.now += passed_s
            announcements.announce("ext", "203.0.113.98", mac)  # It wakes the loop.
            await announced(switch, {announcement(mac, own.address)})
    assert clock.now - Clock().now > STARTS_WITHIN_INTERVALS * SLOW_INTERVAL_S


def packet(version: int = 4, *, source: str | None = None) -> bytes:
    here = source or EXIT.address(version) or ""
    far = "198.51.100.7" if version == 4 else "2001:db8:9::7"
    return crafted.udp((EXIT.mac, here), ("00:00:00:00:00:00", far), b"data")


def missing(version: int = 4, *, frame: bytes | None = None, next_hop: str | None = None) -> Punted:
    hop = int(ip_address(next_hop or ("203.0.113.1" if version == 4 else "2001:db8::1")))
    frame = packet(version) if frame is None else frame
    v4, v6 = (hop, 0) if version == 4 else (0, hop)
    return Punted(1, EXT.vni, frame, next_hop=v4, next_hop_v6=v6)


def answer(version: int = 4, mac: str = GATEWAY_MAC) -> Punted:
    if version == 4:
        frame = crafted.arp(
            mac, EXIT.mac, operation=2, sender=(mac, "203.0.113.1"), target=(EXIT.mac, "203.0.113.20")
        )
    else:
        frame = crafted.neighbor_advertisement(
            (mac, "2001:db8::1"), (EXIT.mac, "2001:db8::20"), target="2001:db8::1", link=mac
        )
    return Punted(UPLINK, EXT.vni, frame)


@pytest.mark.parametrize("version", [4, 6])
async def test_a_packet_waits_for_the_answer_and_goes_on_and_the_neighbour_becomes_a_record(
    version: int,
) -> None:
    switch, engine = Switch(), opened(Change(HostSnatAddresses, EXIT.id, EXIT))
    neighbours = UplinkNeighbours(engine, switch.put_out, switch.packets)
    gateway = SUBNETS[0 if version == 4 else 1].gateway
    async with running(neighbours.run()):
        neighbours.missing(missing(version))
        await until(lambda: bool(switch.sent))
        question = encode_question(Sender(EXIT.mac, EXIT.address(version) or ""), str(gateway))
        assert switch.sent == [(question, output(UPLINK))]

        neighbours.receive_answer(answer(version))
        await until(lambda: len(switch.sent) == 2)
        on = set_field("eth_dst", int(GATEWAY_MAC.replace(":", ""), 16)) + output(UPLINK)
        assert switch.sent[1] == (packet(version), on)
        assert engine.view.get(Neighbour, f"ext/{gateway}") == Neighbour("ext", str(gateway), GATEWAY_MAC)


async def test_neighbour_request_comes_from_the_host_when_the_sender_has_no_address_there() -> None:
    switch, engine = Switch(), opened(Change(HostSnatAddresses, EXIT.id, EXIT))
    neighbours = UplinkNeighbours(engine, switch.put_out, switch.packets)
    async with running(neighbours.run()):
        neighbours.missing(missing(6, frame=packet(6, source="2001:db8:1::5")))
        await until(lambda: bool(switch.sent))
    assert switch.frames() == [encode_question(Sender(EXIT.mac, "2001:db8::20"), "2001:db8::1")]


async def test_a_standby_does_not_ask_with_the_shared_floating_ip_that_it_sends_from() -> None:
    switch, engine = Switch(), opened()
    neighbours = UplinkNeighbours(engine, switch.put_out, switch.packets)
    standby = sender_without_address(engine.view.host, "ext", 4)
    frame = packet(source=FLOATING.address)
    async with running(neighbours.run()):
        neighbours.missing(
            missing(frame=frame[:6] + bytes.fromhex(standby.mac.replace(":", "")) + frame[12:])
        )
        await until(lambda: bool(switch.sent))
    assert switch.frames() == [encode_question(standby, "203.0.113.1")]


async def test_probes_come_from_the_hosts_own_address_because_others_may_go_elsewhere() -> None:
    switch, where = Switch(), Where("ext", "203.0.113.1")
    neighbours = UplinkNeighbours(
        opened(Change(HostSnatAddresses, EXIT.id, EXIT)), switch.put_out, switch.packets
    )
    floating = Sender(FLOATING.mac, FLOATING.address)

    await neighbours._send_request(SendQuery(where, floating, None))
    await neighbours._send_request(SendQuery(where, floating, GATEWAY_MAC))

    own = Sender(EXIT.mac, "203.0.113.20")
    assert switch.frames() == [
        encode_question(floating, where.address),
        encode_question(own, where.address, to_mac=GATEWAY_MAC),
    ]


async def test_neighbours_of_before_a_restart_are_known_and_those_of_a_network_that_is_gone_are_not() -> None:
    switch = Switch()
    kept, lost = Neighbour("ext", "203.0.113.1", GATEWAY_MAC), Neighbour("old", "192.0.2.1", GATEWAY_MAC)
    engine = opened(*(Change(Neighbour, each.id, each) for each in (kept, lost)))
    neighbours = UplinkNeighbours(engine, switch.put_out, switch.packets)
    async with running(neighbours.run()):
        await until(lambda: engine.view.get(Neighbour, lost.id) is None)
        neighbours.missing(missing())
        await until(lambda: bool(switch.sent))
        assert switch.frames() == [packet()], "nobody had to be asked"
        engine.change([Change(Network, "ext", None)])
        await until(lambda: engine.view.get(Neighbour, kept.id) is None)


@pytest.mark.parametrize(("address", "source"), [("203.0.113.1", "0.0.0.0"), ("2001:db8::1", "fe80::")])
async def test_a_host_without_an_address_outside_confirms_its_neighbours_after_a_restart(
    monkeypatch: pytest.MonkeyPatch, address: str, source: str
) -> None:
    monkeypatch.setattr(random, "uniform", min)
    switch, known = Switch(), Neighbour("ext", address, GATEWAY_MAC)
    neighbours = UplinkNeighbours(opened(Change(Neighbour, known.id, known)), switch.put_out, switch.packets)
    async with running(neighbours.run()):
        await until(lambda: bool(switch.sent))
    frame = switch.frames()[0]
    assert (frame[:6].hex(":"), decode_question(frame)) == (GATEWAY_MAC, address)
    assert str(ip_address(frame[22:38] if ":" in address else frame[28:32])).startswith(source)


@pytest.mark.parametrize(
    ("punted", "field"),
    [
        (missing(next_hop="192.0.2.1"), "next hop"),
        (missing(frame=packet()[:20]), "packet"),
        (missing(frame=bytes(60)), "packet"),
        (Punted(1, 77, packet(), next_hop=1), "metadata"),
        (Punted(1, RED.vni, packet(), next_hop=1), "metadata"),
    ],
)
def test_resolving_refuses_an_invalid_packet(punted: Punted, field: str) -> None:
    neighbours = UplinkNeighbours(opened(), Switch().put_out, Switch().packets)
    with pytest.raises(MalformedMessage) as raised:
        neighbours.missing(punted)
    assert raised.value.field == field


async def test_every_broken_packet_is_refused_or_harmless() -> None:
    class Connection:
        async def packet_out(self, data: bytes, actions: bytes) -> None:
            raise AssertionError("nobody is answered")

    switch, engine = Switch(), opened(Change(HostSnatAddresses, EXIT.id, EXIT))
    neighbours = UplinkNeighbours(engine, switch.put_out, switch.packets)
    punts = Punts({Punt.UPLINK: neighbours.missing, Punt.NEIGHBOUR: neighbours.receive_answer})
    generator = random.Random(3)
    parts = int(IPv6Address("2001:db8::1"))
    v6 = {f"reg{12 + at}": parts >> 32 * (3 - at) & 0xFFFFFFFF for at in range(4)}
    metadata = match(in_port=1, reg0=EXT.vni, reg10=0xCB007101, **v6)
    async with running(neighbours.run()):
        for reason, whole in (
            (Punt.UPLINK, packet()), (Punt.UPLINK, packet(6)),
            (Punt.NEIGHBOUR, answer().frame), (Punt.NEIGHBOUR, answer(6).frame),
        ):  # fmt: skip
            for at in range(len(whole)):
                broken = bytearray(whole)
                broken[at] = generator.randrange(256)
                for frame in (bytes(broken), whole[:at], generator.randbytes(at)):
                    event = PacketIn(
                        data=frame, size_bytes=len(frame), table=0, cookie=0, reason=0,
                        metadata=metadata, userdata=bytes((reason,)),
                    )  # fmt: skip
                    await punts.take(Connection(), event)  # type: ignore[arg-type]
    assert punts.refused > 100
