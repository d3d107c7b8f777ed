"""The shortcut between the VXLAN device and WireGuard, with the kernel's own VXLAN as the judge.

CI has neither WireGuard nor Open vSwitch's module. TUN devices stand for the one, and routes for the other.

    this host: routes --> "vxlan" --> "wg" ==== a thread, which records ==== "wg" <-- "vxlan": the other host
"""

import errno
import fcntl
import os
import select
import socket
import struct
import threading
from collections.abc import AsyncIterator
from contextlib import ExitStack, suppress
from ipaddress import IPv4Network
from pathlib import Path

import pytest
from tests.net.kernel_fast_path.router import VNI, Pair, Router, namespace, sh

from plait.agent.part import MeshEntry
from plait.features.fastpath.kernel import tunnels
from plait.features.fastpath.kernel.tunnels import TunnelShortcut, remove_shortcut
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

MESH, VXLAN = MeshEntry("wg", "10.9.0.1", IPv4Network("10.9.0.0/24")), ("vxlan", 4789)
SERVER = {4: "10.0.5.2", 6: "fd00:5::2"}
_TUNSETIFF, _TUN_WITHOUT_INFO = 0x400454CA, 0x1001
_COUNTERS = """table inet host {
    counter sent {}
    counter received {}
    chain output { type filter hook output priority 0; udp dport 4789 counter name sent; }
    chain input { type filter hook input priority 0; udp dport 4789 counter name received; }
}"""
_QUIET = "table ip6 quiet { chain output { type filter hook output priority 0; meta l4proto icmpv6 drop; }; }"
LEASE_NS = 3600 * 10**9
in_both_versions = pytest.mark.parametrize("version", [4, 6])


def _tun(name: str, address: str) -> int:
    sh(f"nft '{_QUIET}'")
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_INFO))
    sh(f"ip address add {address}/24 dev {name}; ip link set {name} mtu 1420 up")
    return device


def _vxlan(own: int, options: str) -> None:
    other = 3 - own
    sh(f"""ip link add vxlan address 02:00:00:00:05:0{own} mtu 1370 up type vxlan dstport 4789 {options}
        ip address add 10.0.5.{own}/24 dev vxlan; ip address add fd00:5::{own}/64 dev vxlan nodad
        for each in 10.0.5.{other} fd00:5::{other}; do
            ip neighbour add $each lladdr 02:00:00:00:05:0{other} dev vxlan; done""")


class Hosts:
    """`sent` has the packets that this host has given to "wg"."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self.sent = stack, []
        self.other: Path = stack.enter_context(namespace())
        self.own_end, far_end = _tun("wg", MESH.address), inside(self.other, lambda: _tun("wg", "10.9.0.2"))
        _vxlan(1, "external noudpcsum")
        inside(self.other, lambda: _vxlan(2, f"id {VNI} remote 10.9.0.1 tos inherit"))
        self.route_to("10.9.0.2")
        sh(f"nft '{_COUNTERS}'")
        self._ends = {self.own_end: far_end, far_end: self.own_end}
        stopped, stop = os.pipe()
        for each in (*self._ends, stopped, stop):
            stack.callback(os.close, each)
        (carrier := threading.Thread(target=self._carry, args=(stopped,))).start()
        stack.callback(carrier.join)
        stack.callback(os.write, stop, b"x")
        self.shortcut = TunnelShortcut()
        stack.callback(self.shortcut.close)

    def _carry(self, stopped: int) -> None:
        while stopped not in (ready := select.select([*self._ends, stopped], [], [])[0]):
            for end in ready:
                try:
                    packet = os.read(end, 65536)
                except OSError:  # The device was deleted.
                    return
                if end == self.own_end and packet[9] == socket.IPPROTO_UDP:
                    self.sent.append(packet)
                with suppress(OSError):
                    os.write(self._ends[end], packet)

    def route_to(self, host: str, options: str = "") -> None:
        for server in SERVER.values():
            sh(f"ip route replace {server} encap ip id {VNI} dst {host} ttl 64 {options} dev vxlan")

    async def open_shortcut(self) -> None:
        self.shortcut.use_mesh(MESH)
        await self.shortcut.follow(VXLAN)

    def connect(self, version: int = 4) -> Pair:
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        with inside(self.other, lambda: socket.create_server(("", 80), family=family)) as listener:
            client = socket.create_connection((SERVER[version], 80), 10)
            return Pair(*map(self._stack.enter_context, (client, listener.accept()[0])))

    def close_stack(self) -> bytes:
        """Drop all packets in the IP stack. Return a packet that the other host might send."""
        (pair := self.connect()).chat(1)
        pair.reset(pair.server)
        wait_until(lambda: select.select([pair.client], [], [], 0)[0], "the connection is quiet")
        sh("nft add chain inet host closed '{ type filter hook prerouting priority 0; policy drop; }'")
        own = self.sent[-1]
        return own[:12] + own[16:20] + own[12:16] + own[20:]

    def reaches_vxlan(self, packet: bytes) -> bool:
        """Return whether a packet from "wg" does."""

        def received() -> int:
            return int(sh("tc -s qdisc show dev vxlan ingress").split("pkt")[0].split()[-1])

        before = received()
        os.write(self.own_end, packet)
        return received() > before


def in_stack() -> tuple[int, int]:
    """Return the tunnel packets that this host's firewall has seen leave and arrive since the last call."""
    words = sh("nft reset counters table inet host").split()
    return tuple(int(words[at + 1]) for at, word in enumerate(words) if word == "packets")


def chat_in_stack(pair: Pair, size: int = 20) -> tuple[bool, bool]:
    in_stack()
    pair.chat(5, size)
    return tuple(map(bool, in_stack()))


@pytest.fixture
async def hosts(bare_router: Router, monkeypatch) -> AsyncIterator[Hosts]:
    """The agent's threads are made here, and so share the test's namespace."""
    monkeypatch.setattr(tunnels, "LEASE_NS", LEASE_NS)
    with ExitStack() as stack:
        # The programs have a state for each processor.
        stack.callback(os.sched_setaffinity, 0, processors := os.sched_getaffinity(0))
        os.sched_setaffinity(0, [min(processors)])
        hosts = Hosts(stack)
        await hosts.open_shortcut()
        assert hosts.shortcut.refusal == ""
        yield hosts


@in_both_versions
async def test_the_firewall_sees_only_the_start_of_a_connection(hosts: Hosts, version: int) -> None:
    in_stack()
    hosts.connect(version).chat(20)
    assert in_stack() == (1, 1)


@in_both_versions
@pytest.mark.parametrize("ecn", [0, 1])
async def test_a_packet_gets_the_header_that_the_kernel_would_give_it(
    hosts: Hosts, version: int, ecn: int
) -> None:
    def header() -> bytes:
        hosts.sent.clear()
        pair.chat(1, 500)
        packet = max(hosts.sent, key=len)
        assert sum(struct.unpack("!10H", packet[:20])) % 0xFFFF == 0
        # The source port is the sender's choice. Routes, unlike the switch, don't forbid fragments.
        return packet[:4] + packet[8:10] + packet[12:20] + packet[22:50]

    hosts.route_to("10.9.0.2", "tos 0x20")
    sh(f"echo {ecn} >/proc/sys/net/ipv4/tcp_ecn")
    pair = hosts.connect(version)
    by_shortcut = header()
    hosts.shortcut.use_mesh(None)
    assert by_shortcut == header()


async def test_a_withdrawn_mesh_closes_the_shortcut_at_once(hosts: Hosts) -> None:
    pair = hosts.connect()
    hosts.shortcut.use_mesh(None)
    assert chat_in_stack(pair) == (True, True)
    await hosts.shortcut.follow(VXLAN)
    assert chat_in_stack(pair) == (True, True)
    await hosts.open_shortcut()
    assert chat_in_stack(pair) == (False, False)


async def test_the_shortcut_closes_unless_an_agent_renews_it(hosts: Hosts, monkeypatch) -> None:
    pair = hosts.connect()
    for lease_ns, passes_stack in ((-(10**9), True), (LEASE_NS, False)):
        monkeypatch.setattr(tunnels, "LEASE_NS", lease_ns)
        await hosts.shortcut.follow(VXLAN)
        pair.chat(1)
        assert chat_in_stack(pair) == (passes_stack, passes_stack)


async def test_a_mesh_that_is_withdrawn_while_the_devices_get_the_programs_stays_closed(
    hosts: Hosts, monkeypatch
) -> None:
    def attach(*arguments) -> None:
        really_attach(*arguments)
        hosts.shortcut.use_mesh(None)

    really_attach = tunnels.BpfObject.attach
    monkeypatch.setattr(tunnels.BpfObject, "attach", attach)
    await hosts.open_shortcut()
    assert chat_in_stack(hosts.connect()) == (True, True)


@pytest.mark.parametrize(("host", "options"), [("10.0.2.2", ""), ("10.9.0.2", "src 10.0.2.1")])
async def test_another_tunnel_passes_the_stack(hosts: Hosts, host: str, options: str) -> None:
    pair = hosts.connect()
    hosts.route_to(host, options)
    in_stack()
    pair.delivers(pair.client)
    assert in_stack()[0]


@pytest.mark.parametrize("size", [1300 - 101, 5000])
async def test_a_packet_that_is_too_large_for_the_mesh_passes_the_stack(hosts: Hosts, size: int) -> None:
    pair = hosts.connect()
    sh("ip link set wg mtu 1300")
    assert not chat_in_stack(pair, 1300 - 102)[0]
    hosts.sent.clear()
    pair.delivers(pair.client, size)
    assert max(map(len, hosts.sent), default=0) <= 1300


@in_both_versions
async def test_packets_with_ecn_arrive_by_the_stack(hosts: Hosts, version: int) -> None:
    sh("echo 1 >/proc/sys/net/ipv4/tcp_ecn")
    assert chat_in_stack(hosts.connect(version)) == (False, True)


async def test_a_large_packet_arrives_by_the_stack(hosts: Hosts) -> None:
    assert chat_in_stack(hosts.connect(), 1200) == (False, True)


@in_both_versions
async def test_a_stream_arrives_whole_from_one_source_port(hosts: Hosts, version: int) -> None:
    pair, sent = hosts.connect(version), os.urandom(10**6)
    hosts.sent.clear()
    for sender, receiver in ((pair.client, pair.server), (pair.server, pair.client)):
        threading.Thread(target=sender.sendall, args=(sent,)).start()
        assert receiver.makefile("rb").read(len(sent)) == sent
    assert len({packet[20:22] for packet in hosts.sent}) == 1


async def test_no_device_that_inherits_the_index_of_wireguard_gets_a_packet(hosts: Hosts) -> None:
    pair, index = hosts.connect(), socket.if_nametoindex("wg")
    sh(f"""ip link del wg; ip link add outside index {index} type veth peer name beyond
        ip link set outside up; ip link set beyond up""")
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as capture:
        capture.bind(("outside", 0))
        capture.setblocking(False)
        pair.client.sendall(b"a secret")
        with suppress(BlockingIOError):
            while True:
                assert b"a secret" not in capture.recv(2000)


async def test_connections_continue_after_the_vxlan_device_has_lost_its_programs(hosts: Hosts) -> None:
    pair = hosts.connect(6)  # Unlike the switch, routing would take a diverted packet of IPv4.
    sh("tc qdisc del dev vxlan clsact")
    assert chat_in_stack(pair) == (True, True)
    hosts.shortcut.devices_changed({"vxlan"})
    await hosts.shortcut.follow(VXLAN)
    pair.chat(1)
    assert chat_in_stack(pair) == (False, False)


@pytest.mark.parametrize(
    ("offset", "value"),
    [(19, 7), (23, 0), (25, 0), (28, 0x0C), (28, 0), (35, 1), (9, socket.IPPROTO_UDPLITE), (6, 0x20)],
    ids=["address", "port", "length", "extension", "no VNI", "reserved", "protocol", "fragment"],
)
async def test_only_this_host_s_vxlan_is_unwrapped(hosts: Hosts, offset: int, value: int) -> None:
    packet = bytearray(hosts.close_stack())
    assert hosts.reaches_vxlan(packet)
    packet[offset] = value
    assert not hosts.reaches_vxlan(packet)


async def test_no_packet_overtakes_one_that_is_still_in_the_stack(hosts: Hosts) -> None:
    plain = hosts.close_stack()
    syn = plain[:83] + b"\2" + plain[84:]
    assert [hosts.reaches_vxlan(packet) for packet in (plain, syn, plain)] == [True, False, False]


async def test_the_key_of_an_ipv6_tunnel_is_not_replaced(hosts: Hosts) -> None:
    with (
        socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sender,
        socket.socket(type=socket.SOCK_DGRAM) as own,
    ):
        own.bind(("10.0.5.1", 99))
        own.settimeout(10)
        ip = struct.pack(
            "!BBHIBBH4s4s", 0x45, 0, 128, 0, 64, 17, 0, bytes([10, 0, 5, 2]), bytes([10, 0, 5, 1])
        )
        check = 0xFFFF - sum(struct.unpack("!10H", ip)) % 0xFFFF
        frame = bytes.fromhex("020000000501 020000000502 0800") + ip[:10] + check.to_bytes(2) + ip[12:]
        sh("ip link set lo up")
        datagram = (
            struct.pack("!II", 1 << 27, VNI << 8) + frame + struct.pack("!4H", 9, 99, 108, 0) + bytes(100)
        )
        sender.sendto(datagram, ("::1", 4789))
        assert own.recv(200) == bytes(100)


async def test_the_vxlan_device_keeps_merging_segments_and_is_left_as_it_was(hosts: Hosts) -> None:
    pair = hosts.connect()
    assert "generic-receive-offload: on" in sh("ethtool -k vxlan")
    remove_shortcut()
    assert (
        sh("for each in ingress egress; do tc filter show dev wg $each; tc filter show dev vxlan $each; done")
        == ""
    )
    assert chat_in_stack(pair) == (True, True)


async def test_a_kernel_that_refuses_the_programs_loses_nothing(hosts: Hosts, monkeypatch) -> None:
    def refuse(path: Path) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    pair = hosts.connect()
    hosts.shortcut.close()
    monkeypatch.setattr(tunnels, "BpfObject", refuse)
    await hosts.open_shortcut()
    assert hosts.shortcut.refusal == "Invalid argument"
    assert chat_in_stack(pair) == (True, True)
