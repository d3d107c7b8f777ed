"""Two clusters, h1 and h2, whose borders are at a second NIC, a loopback or WireGuard. h3 is a stranger."""

import json
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import pytest
from msgspec.structs import replace
from tests.lab.border.conftest import eventually, wait_prints, wait_reaches
from tests.lab.conftest import lab_name
from tests.lab.evpn.fabric import assert_talk
from tests.lab.observe.conftest import do, plait

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain
from plait.net.devices import wireguard
from plait.net.ovs.vswitch.types import USERSPACE
from plait.wire.internet import checksum

pytestmark = pytest.mark.slow

MTU_BYTES = 1350
"""Of the path between the borders. The networks have 1370, and 1300 fits."""
PROBE_PORT, WIREGUARD_PORT = 7000, 51000


class Side(NamedTuple):
    lab: Lab
    host: LabHost
    endpoint: Endpoint

    def address(self, prefix: str) -> str:
        return f"{prefix}.{self.host.index}"

    def ip(self, *lines: str) -> None:
        netns.ip_batch(lines, namespace=self.host.namespace)


class Sides(NamedTuple):
    one: Side
    two: Side

    @property
    def is_userspace(self) -> bool:
        return self.one.lab.settings.datapath == USERSPACE

    def pairs(self) -> list[tuple[Side, Side]]:
        return [(self.one, self.two), (self.two, self.one)]

    def move_to(self, prefix: str) -> None:
        """Restart both agents with border addresses in a prefix, and make them neighbours there."""
        for own, other in self.pairs():
            for neighbour in json.loads(plait(own.lab, "bgp list -o json")[1]):
                former = neighbour["neighbor"]
                do(own.lab, f"bgp add {other.address(prefix)} --as 65000", f"bgp remove {former}")
            do(own.lab, f"bgp add {other.address(prefix)} --as 65000")
            own.host.kill_agent(signal.SIGTERM)
            own.host.start_agent(border_address=own.address(prefix))

    def wait_healthy(self) -> None:
        for side in self:
            try:
                eventually(lambda side=side: plait(side.lab, "status")[0] == 0, "the cluster is healthy")
            except WaitedInVain as error:
                error.add_note(plait(side.lab, "status")[1])
                raise
        wait_reaches(self.one.endpoint, self.two.endpoint)


@pytest.fixture(scope="module")
def sides() -> Iterator[Sides]:
    with Lab.up(lab_name(), hosts=3, provider=True, cluster=True) as lab:
        url = f"sqlite://{lab.directory}/other.db"
        other = Lab(replace(lab.settings, store="sqlite", store_url=url, agents_store_url=url), lab.directory)
        made = []
        for cluster, name in ((lab, "h1"), (other, "h2")):
            host = cluster.host(name)
            host.start_agent()
            cluster.wait_ready(name)
            do(
                cluster,
                "network create web --vni 100 --subnet 10.1.0.0/24 --subnet fd00:1::/64",
                "network share web --target 65000:100",
            )
            addresses = (f"10.1.0.1{host.index}", f"fd00:1::1{host.index}")
            endpoint = cluster.endpoint(f"web-{name}", network="web", host=name, addresses=addresses)
            made.append(Side(cluster, host, endpoint))
        yield Sides(*made)
        other.close()


@pytest.fixture(scope="module")
def nics(sides: Sides) -> None:
    """A second NIC in each host, with an address in 10.97.0.0/24."""
    peer = f"peer name fabric mtu {MTU_BYTES} netns {sides.two.host.namespace}"
    sides.one.ip(f"link add name fabric mtu {MTU_BYTES} type veth {peer}")
    for side in sides:
        netns.configure(side.host.namespace, {}, checksums_off=["fabric"])
        side.ip(f"address add {side.address('10.97.0')}/24 dev fabric", "link set fabric up")


def bridge_nic(side: Side) -> None:
    """Follow the remedy for a second NIC, unless that is done."""
    if "br-fabric" not in side.host.switch.vsctl("list-br"):
        wait_prints(side.lab, "status", "then set br-fabric up")
        problems = json.loads(plait(side.lab, "status -o json")[1])["problems"]
        (problem,) = (problem for problem in problems if problem["code"] == "border-port")
        side.host.run("sh", "-c", problem["remedy"].removeprefix("run ").partition(", then")[0])
        own = f"{side.address('10.97.0')}/24"
        side.ip("address flush dev fabric", "link set fabric arp off")
        side.ip(f"address add {own} dev br-fabric", "link set br-fabric up")


def assert_large_packets_pass_or_are_answered(sides: Sides) -> None:
    fits_bytes = MTU_BYTES - 50
    for own, other in sides.pairs():
        assert own.endpoint.plug.mtu_bytes > fits_bytes
        for address, headers in ((other.endpoint.v4, 28), (other.endpoint.v6, 48)):
            ping = partial(own.endpoint.exec, "ping", "-c1", "-W2", "-Mdo", address, "-s")

            def is_answered(ping=ping, headers=headers, own=own, address=address) -> bool:
                with suppress(CommandError):
                    ping(str(fits_bytes - headers + 1))
                return f"mtu {fits_bytes}" in own.endpoint.exec("ip", "route", "get", address)

            forget_path_mtus(own.endpoint)
            eventually(is_answered, f"{own.endpoint.name} learns the MTU")
            ping(str(fits_bytes - headers))
        forget_path_mtus(own.endpoint)
    assert_talk(sides.one.endpoint, sides.two.endpoint)


def forget_path_mtus(endpoint: Endpoint) -> None:
    for version in ("-4", "-6"):
        endpoint.exec("ip", version, "route", "flush", "cache")


def arrives(sides: Sides, sender: LabHost, source: str, target: str) -> bool:
    """Return whether h1's endpoint gets a datagram of h2's endpoint, in VXLAN with these outer addresses."""
    one, two = sides.one.endpoint, sides.two.endpoint
    addresses = socket.inet_aton(two.v4) + socket.inet_aton(one.v4)
    header = struct.pack("!BBHIBBH", 0x45, 0, 28, 0, 64, socket.IPPROTO_UDP, 0) + addresses
    header = header[:10] + checksum(header).to_bytes(2, "big") + header[12:]
    frame = bytes.fromhex((one.mac + two.mac).replace(":", "") + "0800") + header
    vxlan = struct.pack("!II", 8 << 24, 100 << 8) + frame + struct.pack("!4H", 9, PROBE_PORT, 8, 0)
    udp = partial(socket.socket, type=socket.SOCK_DGRAM)
    with netns.inside(one.namespace, udp) as receiver, netns.inside(sender.namespace, udp) as wire:
        receiver.bind(("", PROBE_PORT))
        receiver.settimeout(0.5)
        wire.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        wire.bind((source, 0))
        for _ in range(4):
            wire.sendto(vxlan, (target, 4789))
            with suppress(TimeoutError):
                return receiver.recv(1) == b""
    return False


@pytest.mark.usefixtures("nics")
def test_a_second_nic_carries_the_border_and_no_other_address_takes_it(sides: Sides) -> None:
    one, two = sides
    do(one.lab, "bgp add 10.97.0.2 --as 65000")
    wait_prints(one.lab, "status", "if it expects 10.97.0.1, set option border_address to that")
    do(one.lab, "bgp remove 10.97.0.2")
    sides.move_to("10.97.0")
    for side in sides if sides.is_userspace else ():
        bridge_nic(side)
    sides.wait_healthy()
    assert_large_packets_pass_or_are_answered(sides)
    one.ip(f"address add 10.97.0.100/24 dev {'br-fabric' if sides.is_userspace else 'fabric'}")
    assert arrives(sides, two.host, "10.97.0.2", "10.97.0.1")
    assert not arrives(sides, two.host, "10.97.0.2", "10.97.0.100")
    assert not arrives(sides, two.host, "10.97.0.2", one.host.address)
    wait_prints(one.lab, f"why {two.endpoint.v4} {one.endpoint.name}", "behind VTEP 10.97.0.2")


@pytest.mark.usefixtures("nics")
def test_a_loopback_that_comes_late_carries_the_border_with_the_mtu_of_its_routes(sides: Sides) -> None:
    if sides.is_userspace and "br-fabric" not in sides.one.host.switch.vsctl("list-br"):
        sides.move_to("10.97.0")
        for side in sides:
            bridge_nic(side)
    sides.move_to("10.98.0")
    for own, other in sides.pairs():
        wait_prints(own.lab, "status", f"no device has its border address {own.address('10.98.0')}")
        own.ip("link set lo up", f"address add {own.address('10.98.0')} dev lo")
        # A fabric has several paths, but the userspace datapath takes routes with one.
        hops = f"via {other.address('10.97.0')}"
        if not sides.is_userspace:
            other.ip(f"address add 10.97.0.1{other.host.index}/24 dev fabric")
            hops = f"nexthop {hops} nexthop via 10.97.0.1{other.host.index}"
        own.ip(f"route add {other.address('10.98.0')} {hops}")
    for side in sides if sides.is_userspace else ():
        wait_prints(side.lab, "status", "move that address to the bridge whose NIC leads to the fabric")
        own_address = side.address("10.98.0")
        side.ip(f"address del {own_address}/32 dev lo", f"address add {own_address} dev br-fabric")
    sides.wait_healthy()
    assert_large_packets_pass_or_are_answered(sides)
    assert arrives(sides, sides.two.host, "10.98.0.2", "10.98.0.1")
    assert not arrives(sides, sides.two.host, "10.98.0.2", "10.97.0.1")


class Tunnel:
    """The operator's WireGuard between h1 and h2."""

    def __init__(self, sides: Sides) -> None:
        self._keys = {side.host.name: wireguard.new_key().strip() for side in sides}

    def device(self, side: Side) -> str:
        """Return its name, which is unique on the machine because `wireguard-go` needs that."""
        return f"site{side.host.index}-{side.host.services.namespace[-8:]}"

    def up(self, own: Side, other: Side) -> None:
        device = self.device(own)

        def make() -> None:
            wireguard.refuse_taken(WIREGUARD_PORT, "ListenPort")  # It waits for the former `wireguard-go`.
            wireguard.make(device)
            wireguard.set_device(device, key=self._keys[own.host.name], port=WIREGUARD_PORT)

        netns.inside(own.host.namespace, make)
        key = f"$(echo {self._keys[other.host.name]} | wg pubkey)"
        peer = f"{key} endpoint {other.host.address}:{WIREGUARD_PORT} allowed-ips 10.99.0.0/24"
        own.host.run("sh", "-c", f"wg set {device} peer {peer}")
        own.ip(
            f"address add {own.address('10.99.0')}/24 dev {device}", f"link set {device} mtu {MTU_BYTES} up"
        )

    def down(self, side: Side) -> None:
        netns.inside(side.host.namespace, partial(wireguard.remove, self.device(side)))


@pytest.fixture
def tunnel(sides: Sides) -> Iterator[Tunnel]:
    made = Tunnel(sides)
    yield made
    for side in sides:
        made.down(side)


def test_the_border_stays_inside_a_wireguard_device_and_returns_with_it(sides: Sides, tunnel: Tunnel) -> None:
    one, two = sides
    for pair in sides.pairs():
        tunnel.up(*pair)
    sides.move_to("10.99.0")
    sides.wait_healthy()
    assert_large_packets_pass_or_are_answered(sides)

    stranger = one.lab.host("h3")
    one.ip(f"link add name public up type veth peer name public netns {stranger.namespace}")
    netns.configure(one.host.namespace, {f"ipv4/conf/{device}/rp_filter": 0 for device in ("all", "public")})
    netns.ip_batch(["link set public up", "route add 10.99.0.1 dev public"], namespace=stranger.namespace)
    mac = one.host.run("cat", "/sys/class/net/public/address").strip()
    stranger.run("ip", "neigh", "replace", "10.99.0.1", "lladdr", mac, "dev", "public")
    assert arrives(sides, two.host, "10.99.0.2", "10.99.0.1")
    assert not arrives(sides, stranger, "10.99.0.2", "10.99.0.1")

    leaks = "add table ip t; add chain ip t c { type filter hook postrouting priority 500; }; add rule ip t c"
    one.host.run("nft", f"{leaks} oifname underlay ip daddr 10.99.0.2 counter")
    one.ip(f"link set {tunnel.device(one)} down")
    assert one.endpoint.ping(two.endpoint.v4, count=2, wait_s=1).lost == 2
    assert "counter packets 0 " in one.host.run("nft", "list table ip t")

    tunnel.down(one)
    wait_prints(one.lab, "status", "no device has its border address 10.99.0.1")
    wait_prints(two.lab, "status", "BGP neighbor 10.99.0.1 has no session")
    tunnel.up(one, two)
    sides.wait_healthy()
    tunnel.down(one)  # This time the sessions outlast it.
    tunnel.up(one, two)
    wait_reaches(one.endpoint, two.endpoint)

    one.host.restart_vswitchd()
    wait_reaches(one.endpoint, two.endpoint)
    one.host.kill_agent()
    assert one.endpoint.reaches(two.endpoint.v4)
    one.host.start_agent(border_address="10.99.0.1")
    sides.wait_healthy()

    do(one.lab, "bgp remove 10.99.0.2")
    state = partial(one.host.run, "sh", "-c", "nft list tables; ip link; ovs-vsctl show")
    eventually(lambda: "border" not in state(), "nothing of the border is left")
