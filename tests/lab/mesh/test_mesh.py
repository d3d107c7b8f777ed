"""Encrypted hosts: containers reach each other, whatever ends and begins again below them."""

import os
import re
import signal
import socket
from functools import partial

import pytest
from tests.lab.failures.restarting import outlived
from tests.lab.mesh.conftest import PORT
from tests.lab.mesh.devices import NETWORK, address_of, at_device, way_of
from tests.support.bridged import on_bridge
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.features.encryption.kernel import mesh_path
from plait.intent import IntentError
from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.fabric import BRIDGE
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.net.devices import wireguard
from plait.net.ovs.vswitch.types import KERNEL
from plait.net.transport.lent_sockets import ROOM_BYTES
from plait.net.transport.sockets import users


def changes_of_routing() -> socket.socket:
    """Return a socket that gets a message for each IPv4 address and route that changes (rtnetlink(7))."""
    of_addresses, of_routes = 0x10, 0x40
    changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    changes.bind((0, of_addresses | of_routes))
    return changes


def test_an_agent_that_is_killed_and_starts_again_loses_no_packet(mesh: Lab) -> None:
    one, two, three = mesh.endpoints().values()
    targets = [two.v4, two.v6, three.v4, three.v6]
    pings = Pinger(one.namespace, targets, interval_s=0.001).start()
    stream = TcpStream(one.namespace, two.namespace, two.v4).start()
    assert pings.wait_answered(500)
    with netns.inside(mesh.host("h1").namespace, changes_of_routing) as changes:
        outlived(mesh, mesh.host("h1"), signal.SIGKILL, pings, [stream])
        # After each of them the switch reads its routes anew, and may drop a packet meanwhile.
        with pytest.raises(BlockingIOError):
            changes.recv(4096)


def test_a_pause_of_wireguard_go_loses_no_packet_of_a_burst(mesh: Lab) -> None:
    """The kernel's default buffer has room for some 90 of them."""
    one, two, _ = mesh.endpoints().values()
    host = mesh.host("h2")
    if wireguard.kind(way_of(mesh, host).device) == wireguard.KERNEL:
        pytest.skip("this kernel has WireGuard")
    sockets = partial(host.run, "ss", "--udp", "--listening", "--memory", "--no-header", f"sport = {PORT}")
    wait_until(lambda: sockets().count(f"rb{ROOM_BYTES},") == 2, "both families have the room", timeout_s=15)
    (pid,) = netns.inside(host.namespace, partial(users, "udp", PORT))
    pings = Pinger(one.namespace, [two.v4], size_bytes=1300)
    os.kill(pid, signal.SIGSTOP)
    try:
        pings.start()
        wait_until(lambda: pings.sent > 150, "the burst is sent")
    finally:
        os.kill(pid, signal.SIGCONT)
    assert pings.stop(wait_s=10).lost == 0


def test_the_largest_packet_that_the_endpoints_have_crosses_in_one_piece(mesh: Lab) -> None:
    """1500 - 80 (WireGuard by IPv6, to be safe) - 50 (VXLAN)."""
    one, two, _ = mesh.endpoints().values()
    assert one.plug.mtu_bytes == 1370
    assert Pinger(one.namespace, [two.v4], size_bytes=1370 - 28).run(count=3, wait_s=1).lost == 0


@pytest.mark.slow
def test_a_device_that_is_removed_is_made_again_and_others_take_its_handshakes(mesh: Lab) -> None:
    one, two, _ = mesh.endpoints().values()
    host = mesh.host("h1")
    before = at_device(mesh, host, socket.if_nametoindex)
    at_device(mesh, host, wireguard.remove)
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again")
    assert at_device(mesh, host, socket.if_nametoindex) != before


@pytest.mark.slow
def test_a_way_that_is_gone_but_for_its_address_is_made_again(mesh: Lab) -> None:
    """As after a boot, when the bridge has its address before the agent has made what it leads to."""
    one, two, _ = mesh.endpoints().values()
    host = mesh.host("h1")
    host.kill_agent()
    for device in re.findall(r"^(mesh-\w+)", host.run("ip", "-brief", "link"), re.MULTILINE):
        host.run("ip", "link", "del", device)
    host.start_agent()
    mesh.wait_ready("h1")
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again")


def test_without_the_device_and_an_agent_nothing_leaves_unencrypted(mesh: Lab) -> None:
    """Neither tenants' packets, as the capture of all tests here proves, nor those of the host's programs."""
    one, two, _ = mesh.endpoints().values()
    host, other = mesh.host("h1"), address_of(mesh, mesh.host("h2"))
    host.kill_agent()
    at_device(mesh, host, wireguard.remove)
    assert one.ping(two.v4, count=20).received == 0
    if mesh.settings.datapath == KERNEL:
        with pytest.raises(CommandError, match="No route to host"):
            host.run("ip", "route", "get", other)
    host.start_agent()
    mesh.wait_ready("h1")
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again")


@pytest.mark.slow
def test_a_host_that_lost_its_key_gets_another_and_keeps_its_address(mesh: Lab) -> None:
    one, two, three = mesh.endpoints().values()
    host = mesh.host("h2")
    address, key = address_of(mesh, host), at_device(mesh, host, wireguard.state).public_key
    host.kill_agent(signal.SIGTERM)
    for file in (host.directory / "state").glob("mesh*"):
        file.unlink()
    host.start_agent()
    mesh.wait_ready("h2")
    wait_until(lambda: one.ping(two.v4, count=1).lost == three.ping(two.v4, count=1).lost == 0, "all is well")
    assert address_of(mesh, host) == address
    assert at_device(mesh, host, wireguard.state).public_key != key
    assert (host.directory / "state/mesh-key").stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_a_switch_that_is_killed_finds_its_way_into_the_mesh_again(mesh: Lab) -> None:
    one, two, _ = mesh.endpoints().values()
    mesh.host("h2").restart_vswitchd()
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again")
    mesh.wait_ready("h2")
    if mesh.settings.datapath != KERNEL:
        wait_until(lambda: "User:" in mesh.host("h2").run("ovs-appctl", "ovs/route/show"), "it has its route")


def test_tunnels_stay_in_the_mesh_without_its_routes_when_the_default_route_is_on_a_bridge(mesh: Lab) -> None:
    """The userspace datapath ignores `unreachable` routes, and its tunnels never pass nftables."""
    if mesh.settings.datapath == KERNEL:
        pytest.skip("the kernel datapath sends tunnels by the kernel's routes")
    one, two, _ = mesh.endpoints().values()
    host, gateway = mesh.host("h1"), "192.0.2.1"

    def routes() -> str:
        return host.run("ovs-appctl", "ovs/route/show")

    netns.ip_batch(["link add wan up type veth peer name provider"], namespace=host.namespace)
    host.run("ovs-vsctl", "add-br", "br-wan", "--", "set", "bridge", "br-wan", "datapath_type=netdev")
    host.run("ovs-vsctl", "add-port", "br-wan", "wan")
    commands = ["link set provider up", "link set br-wan up", "addr add 192.0.2.2/24 dev br-wan"]
    netns.ip_batch([*commands, f"route add 128.0.0.0/1 via {gateway}"], namespace=host.namespace)
    host.run("ovs-appctl", "tnl/neigh/set", "br-wan", gateway, "02:ee:00:00:00:01")
    wait_until(lambda: "User:" in routes(), "the agent has given the switch its route")
    host.kill_agent()
    try:
        host.run("ip", "route", "del", str(NETWORK), "dev", mesh_path.BRIDGE)
        wait_until(lambda: f"Cached: {NETWORK}" not in routes(), "the switch has read the routes again")
        host.run("ovs-appctl", "revalidator/purge")
        with Wire(host.namespace, "provider") as provider, Wire(host.namespace, "br-wan") as bridge:
            pings = one.ping(two.v4, count=5)
            ends = ("02:ee:00:00:00:02", "192.0.2.2"), ("02:ee:00:00:00:01", gateway)
            sent = provider.all_before(partial(crafted.udp, *ends), sender=bridge)
        assert [frame for frame in sent if socket.inet_aton(one.v4) in frame] == []
        assert pings.lost == 0
    finally:
        host.run("ovs-vsctl", "del-br", "br-wan")
        host.run("ip", "link", "del", "wan")
        mesh.start_agents()


@pytest.mark.parametrize("removal", ["nft flush ruleset", "ip xfrm policy flush"])
def test_either_guard_alone_drops_packets_to_the_mesh_address_from_other_devices(
    mesh: Lab, removal: str
) -> None:
    """The sender knows the addresses, and is on the hosts' own network. No agent restores the other guard."""
    host, other = mesh.host("h1"), mesh.host("h2")
    own, forged = address_of(mesh, host), address_of(mesh, other)
    there = netns.inside(host.namespace, receiver)
    link = host.run("cat", "/sys/class/net/underlay/address").strip()
    host.kill_agent()
    host.run(*removal.split())
    with there, Wire(mesh.settings.fabric, BRIDGE) as wire:
        for source, destination in ((forged, own), ("172.16.0.77", own), ("172.16.0.77", host.address)):
            sender = "02:ee:00:00:00:77", source
            data = f"{source} {destination}".encode()
            wire.send(crafted.udp(sender, (link, destination), data, dport=there.getsockname()[1]))
        first = there.recv(100)
    mesh.start_agents()
    # Only the last one is to an address outside of the mesh, which anyone may send to.
    assert first == f"172.16.0.77 {host.address}".encode()
    assert "drop" in host.run("nft", f"list table {way_of(mesh, host).filter_table}")
    assert "action block" in host.run("ip", "xfrm", "policy")


def test_a_masqueraded_container_sends_no_datagram_into_the_mesh(mesh: Lab) -> None:
    """Tunnels are datagrams, and the other host would take these for its peer's."""
    host, other = mesh.host("h1"), mesh.host("h2")
    container, address = on_bridge(mesh, "docker0", 17), address_of(mesh, other)
    masquerade = 'type nat hook postrouting priority srcnat; iifname "docker0" masquerade;'
    host.run("nft", f"table ip engine {{ chain out {{ {masquerade} }}; }}")
    ping = "ip", "netns", "exec", container, "ping", "-c", "1", "-w", "30", address
    try:
        with netns.inside(other.namespace, receiver) as there:
            for namespace in (container, host.namespace):
                with netns.inside(namespace, receiver) as sender:
                    sender.sendto(namespace.encode(), (address, there.getsockname()[1]))
                run(ping)  # The container has a path, and its datagram would have arrived by now.
            assert there.recv(100) == host.namespace.encode()
    finally:
        host.run("nft", "delete table ip engine")


@pytest.mark.parametrize(
    "removal",
    ["nft flush ruleset", "nft flush chain {table} come", "ip route del unreachable {network}"],
)
def test_a_guard_that_another_program_removes_is_restored(mesh: Lab, removal: str) -> None:
    host = mesh.host("h1")
    way = way_of(mesh, host)

    def guards() -> str:
        return host.run("nft", "list", "ruleset") + host.run("ip", "route", "show", "type", "unreachable")

    before = guards()
    host.run(*removal.format(table=way.filter_table, network=way.network).split())
    wait_until(lambda: guards() == before, "the guards are as they were")


@pytest.mark.slow
def test_a_routing_rule_that_diverts_the_mesh_is_reported_with_a_command_that_fixes_it(mesh: Lab) -> None:
    """As the rule of a VPN that takes all traffic."""
    host = mesh.host("h1")

    def state() -> str:
        return str(host.ask("status")["components"]["mesh"])

    host.run("ip", "route", "add", "default", "dev", "underlay", "table", "52")
    host.run("ip", "rule", "add", "to", "192.0.0.0/2", "lookup", "52", "priority", "5270")
    wait_until(lambda: state() != "ok", "the agent reports it")
    host.run(*state().rpartition(": ")[2].split())
    wait_until(lambda: state() == "ok", "the agent has its route again")
    for priority in ("5270", "100"):
        host.run("ip", "rule", "del", "priority", priority)


def test_a_deleted_host_is_no_peer_any_more(mesh: Lab) -> None:
    gone, *others = mesh.host("h3"), mesh.host("h1"), mesh.host("h2")
    with pytest.raises(IntentError, match="alive"):
        mesh.frontend.run(lambda intent: intent.hosts.delete("h3"))
    gone.kill_agent(signal.SIGTERM)
    mesh.find_endpoint("on-h3").delete()
    assert all(has_peers(mesh, host, 2) for host in others)
    mesh.frontend.run(lambda intent: intent.hosts.delete("h3"))
    for host in others:
        wait_until(partial(has_peers, mesh, host, 1), f"{host.name} has one peer left")
    gone.start_agent()
    mesh.wait_ready("h3")
    for host in others:
        wait_until(partial(has_peers, mesh, host, 2), f"{host.name} knows the host again")


def has_peers(lab: Lab, host: LabHost, count: int) -> bool:
    return len(at_device(lab, host, wireguard.state).peers) == count


def receiver() -> socket.socket:
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.settimeout(10)
    made.bind(("", 0))
    return made
