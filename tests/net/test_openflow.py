"""The connection against a real switch, and against peers that misbehave."""

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator, Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from tests.support.openflow import delete_all_flows

from plait.agent.switch.conntrack import conntrack_usage
from plait.net.devices.namespaces import inside
from plait.net.netfilter import conntrack
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import EVENTS_MAX, PACKETS_MAX, EventsLost, SwitchRefused, SwitchUnavailable
from plait.net.ovs.vswitch.types import KERNEL
from plait.wire.openflow.actions import (
    apply,
    controller,
    ct,
    group,
    instructions,
    load,
    meter,
    output,
    resubmit,
)
from plait.wire.openflow.framing import Framer, MessageType, frame
from plait.wire.openflow.messages import ForeignGroupChange, Hello
from plait.wire.openflow.mods import (
    FlowCommand,
    FlowMod,
    FlushConnections,
    FlushZone,
    GroupCommand,
    GroupMod,
    GroupType,
    MeterCommand,
    MeterFlag,
    MeterMod,
    OneWay,
    bucket,
    drop_band,
)
from plait.wire.openflow.monitor import ForeignFlowChange
from plait.wire.openflow.multipart import MultipartRequest, MultipartType
from plait.wire.openflow.oxm import decode_match, match
from plait.wire.openflow.packets import PacketIn

from .conftest import DATAPATH

FRAME = bytes.fromhex("ffffffffffff0200000000010800") + bytes(46)
TIMEOUT_S = 20.0


def flow(priority: int, instructions: bytes = b"", *, table: int = 0, **fields: Any) -> FlowMod:
    return FlowMod(FlowCommand.ADD, table, priority, 0, 0, match(**fields), instructions)


NO_SUCH_GROUP = flow(7, apply(group(4711)))
NO_PREREQUISITE = FlowMod(FlowCommand.ADD, 0, 8, match=bytes.fromhex("8000140106"))


class Bridge:
    """A bridge of the test's own, and connections to it."""

    def __init__(self, ovs: Any) -> None:
        self.ovs = ovs
        self.name = ovs.bridge(DATAPATH)
        self.target = ovs.openflow(self.name)
        self.connections: list[OpenFlowConnection] = []

    async def connect(self, **options: Any) -> OpenFlowConnection:
        connection = await OpenFlowConnection.connect(self.target, **options)
        self.connections.append(connection)
        return connection


@pytest.fixture
async def bridge(ovs: Any) -> AsyncIterator[Bridge]:
    bridge = Bridge(ovs)
    yield bridge
    for connection in bridge.connections:
        await connection.close()


async def next_event(connection: OpenFlowConnection) -> Any:
    async with asyncio.timeout(TIMEOUT_S):
        return await anext(connection.events())


async def test_counting_connections_does_not_fill_the_log_of_the_switch(bridge: Bridge) -> None:
    log = Path(bridge.ovs.rundir, "ovs-vswitchd.log")
    bridge.ovs.appctl("vlog/disable-rate-limit")
    before = log.read_text().count("failed to enumerate")
    usage = await conntrack_usage(str(bridge.ovs.rundir), is_userspace=DATAPATH == "netdev")
    bridge.ovs.appctl("vlog/enable-rate-limit")
    assert usage is not None
    assert log.read_text().count("failed to enumerate") == before


async def test_it_says_who_the_switch_is(bridge: Bridge) -> None:
    switch = await bridge.connect()

    assert switch.features.datapath_id
    assert (await switch.describe()).software[0].isdecimal()
    assert await switch.dump_meters() == []


async def test_a_bundle_is_carried_out_as_a_whole(bridge: Bridge) -> None:
    switch = await bridge.connect()
    mods = [
        GroupMod(GroupCommand.ADD, 1, GroupType.ALL, bucket(output(1))),
        flow(1, apply(group(1))),
        flow(2, apply(output(3)), in_port=4),
    ]

    assert await switch.commit(mods) == []

    flows = {flow.priority: flow.instructions for flow in await switch.dump_flows()}
    assert flows == {1: apply(group(1)), 2: apply(output(3))}
    assert [group.group_id for group in await switch.dump_groups()] == [1]


@pytest.mark.parametrize(
    ("bad", "text", "flows", "groups"),
    [
        # Seen when committing: nothing is done.
        (NO_SUCH_GROUP, "OFPBAC_BAD_OUT_GROUP", [1], []),
        # Seen as it comes: all but this is done.
        (NO_PREREQUISITE, "OFPBMC_BAD_PREREQ", [3], [9]),
    ],
)
async def test_the_bad_one_of_a_bundle_is_named(
    bridge: Bridge, bad: FlowMod, text: str, flows: list[int], groups: list[int]
) -> None:
    switch = await bridge.connect()
    assert await switch.commit([flow(1)]) == []

    mods = [GroupMod(GroupCommand.ADD, 9), delete_all_flows(), bad, flow(3)]
    [error] = await switch.commit(mods)

    assert (error.index, error.text) == (2, text)
    assert [flow.priority for flow in await switch.dump_flows()] == flows
    assert [group.group_id for group in await switch.dump_groups()] == groups


async def test_after_a_refused_bundle_the_next_one_is_carried_out(bridge: Bridge) -> None:
    switch = await bridge.connect()
    for _ in range(20):
        assert len(await switch.commit([flow(1), NO_SUCH_GROUP])) == 1
    assert await switch.commit([flow(1)]) == []
    assert len(await switch.dump_flows()) == 1


async def test_sent_plainly_the_good_ones_are_carried_out(bridge: Bridge) -> None:
    switch = await bridge.connect()

    errors = await switch.send([flow(1), NO_SUCH_GROUP, flow(2), NO_PREREQUISITE])

    assert [(error.index, error.text) for error in errors] == [
        (1, "OFPBAC_BAD_OUT_GROUP"),
        (3, "OFPBMC_BAD_PREREQ"),
    ]
    assert sorted(flow.priority for flow in await switch.dump_flows()) == [1, 2]


async def test_many_commits_at_once_keep_apart(bridge: Bridge) -> None:
    switch = await bridge.connect()
    batches = [
        [flow(100 * i + j) for j in range(50)] + ([NO_SUCH_GROUP] if i % 3 == 0 else []) for i in range(12)
    ]

    results = await asyncio.gather(*(switch.commit(batch) for batch in batches), switch.barrier())

    for i, errors in enumerate(results[:-1]):
        assert [error.index for error in errors or ()] == ([50] if i % 3 == 0 else [])
    assert len(await switch.dump_flows()) == 50 * sum(1 for i in range(12) if i % 3)


async def test_flows_are_found_by_cookie_and_table(bridge: Bridge) -> None:
    switch = await bridge.connect()
    mods = [FlowMod(FlowCommand.ADD, table, 1, cookie) for table in (0, 5) for cookie in (0x10,)]
    await switch.commit([*mods, FlowMod(FlowCommand.ADD, 5, 2, 0x20)])

    assert {(f.table, f.cookie) for f in await switch.dump_flows(cookie=0x10, cookie_mask=0xF0)} == {
        (0, 0x10),
        (5, 0x10),
    }
    assert {(f.table, f.cookie) for f in await switch.dump_flows(table=5)} == {(5, 0x10), (5, 0x20)}
    assert len(await switch.dump_flows(table=5)) == 2


@pytest.mark.parametrize("expected", [0, 30_000])
async def test_many_flows_come_in_parts_each_once_whatever_was_expected(
    bridge: Bridge, expected: int
) -> None:
    switch = await bridge.connect()
    cookies = [0, 0x504C << 48 | 0xFFF, *range(7, 100)]
    await switch.commit(
        [FlowMod(FlowCommand.ADD, 3, priority, cookie) for priority, cookie in enumerate(cookies, 1)]
    )

    flows = await switch.dump_many_flows(expected, lambda stats: stats)

    assert sorted((flow.priority, flow.cookie) for flow in flows) == list(enumerate(cookies, 1))


async def test_ten_thousand_flows_come_back_as_they_were_sent(bridge: Bridge) -> None:
    switch = await bridge.connect()
    mods = [flow(100, apply(output(1)), eth_type=0x0800, ipv4_dst=i) for i in range(10_000)]

    assert await switch.commit(mods) == []

    flows = {f.match: f.instructions for f in await switch.dump_flows()}
    assert flows == {mod.match: mod.instructions for mod in mods}


async def test_a_meter_counts_what_came_and_what_it_dropped(bridge: Bridge) -> None:
    switch = await bridge.connect()
    few = MeterMod(MeterCommand.ADD, 7, MeterFlag.PACKETS_PER_S | MeterFlag.BURST, drop_band(1, burst=1))
    assert await switch.send([few, flow(1, instructions(meter(7)), in_port=1)]) == []
    for _ in range(5):
        await switch.packet_out(FRAME, resubmit(0), in_port=1)
    await switch.barrier()
    (stats,) = await switch.dump_meter_stats()
    assert (stats.meter_id, stats.n_packets, stats.n_bytes) == (7, 5, 5 * len(FRAME))
    assert 0 < stats.n_dropped_packets < 5
    # Bridges share their datapath's meters: its first one drops what is resumed to go to a controller.
    assert await switch.send([MeterMod(MeterCommand.DELETE, 7)]) == []


async def test_the_monitor_tells_what_others_do_and_not_what_we_do(bridge: Bridge) -> None:
    switch, ofctl = await bridge.connect(), bridge.ovs.ofctl
    await switch.monitor()
    await switch.commit([flow(1), GroupMod(GroupCommand.ADD, 3), flow(2, apply(group(3)))])
    await switch.send(
        [flow(5, apply(output(1))), MeterMod(MeterCommand.ADD, 1, MeterFlag.KBPS, drop_band(9))]
    )
    await switch.commit([FlowMod(FlowCommand.DELETE_STRICT, 0, 1), flow(5, apply(output(2)))])

    ofctl("add-flow", bridge.name, "table=3,priority=9,cookie=0x77,ip,actions=output:5")
    ofctl("mod-flows", bridge.name, "table=3,ip,actions=output:6")
    ofctl("del-flows", bridge.name, "table=3")
    ofctl("add-group", bridge.name, "group_id=8,type=all,bucket=actions=output:1")
    ofctl("add-meter", bridge.name, "meter=6,kbps,band=type=drop,rate=100")

    events = [await next_event(switch) for _ in range(5)]
    assert [
        (e.kind, e.table, e.priority, e.cookie, e.match, e.instructions)
        for e in events
        if isinstance(e, ForeignFlowChange)
    ] == [
        ("added", 3, 9, 0x77, match(eth_type=0x0800), apply(output(5))),
        ("modified", 3, 9, 0x77, match(eth_type=0x0800), apply(output(6))),
        ("removed", 3, 9, 0x77, match(eth_type=0x0800), apply(output(6))),
    ]
    assert [e.number for e in events if isinstance(e, ForeignGroupChange)] == [8, 6]


async def test_monitor_reports_the_reason_when_a_deleted_group_removes_a_flow(bridge: Bridge) -> None:
    switch = await bridge.connect()
    await switch.monitor()
    await switch.commit([GroupMod(GroupCommand.ADD, 1), flow(5, apply(group(1)))])
    await switch.commit([GroupMod(GroupCommand.DELETE, 1)])

    event = await next_event(switch)

    assert (event.kind, event.priority, event.reason) == ("removed", 5, 3)
    assert await switch.dump_flows() == []


ONE = ("10.0.0.1", "10.0.0.2", 1000, 80)
OTHER = ("10.0.0.1", "10.0.0.3", 1000, 80)
ONE_V6 = ("fd00::1", "fd00::2", 1000, 80)


def datagram(src: str, dst: str, src_port: int, dst_port: int, *, protocol: int = 17) -> bytes:
    udp = struct.pack("!HHHH", src_port, dst_port, 8, 0)
    source, destination = ip_address(src).packed, ip_address(dst).packed
    if ":" in src:
        ip = struct.pack("!IHBB", 6 << 28, len(udp), 17, 64) + source + destination
        # Without a checksum it is no datagram of IPv6 (RFC 8200, 8.1).
        total = sum(struct.unpack("!20H", source + destination + struct.pack("!HH", 17, len(udp)) + udp[:4]))
        total += len(udp)
        udp = udp[:6] + struct.pack("!H", ~(total % 0xFFFF) & 0xFFFF)
    else:
        head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(udp), 0, 0, 64, protocol, 0) + source + destination
        ip = head[:10] + struct.pack("!H", ~(sum(struct.unpack("!10H", head)) % 0xFFFF) & 0xFFFF) + head[12:]
    return bytes(6) + bytes.fromhex("020000000001") + (b"\x86\xdd" if ":" in src else b"\x08\x00") + ip + udp


@pytest.mark.parametrize(
    ("forget", "left"),
    [
        pytest.param(FlushConnections(7, original=OneWay("10.0.0.1")), {ONE_V6}, id="from an address"),
        pytest.param(
            FlushConnections(7, original=OneWay(dst="10.0.0.2")), {OTHER, ONE_V6}, id="to an address"
        ),
        pytest.param(FlushConnections(7, reply=OneWay("10.0.0.3")), {ONE, ONE_V6}, id="answered from"),
        pytest.param(FlushConnections(7, 17, original=OneWay("fd00::1")), {ONE, OTHER}, id="IPv6"),
        pytest.param(
            FlushConnections(7, 17, OneWay("10.0.0.1", "10.0.0.2", 1000, 80)), {OTHER, ONE_V6}, id="one"
        ),
        pytest.param(FlushConnections(7, 6), {ONE, OTHER, ONE_V6}, id="of another protocol"),
        pytest.param(FlushConnections(8), {ONE, OTHER, ONE_V6}, id="of another zone"),
        pytest.param(FlushConnections(7), set(), id="all"),
    ],
)
async def test_the_connections_that_are_named_are_forgotten_and_no_others(
    bridge: Bridge, forget: FlushConnections, left: set[tuple[str, str, int, int]]
) -> None:
    switch = await bridge.connect()
    everything = (ONE, OTHER, ONE_V6)

    def known() -> set[tuple[str, str, int, int]]:
        lines = bridge.ovs.appctl("dpctl/dump-conntrack", "zone=7").splitlines()
        return {
            each
            for each in everything
            for line in lines
            if f"orig=(src={each[0]},dst={each[1]},sport={each[2]},dport={each[3]})" in line
        }

    for each in everything:
        await switch.packet_out(datagram(*each), ct(commit=True, zone=7))
    await switch.barrier()
    assert known() == set(everything)
    assert await switch.send([forget]) == []
    assert known() == left
    assert await switch.send([FlushZone(7)]) == []


async def test_a_ping_of_ipv6_beside_what_is_forgotten_does_the_switch_no_harm(bridge: Bridge) -> None:
    switch = await bridge.connect()
    echo = bytearray(datagram(*ONE_V6))
    echo[20] = 58
    echo[54:] = icmpv6_echo(bytes(echo[22:54]))
    await switch.packet_out(bytes(echo), ct(commit=True, zone=7))
    await switch.packet_out(datagram(*ONE_V6), ct(commit=True, zone=7))
    await switch.barrier()
    shown = bridge.ovs.appctl("dpctl/dump-conntrack", "zone=7")
    assert "icmpv6" in shown
    assert "udp" in shown
    assert await switch.send([FlushConnections(7, 17, original=OneWay("fd00::1"))]) == []
    shown = bridge.ovs.appctl("dpctl/dump-conntrack", "zone=7")
    assert "icmpv6" in shown
    assert "udp" not in shown
    assert await switch.send([FlushConnections(7)]) == []
    assert bridge.ovs.appctl("dpctl/dump-conntrack", "zone=7") == ""


@pytest.mark.skipif(DATAPATH != KERNEL, reason="the userspace datapath has a connection tracker of its own")
async def test_the_kernel_deletes_connections_of_every_protocol(bridge: Bridge) -> None:
    switch, esp = await bridge.connect(), 50
    packets = [
        datagram(*ONE, protocol=esp),
        *(datagram("10.0.0.1", "10.0.0.2", 1, port) for port in range(50)),
    ]
    packets += [datagram(*OTHER), datagram(*ONE_V6)]
    for zone in (7, 8):
        for packet in packets:
            await switch.packet_out(packet, ct(commit=True, zone=zone))
    await switch.barrier()
    gone = FlushConnections(7, original=OneWay("10.0.0.1", "10.0.0.2"))
    assert inside(bridge.ovs.namespace, lambda: conntrack.delete(conntrack.find([gone]))) > 0
    left = bridge.ovs.appctl("dpctl/dump-conntrack", "zone=7")
    assert ("10.0.0.2" in left, "10.0.0.3" in left, "fd00::2" in left) == (False, True, True)
    assert len(bridge.ovs.appctl("dpctl/dump-conntrack", "zone=8").splitlines()) == len(packets)
    everywhere = FlushConnections(None, protocol=17, reply=OneWay("fd00::2", src_port=80))
    assert inside(bridge.ovs.namespace, lambda: conntrack.delete(conntrack.find([everywhere]))) == 2
    assert await switch.send([FlushZone(7), FlushZone(8)]) == []


def icmpv6_echo(ends: bytes) -> bytes:
    """An echo request of eight bytes."""
    checked = struct.pack("!20H", *struct.unpack("!16H", ends), 0, 8, 0, 58)
    total = sum(struct.unpack("!20H", checked)) + 0x8000 + 7 + 1
    return struct.pack("!BBHHH", 128, 0, ~(total % 0xFFFF) & 0xFFFF, 7, 1)


async def test_a_packet_comes_with_userdata_and_goes_on_when_it_is_resumed(bridge: Bridge) -> None:
    switch = await bridge.connect()
    why = controller(userdata=b"why", pause=True) + load("reg0", 0, 32, 7) + controller(userdata=b"resumed")
    assert await switch.commit([flow(1, apply(load("reg1", 0, 32, 5), why))]) == []
    await switch.packet_out(FRAME, resubmit(0), in_port=4)

    paused = await next_event(switch)
    assert isinstance(paused, PacketIn)
    assert (paused.data, paused.size_bytes, paused.userdata) == (FRAME, len(FRAME), b"why")
    assert paused.continuation is not None
    assert {"in_port": 4, "reg1": 5}.items() <= decode_match(paused.metadata).items()

    await switch.resume(paused)
    resumed = await next_event(switch)
    assert resumed.userdata == b"resumed"
    assert {"in_port": 4, "reg0": 7, "reg1": 5}.items() <= decode_match(resumed.metadata).items()


async def test_packets_that_nobody_reads_are_lost_and_no_events_with_them(bridge: Bridge) -> None:
    switch = await bridge.connect()
    await switch.monitor()
    other = await bridge.connect()
    assert await switch.commit([flow(1, apply(controller(userdata=b"why")))]) == []
    for _ in range(PACKETS_MAX + 500):
        await switch.packet_out(FRAME, resubmit(0), in_port=4)
        # The kernel returns them by a socket, which a burst would overflow.
        await switch.barrier()
    assert await other.commit([flow(1, eth_type=0x0800, ipv4_dst=1)]) == []
    await switch.barrier()

    events = [await next_event(switch) for _ in range(PACKETS_MAX + 1)]
    assert all(isinstance(event, PacketIn) for event in events[:-1])
    assert isinstance(events[-1], ForeignFlowChange)


async def test_events_that_nobody_reads_are_counted_not_kept(bridge: Bridge) -> None:
    switch = await bridge.connect()
    await switch.monitor()
    other = await bridge.connect()
    n_changes = EVENTS_MAX + 500
    for start in range(0, n_changes, 1000):
        assert (
            await other.commit(
                [flow(1, eth_type=0x0800, ipv4_dst=i) for i in range(start, min(start + 1000, n_changes))]
            )
            == []
        )
    await switch.barrier()

    events = [await next_event(switch) for _ in range(EVENTS_MAX + 1)]

    assert events[-1] == EventsLost(500)
    assert await switch.barrier() is None


async def test_a_refused_question_is_an_error_and_the_connection_goes_on(bridge: Bridge) -> None:
    switch = await bridge.connect()
    with pytest.raises(SwitchRefused, match="OFPBRC_BAD_LEN"):
        await switch._link.ask(MultipartRequest(MultipartType.FLOW, b"short"))
    await switch.barrier()


async def test_a_bridge_that_speaks_another_version_is_unavailable_with_the_way_out(bridge: Bridge) -> None:
    bridge.ovs.vsctl("set", "bridge", bridge.name, "protocols=OpenFlow10,OpenFlow13")
    with pytest.raises(SwitchUnavailable, match=r"allow OpenFlow14"):
        await bridge.connect()


async def test_a_deleted_bridge_ends_events_and_open_calls(bridge: Bridge) -> None:
    switch = await bridge.connect()
    bridge.ovs.vsctl("del-br", bridge.name)

    async with asyncio.timeout(TIMEOUT_S):
        async for _ in switch.events():
            pass
    with pytest.raises(SwitchUnavailable, match=r"closed the connection|reset"):
        await switch.barrier()
    with pytest.raises(SwitchUnavailable):
        await switch.commit([flow(1)])


async def test_closing_ends_events_and_open_calls(bridge: Bridge) -> None:
    switch = await bridge.connect()

    async def events() -> list[Any]:
        return [event async for event in switch.events()]

    reader = asyncio.create_task(events())
    asking = asyncio.create_task(switch.dump_flows())
    await asyncio.sleep(0)
    await switch.close()

    async with asyncio.timeout(TIMEOUT_S):
        assert await reader == []
        with pytest.raises(SwitchUnavailable, match="closed here"):
            await asking
    await switch.close()


async def test_events_have_one_reader(bridge: Bridge) -> None:
    switch = await bridge.connect()
    first = asyncio.create_task(anext(switch.events()))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="have a reader already"):
        await anext(switch.events())
    await switch.close()
    with pytest.raises(StopAsyncIteration):
        await first


async def test_a_cancelled_call_leaves_the_connection_usable(bridge: Bridge) -> None:
    switch = await bridge.connect()
    call = asyncio.create_task(switch.commit([flow(i) for i in range(1000)]))
    await asyncio.sleep(0)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    await switch.barrier()
    assert switch._link._waiting == {}
    assert await switch.commit([delete_all_flows()]) == []
    assert await switch.dump_flows() == []


@pytest.mark.parametrize(
    "target", ["unix:/nonexistent/br.mgmt", "tcp:127.0.0.1:1", "nonsense", "unix:/etc/passwd"]
)
async def test_a_wrong_target_is_unavailable(target: str) -> None:
    with pytest.raises(SwitchUnavailable, match="no switch at"):
        await OpenFlowConnection.connect(target)


@contextlib.asynccontextmanager
async def peer(
    path: Path, talk: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Any]
) -> AsyncIterator[str]:
    """Something else than a switch at the end of a socket."""
    server = await asyncio.start_unix_server(talk, path)
    try:
        yield f"unix:{path}"
    finally:
        server.close()


async def test_a_peer_that_says_nothing_is_given_up(tmp_path: Path) -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    async with peer(tmp_path / "mute", talk) as target:
        with pytest.raises(SwitchUnavailable, match=r"hello|silent"):
            await OpenFlowConnection.connect(target, timeout_s=0.05)


@pytest.mark.parametrize(
    "reply", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"", b"\x05\x00\x00\x04\x00\x00\x00\x00"]
)
async def test_a_peer_that_is_no_switch_is_unavailable(tmp_path: Path, reply: bytes) -> None:
    async def talk(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(reply)
        writer.close()

    async with peer(tmp_path / "other", talk) as target:
        with pytest.raises(SwitchUnavailable):
            await OpenFlowConnection.connect(target)


async def test_a_switch_that_falls_silent_is_lost(tmp_path: Path) -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        framer = Framer()
        writer.write(Hello().encode(1))
        while data := await reader.read(65536):
            for kind, xid, _ in framer.receive(data):
                if kind == MessageType.FEATURES_REQUEST:
                    writer.write(frame(MessageType.FEATURES_REPLY, xid, bytes(24)))
        writer.close()

    async with peer(tmp_path / "silent", talk) as target:
        switch = await OpenFlowConnection.connect(target, probe_s=0.5)
        with pytest.raises(SwitchUnavailable, match="silent"):
            await switch.barrier()
        assert [event async for event in switch.events()] == []
