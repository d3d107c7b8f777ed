"""The mesh's guards in a real kernel. A veth pair stands for the WireGuard device."""

import fcntl
import os
import select
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path

import pytest
from tests.net.conftest import run, wait_for

from plait.agent.report.small_mtus import narrow_route
from plait.features.encryption.kernel import mesh_path
from plait.features.encryption.kernel.mesh_guards import MeshGuards
from plait.features.encryption.kernel.mesh_path import MeshPath
from plait.model.entities import LiveHost
from plait.model.underlay.mesh import NEW_NETWORK
from plait.net.devices import links
from plait.net.devices.namespaces import NamespaceUnusable, inside

HOST = f"guards-{os.getpid()}"
WAY = MeshPath("0a1b2c3d", "198.19.0.1", IPv4Network(NEW_NETWORK), is_userspace=False)
PEER = "198.19.0.2"
TUNSETIFF, TUN, TAP = 0x400454CA, 1, 2
NETWORKD = Path("/usr/lib/systemd/systemd-networkd")


def sh(commands: str) -> str:
    return run("ip", "netns", "exec", HOST, "sh", "-ec", commands)


@pytest.fixture(autouse=True)
def guards() -> Iterator[MeshGuards]:
    """A host in the mesh with both guards, and a default route by which packets could leave."""
    run("ip", "netns", "add", HOST)
    try:
        sh(f"""ip link set lo up
            for each in eth0 {WAY.device}; do
                ip link add $each up type veth peer name x$each; ip link set x$each up
            done
            ip address add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.254""")
        made = MeshGuards(WAY, has_docker=True)
        inside(HOST, lambda: (made.ensure_route(), made.ensure_table(), mesh_path.lead_in(WAY, 1420)))
        yield made
    finally:
        run("ip", "netns", "del", HOST)


def is_sent(source: str, destination: str) -> bool:
    def send() -> bool:
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            try:
                sender.bind((source, 0))
                return bool(sender.sendto(b"tunnel", (destination, 7948)))
            except OSError:
                return False

    return inside(HOST, send)


def test_either_guard_alone_stops_tunnels_while_the_device_is_down(guards: MeshGuards) -> None:
    assert is_sent(WAY.address, PEER)
    sh(f"ip link set {WAY.device} down; ip route del unreachable {WAY.network}")
    assert not is_sent(WAY.address, PEER)
    sh("nft flush ruleset")
    assert is_sent(WAY.address, PEER), "without any guard they leave by the default route"
    inside(HOST, guards.ensure_route)
    assert not is_sent(WAY.address, PEER)


def test_either_guard_alone_admits_packets_of_the_mesh_device_only(guards: MeshGuards) -> None:
    """Each sender has a namespace behind one device. Its datagrams travel in fragments."""
    senders = {"eth0": "192.0.2.2", WAY.device: PEER}

    def arrivals() -> set[str]:
        with inside(HOST, lambda: socket.socket(type=socket.SOCK_DGRAM)) as receiver:
            receiver.settimeout(10)
            receiver.bind((WAY.address, 7948))
            for place in (*(f"{HOST}-{device}" for device in senders), HOST):
                with inside(place, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender:
                    sender.sendto(bytes(3000), (WAY.address, 7948))
            sources = set[str]()
            while not sources >= {PEER, WAY.address}:
                sources.add(receiver.recvfrom(1)[1][0])
            return sources - {WAY.address}

    try:
        for device, address in senders.items():
            place = f"{HOST}-{device}"
            run("ip", "netns", "add", place)
            sh(f"""ip link set x{device} mtu 1420 netns {place} up
                ip -n {place} address add {address}/24 dev x{device}
                ip -n {place} route add default via {WAY.address} dev x{device} onlink""")
        assert arrivals() == {PEER}
        inside(HOST, guards.ensure_policy)
        sh("nft flush ruleset")
        assert arrivals() == {PEER}
        sh("ip xfrm policy flush")
        assert arrivals() == set(senders.values()), "without any guard the other device's packets arrive"
    finally:
        for device in senders:
            run("ip", "netns", "del", f"{HOST}-{device}")


@pytest.mark.parametrize("is_userspace", [False, True])
def test_a_container_on_a_bridge_answers_a_peer_and_begins_nothing(is_userspace: bool) -> None:
    """The mesh's entry has its real type here: without Ethernet for WireGuard, a tap for the switch."""
    container, peer = f"{HOST}-container", f"{HOST}-peer"
    way = replace(WAY, is_userspace=is_userspace)

    def tunnel_end() -> int:
        end = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, end)
        fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", way.entry.encode(), TAP if is_userspace else TUN))
        return end

    def receive(udp: socket.socket) -> tuple[bytes, tuple[str, int]]:
        while udp not in (ready := select.select([udp, *ends], [], [], 10)[0]):
            assert ready, "no datagram arrives"
            for end in ready:
                os.write(ends[ends.index(end) - 1], os.read(end, 2000))
        return udp.recvfrom(100)

    def bound(place: str, port: int) -> socket.socket:
        udp = inside(place, lambda: socket.socket(type=socket.SOCK_DGRAM))
        udp.bind(("", port))
        return udp

    with ExitStack() as stack:
        for place in (container, peer):
            run("ip", "netns", "add", place)
            stack.callback(run, "ip", "netns", "del", place)
        sh(f"ip link del {WAY.device}")
        ends = [inside(place, tunnel_end) for place in (HOST, peer)]
        sh(f"""ip link set xeth0 netns {container} up; ip -n {container} address add 192.0.2.2/24 dev xeth0
            ip -n {container} route add default via 192.0.2.1
            ip link set {way.entry} up; ip address add {way.address}/24 dev {way.entry}
            ip -n {peer} link set {way.entry} up; ip -n {peer} address add {PEER}/24 dev {way.entry}""")
        inside(HOST, MeshGuards(way, has_docker=True).ensure_table)
        sh("""sysctl -qw net.ipv4.ip_forward=1
            nft 'table ip engine {
                chain in { type nat hook prerouting priority dstnat; udp dport 53 dnat to 192.0.2.2; }
                chain out { type nat hook postrouting priority srcnat; iifname eth0 masquerade; }
            }'""")
        with bound(container, 53) as server, bound(container, 0) as other, bound(peer, 7948) as client:
            client.sendto(b"query", (WAY.address, 53))
            _, address = receive(server)
            other.sendto(b"tunnel", address)
            server.sendto(b"reply", address)
            assert receive(client)[0] == b"reply"


def test_a_host_that_leaves_removes_its_own_policy_only(guards: MeshGuards) -> None:
    sh("ip xfrm policy add dst 192.0.2.1 dir in action block")
    before = sh("ip xfrm policy")
    inside(HOST, guards.ensure_policy)
    assert sh("ip xfrm policy") != before
    inside(HOST, lambda: mesh_path.remove(WAY.digest, WAY.network))
    assert sh("ip xfrm policy") == before


def test_a_vpn_with_addresses_in_the_prefix_keeps_its_connections() -> None:
    sh("ip address add 198.19.9.1/24 dev eth0")
    assert is_sent("198.19.9.1", "198.19.9.2")


def test_a_host_whose_table_can_not_be_restored_gives_up_its_address(
    guards: MeshGuards, tmp_path: Path, monkeypatch
) -> None:
    sh("nft flush ruleset")
    (tmp_path / "nft").write_text("#!/bin/sh\necho 'Operation not supported' >&2; exit 1\n")
    (tmp_path / "nft").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(NamespaceUnusable, match=r"the mesh is closed.*Operation not supported"):
        inside(HOST, guards.ensure_table)
    assert WAY.own not in links.addresses(WAY.device, namespace=HOST)


@pytest.mark.parametrize(
    ("change", "prefix"),
    [
        ("ip route add 198.19.3.7 dev eth0 table 52", "198.19.3.7/32"),
        ("ip route add 198.18.0.0/15 dev eth0 table 2022", "198.18.0.0/15"),
        ("ip address add 198.19.3.1/32 dev eth0", "198.19.3.1/32"),
        ("ip route add 0.0.0.0/1 dev eth0; ip route add 128.0.0.0/1 dev eth0", None),
    ],
)
def test_overlaps_are_found_in_all_routing_tables(change: str, prefix: str | None) -> None:
    sh(change)
    found = inside(HOST, lambda: mesh_path.rival(WAY.network, WAY.digest))
    assert (found and found.prefix) == prefix


def test_a_route_by_a_vpn_with_a_small_mtu_is_reported_for_plain_tunnels() -> None:
    others = [LiveHost(name="h2", vtep="192.0.2.2"), LiveHost(name="h3", vtep="203.0.113.3")]
    assert inside(HOST, lambda: narrow_route(others, 1500)) == ""
    sh("ip link set xeth0 mtu 1280; ip route add 203.0.113.0/24 dev xeth0")
    assert "host 'h3' has an MTU of 1280" in inside(HOST, lambda: narrow_route(others, 1500))


@pytest.mark.skipif(not NETWORKD.exists(), reason="systemd-networkd is not installed")
def test_networkd_leaves_the_route_and_plaits_devices_alone(tmp_path: Path) -> None:
    """Its configuration claims every device, and some versions remove all routes but the kernel's."""
    (tmp_path / "99-all.network").write_text(
        "[Match]\nName=*\n[Network]\nAddress=192.0.2.9/32\nConfigureWithoutCarrier=yes\n"
    )
    shutil.copy(Path(__file__).parents[2] / "packaging/05-plait.network", tmp_path)
    # With a read-only /sys it waits for no udev.
    start = f"""mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /etc/systemd; mount -o remount,bind,ro /sys
        mkdir -p /run/systemd/network; cp {tmp_path}/*.network /run/systemd/network; exec {NETWORKD}"""
    with subprocess.Popen(
        ["ip", "netns", "exec", HOST, "unshare", "--mount", "sh", "-ec", start]
    ) as networkd:
        try:
            wait_for(
                lambda: sh("ip -oneline address").count("192.0.2.9") >= 4, "the other devices' addresses"
            )
            assert f"unreachable {WAY.network} proto kernel" in sh("ip route")
            assert {each for each in links.addresses(WAY.device, namespace=HOST) if "." in each} == {WAY.own}
        finally:
            networkd.kill()


def test_a_sandboxed_agent_removes_the_namespace_of_the_mesh() -> None:
    """systemd's ProtectSystem=strict makes /run/netns read-only."""
    remove = (
        f"from plait.features.encryption.kernel.mesh_path import *; remove({WAY.digest!r}, {WAY.network!r})"
    )
    machine = f"""mount -t tmpfs tmpfs /run; ip netns add {WAY.namespace}
        unshare --mount --propagation slave sh -ec 'mount -o remount,bind,ro /run/netns; exec "$@"' sh "$@"
        ls /run/netns; true"""
    own = "unshare", "--net", "--pid", "--fork", "--mount-proc"
    assert run(*own, "sh", "-ec", machine, "sh", sys.executable, "-c", remove) == ""
