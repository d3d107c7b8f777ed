"""A host without an agent is upgraded while its containers have Docker's gateway bridge. The order counts."""

import select
import signal
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import SERVE, page, says, start, status, taking

from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.pinger import Pinger
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from plait.net import conntrack, namespaces
from plait.net.vswitch.types import KERNEL

pytestmark = pytest.mark.slow

WITH_BRIDGE = "65159631"
"""The last release that gave containers the bridge."""
BRIDGE = "docker_gwbridge"
LINK_LOCAL = "169.254.77.1"
"""A server of the lab that stands in for a cloud's metadata service."""
LLDP = "01:80:c2:00:00:0e"
CLOSES_SHOP = "INPUT", "-p", "tcp", "--dport", "7070", "-j", "DROP"
UNGUARDED = {"udp", "gre", "tunnel", "link-local"}


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(WITH_BRIDGE, tmp_path_factory.mktemp("release"))


@contextmanager
def as_released(lab: Lab, release: Path) -> Iterator[None]:
    """The controllers and relays that start in the block are those of the release."""
    host = lab.host("h1")
    places = f"--ovsdb=unix:{host.switch.db_socket}", f"--plugins={host.directory / 'plugins'}"
    relay = [plait_command(), "docker", "relay", *places, f"--engine={host.docker_socket}"]
    where = {"journal": host.journal.path, "log": host.directory / "relay.log", "namespace": host.namespace}
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PYTHONPATH", str(release))
        patched.setattr(type(lab.pool), "start_relay", lambda *_: spawn(relay, name="h1/relay", **where))
        yield


def upgrade_relay(lab: Lab) -> None:
    lab.journal.process("h1/relay").kill(signal.SIGTERM)
    lab.pool.start_relay(lab.host("h1"))


def upgrade_controller(lab: Lab) -> None:
    lab.pool.kill("c1", signal.SIGTERM)
    lab.pool.start_controller("c1")
    # Open vSwitch waits up to 8 s before it calls again, and the relay may be back earlier.
    wait_until(
        lambda: any("h1" in controller.callers for controller in lab.pool.records().controllers.values()),
        "the switch has called by both protocols",
        timeout_s=60,
    )


@pytest.fixture(scope="module")
def lab(release: Path) -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, provider=True) as lab:
        lab.enable_host_uplink()
        netns.ip_batch([f"addr add {LINK_LOCAL}/32 dev lo"], namespace=lab.settings.fabric)
        with as_released(lab, release):
            lab.pool.start("h1", docker=True)
            lab.pool.add(lab.host("h2"))
            lab.pool.wait_settled("h1", "h2")
        lab.frontend.run(lambda intent: intent.groups.create("closed"))
        yield lab
        assert "Traceback" not in lab.pool.log("c1").read_text()


@pytest.fixture(scope="module")
def engine(lab: Lab) -> Engine:
    engine = start_engines([lab.host("h1")])["h1"]
    create_network("web", engine)
    create_network("inner", "--internal", engine)
    start(engine, "web", "open", "--restart=always", "-p8080:80", command=(*SERVE, "80"))
    engine.docker("network", "connect", "inner", "open")
    start(engine, "web", "closed", "--restart=always", "-lplait.groups=closed")
    start(engine, "inner", "inner", "--restart=always")
    create_network("chosen", "--opt=plait.gateway=docker", engine)
    start(engine, "chosen", "chosen", "--restart=always")
    create_network("blue", engine)
    start(engine, "blue", "blue", "--restart=always")
    return engine


def has_egress(engine: Engine, container: str) -> bool:
    return bool(says(engine, "exec", container, "ping", "-c", "1", "-W", "1", FAR_V4))


def is_published(lab: Lab) -> bool:
    return bool(page(lab.provider.far, f"{lab.host('h1').address}:8080"))


def socket_in(engine: Engine, container: str, *kind: int) -> socket.socket:
    return namespaces.inside(engine.namespaces()[container], lambda: socket.socket(*kind))


def has_received(server: socket.socket, text: bytes) -> bool:
    try:
        while text not in server.recv(2048, socket.MSG_DONTWAIT):
            pass
    except BlockingIOError:
        return False
    return True


@cache
def tunnel_port(lab: Lab) -> int:
    """A host has that record only while a controller drives it."""
    return lab.frontend.run(lambda intent: intent.hosts.get("h1")).live.vxlan_port


def passing(lab: Lab, engine: Engine, container: str) -> set[str]:
    """Return the kinds of packets that arrive outside, once the last one has: a plain datagram."""
    udp, gre = (socket.AF_INET, socket.SOCK_DGRAM), (socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_GRE)
    # The host can translate only one container's GRE to a server at a time.
    # Other entries stay, because a ping that is under way would lose its reply.
    netns.inside(
        lab.host("h1").namespace,
        lambda: conntrack.delete_of_host(lambda connection: connection.protocol == socket.IPPROTO_GRE),
    )
    packet, servers = b"\0\0\x08\0hello", {}
    with ExitStack() as stack:
        for name, kind, namespace, address in (
            ("gre", gre, lab.provider.far, (FAR_V4, 0)),
            ("tunnel", udp, lab.provider.far, (FAR_V4, tunnel_port(lab))),
            ("link-local", udp, lab.settings.fabric, (LINK_LOCAL, 7000)),
            ("udp", udp, lab.provider.far, (FAR_V4, 7000)),
        ):
            servers[name] = stack.enter_context(
                netns.inside(namespace, lambda kind=kind: socket.socket(*kind))
            )
            servers[name].bind(address)
            stack.enter_context(socket_in(engine, container, *kind)).sendto(packet, address)
        select.select([servers["udp"]], [], [], 30)
        return {name for name, server in servers.items() if has_received(server, packet)}


def on_bridge(engine: Engine, container: str) -> tuple[str, str]:
    """Return the MAC and the address that Docker has given a container on its bridge."""
    id = engine.ask("GET", f"/containers/{container}/json")["Id"]
    member = engine.ask("GET", f"/networks/{BRIDGE}")["Containers"][id]
    return member["MacAddress"], member["IPv4Address"].partition("/")[0]


def wire_of(engine: Engine, container: str) -> socket.socket:
    """Return a packet socket on a container's interface to the bridge."""
    route = engine.docker("exec", container, "ip", "route", "get", FAR_V4).split()
    wire = socket_in(engine, container, socket.AF_PACKET, socket.SOCK_RAW)
    wire.bind((route[route.index("dev") + 1], 3))  # ETH_P_ALL
    return wire


def packed(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def announcement(mac: str, ip: str, *, to: str = "ff:ff:ff:ff:ff:ff") -> bytes:
    """Return a gratuitous ARP request."""
    sender = packed(mac) + socket.inet_aton(ip)
    return packed(to) + packed(mac) + struct.pack("!HHHBBH", 0x806, 1, 0x800, 6, 4, 1) + sender + sender


def check_takes_no_traffic(lab: Lab, engine: Engine, thief: str, owner: str) -> None:
    """Send each kind of forged frame, and then a datagram of the host's to the owner's address."""
    own_mac, (mac, ip) = on_bridge(engine, thief)[0], on_bridge(engine, owner)
    forgeries = {
        b"by ARP": announcement(own_mac, ip),
        b"by its MAC": announcement(mac, ip),
        b"by a frame to the bridge itself": announcement(mac, ip, to=LLDP),
    }
    host = netns.inside(lab.host("h1").namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
    with host, wire_of(engine, thief) as stolen, wire_of(engine, owner) as delivered:
        assert has_egress(engine, owner)
        for text, frame in forgeries.items():
            stolen.send(frame)
            host.sendto(text, (ip, 7000))
            assert not has_received(stolen, text)
            wait_until(lambda text=text: has_received(delivered, text), f"the owner receives {text!r}")
        lab.host("h1").run("ip", "link", "set", BRIDGE, "type", "bridge", "fdb_flush")
        host.sendto(b"flooded", (ip, 7000))
        wait_until(lambda: has_received(delivered, b"flooded"), "the owner receives its datagram")
        assert not has_received(stolen, b"flooded")


def check_only_one_is_open(lab: Lab, engine: Engine) -> None:
    wait_until(lambda: is_published(lab) and has_egress(engine, "open"), "it is open", timeout_s=60)
    for container in ("closed", "inner"):
        assert engine.docker("exec", container, "cat", "/proc/net/dev").count("eth") == 1
        assert not has_egress(engine, container)


def test_the_upgrade_loses_no_ping_and_opens_nothing(lab: Lab, engine: Engine) -> None:
    check_only_one_is_open(lab, engine)
    start(engine, "web", "shop", "-lplait.service=shop:80", command=(*SERVE, "80"))
    wait_until(lambda: taking(lab, "shop"), "the service exists", timeout_s=60)
    lab.host("h1").run(plait_command(), "publish", "--service=shop", "7070:80")
    lab.host("h1").run("iptables", "-I", *CLOSES_SHOP)
    peer = lab.endpoint("peer", network="web", host="h2")
    wait_until(
        lambda: says(engine, "exec", "open", "ping", "-c1", "-W1", peer.address),
        "the tunnel works",
        timeout_s=60,
    )
    # The userspace datapath can lose a tunnelled packet whenever a link changes, and so at each start.
    targets = [FAR_V4, peer.address] if lab.settings.datapath == KERNEL else [FAR_V4]
    pings = Pinger(str(engine.namespaces()["open"]), targets, interval_s=0.025).start()
    try:
        upgrade_relay(lab)
        start(engine, "web", "between")
        wait_until(lambda: passing(lab, engine, "between") == {"udp"}, "it has egress", timeout_s=60)
        upgrade_controller(lab)
        wait_until(lambda: "'open' still uses" in status(lab), "the notice is there", timeout_s=60)
        start(engine, "web", "later", "-p8081:80", command=(*SERVE, "80"))
        assert pings.wait_answered(8)
    finally:
        report = pings.stop(wait_s=10)
    assert report.lost == 0, report
    assert has_egress(engine, "later")
    assert page(lab.provider.far, f"{lab.host('h1').address}:8081")
    assert engine.docker("exec", "later", "cat", "/proc/net/dev").count("eth") == 1
    check_only_one_is_open(lab, engine)
    assert (passing(lab, engine, "between"), passing(lab, engine, "chosen")) == ({"udp"}, UNGUARDED)


def test_a_port_of_all_hosts_stays_closed_until_the_firewall_admits_it(lab: Lab, engine: Engine) -> None:
    at = f"{lab.host('h1').address}:7070"
    engine.docker("rm", "--force", "shop")
    start(engine, "web", "shop-2", "-lplait.service=shop:80", command=(*SERVE, "80"))
    wait_until(lambda: taking(lab, "shop") == {"shop-2"}, "it is the backend", timeout_s=60)
    wait_until(lambda: "7070/tcp is older" in status(lab), "it is reported", timeout_s=60)
    assert not page(lab.provider.far, at)
    lab.host("h1").run("iptables", "-D", *CLOSES_SHOP)
    wait_until(lambda: page(lab.provider.far, at), "it answers", timeout_s=60)


def test_a_group_closes_a_running_container_and_no_other(lab: Lab, engine: Engine) -> None:
    start(engine, "web", "other")
    lab.frontend.run(lambda intent: intent.groups.set("closed", containers=("open",)))
    wait_until(lambda: not is_published(lab) and not has_egress(engine, "open"), "it is closed", timeout_s=60)
    assert has_egress(engine, "other")
    lab.frontend.run(lambda intent: intent.groups.set("closed", containers=()))
    for port in lab.frontend.run(lambda intent: intent.ports.list()):
        if port.workload == "open":
            lab.frontend.run(lambda intent, id=port.id: intent.ports.set(id, groups=()))
    wait_until(lambda: is_published(lab), "it is open again", timeout_s=60)


def test_the_other_users_of_the_bridge_are_not_guarded(lab: Lab, engine: Engine) -> None:
    start(engine, BRIDGE, "foreign")
    assert passing(lab, engine, "blue") == {"udp"}
    assert passing(lab, engine, "chosen") == passing(lab, engine, "foreign") == UNGUARDED
    engine.docker("network", "connect", "chosen", "blue")
    wait_until(lambda: passing(lab, engine, "blue") == UNGUARDED, "the option counts", timeout_s=60)
    engine.docker("network", "disconnect", "chosen", "blue")
    wait_until(lambda: passing(lab, engine, "blue") == {"udp"}, "it is guarded again", timeout_s=60)


@pytest.mark.parametrize(("thief", "owner"), [("blue", "open"), ("blue", "chosen"), ("chosen", "open")])
def test_a_container_takes_no_traffic_of_another(lab: Lab, engine: Engine, thief: str, owner: str) -> None:
    check_takes_no_traffic(lab, engine, thief, owner)


def test_a_container_sends_only_ipv4_from_its_own_address(lab: Lab, engine: Engine) -> None:
    (mac, ip), (_, other_ip) = on_bridge(engine, "blue"), on_bridge(engine, "chosen")
    host = netns.inside(lab.host("h1").namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
    host.bind((BRIDGE, 3))
    ethernet = host.getsockname()[4] + packed(mac)
    ipv6 = struct.pack("!HIHBB32x", 0x86DD, 6 << 28, 5, 59, 255)
    tagged = struct.pack("!HH", 0x8100, 0) + announcement(mac, other_ip)[12:]
    with host, wire_of(engine, "blue") as wire:
        for packet in (ipv6, tagged):
            wire.send(ethernet + packet + b"hello")
        for source, text in ((other_ip, b"hello"), (ip, b"last")):
            with socket_in(engine, "blue", socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                client.bind((source, 0))
                client.sendto(text, (FAR_V4, 7000))
        host.settimeout(30)
        while b"last" not in (frame := host.recv(2048)):
            assert b"hello" not in frame


def test_a_frame_to_the_bridge_itself_carries_no_packet_to_the_host(lab: Lab, engine: Engine) -> None:
    host = lab.host("h1")
    host.run(
        "sh",
        "-c",
        "echo 0 | tee /proc/sys/net/ipv4/conf/all/rp_filter /proc/sys/net/ipv4/conf/veth*/rp_filter",
    )
    server = netns.inside(host.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
    client = socket_in(engine, "blue", socket.AF_INET, socket.SOCK_DGRAM)
    with server, client, wire_of(engine, "blue") as wire:
        server.bind((host.address, 7000))
        server.settimeout(30)
        wire.settimeout(30)
        client.sendto(b"first", (host.address, 7000))
        assert server.recv(16) == b"first"
        while not (frame := wire.recv(2048)).endswith(b"first"):
            pass
        headers = frame[6:40] + bytes(2)  # Without the destination's MAC, and with no checksum of UDP.
        wire.send(packed(LLDP) + headers + b"wrong")
        wire.send(frame[:6] + headers + b"right")
        assert server.recv(16) == b"right"


def test_the_rules_return_after_a_flush(lab: Lab, engine: Engine) -> None:
    host = lab.host("h1")
    host.run("nft", "; ".join(f"delete table {family} plait-relay" for family in ("bridge", "inet", "arp")))
    wait_until(lambda: host.run("nft", "list tables").count("plait-relay") == 3, "they return", timeout_s=60)
    assert passing(lab, engine, "open") == {"udp"}


def test_a_new_port_is_closed_until_the_relay_has_bound_it(lab: Lab, engine: Engine) -> None:
    """Docker replaces a container's port after a visit to another bridge, and needs no plugin for that."""
    host = lab.host("h1")
    assert passing(lab, engine, "blue") == {"udp"}
    engine.docker("network", "create", "visited")
    engine.docker("network", "connect", "visited", "blue")
    wait_until(
        lambda: "0x00000000 drop" in host.run("nft", "list table arp plait-relay"), "a port is awaited"
    )
    lab.pool.kill("c1", signal.SIGTERM)
    lab.journal.process("h1/relay").kill()
    engine.docker("network", "disconnect", "visited", "blue")
    assert not has_egress(engine, "blue")
    for owner in ("open", "chosen"):
        check_takes_no_traffic(lab, engine, "blue", owner)

    lab.pool.start_relay(host)  # It needs no controller.
    wait_until(lambda: has_egress(engine, "blue"), "the port is bound", timeout_s=60)
    assert passing(lab, engine, "blue") == passing(lab, engine, "open") == {"udp"}
    assert passing(lab, engine, "chosen") == UNGUARDED
    lab.pool.start_controller("c1")
    lab.pool.wait_settled("h1")


def test_the_bridge_leads_to_no_other_tenant(lab: Lab, engine: Engine) -> None:
    host = lab.host("h1")
    host.run("iptables", "-I", "FORWARD", "-j", "ACCEPT")  # Docker's own rules must not be needed.
    assert has_egress(engine, "open")
    for neighbour in ("blue", "chosen"):
        _, address = on_bridge(engine, neighbour)
        host.run("ping", "-c", "1", "-W", "10", address)
        assert not says(engine, "exec", "open", "ping", "-c", "1", "-W", "1", address)
    host.run("iptables", "-D", "FORWARD", "-j", "ACCEPT")


def test_a_restart_does_not_evade_a_rule_for_the_bridge(lab: Lab, engine: Engine) -> None:
    rule = "DOCKER-USER", "-i", BRIDGE, "-d", FAR_V4, "-j", "DROP"
    lab.host("h1").run("iptables", "-I", *rule)
    engine.docker("restart", "between")
    start(engine, "web", "recreated")
    assert not has_egress(engine, "between")
    assert not has_egress(engine, "recreated")
    wait_until(lambda: "misses the host uplink" in status(lab), "the rule is reported", timeout_s=60)
    lab.host("h1").run("iptables", "-D", *rule)
    engine.docker("restart", "between", "recreated")
    assert has_egress(engine, "between")
    assert has_egress(engine, "recreated")


def test_a_restart_of_docker_ends_the_guard_and_opens_nothing(lab: Lab, engine: Engine) -> None:
    engine.kill_dockerd(signal.SIGTERM)
    engine.start_dockerd()
    check_only_one_is_open(lab, engine)
    wait_until(
        lambda: "plait-relay" not in lab.host("h1").run("nft", "list tables"), "they end", timeout_s=60
    )
    assert passing(lab, engine, "chosen") == UNGUARDED
    engine.docker("rm", "--force", "closed")
    start(engine, "web", "closed", "-lplait.groups=closed")
    assert has_egress(engine, "closed")


def test_the_other_order_and_a_downgrade_give_containers_their_egress_back(release: Path) -> None:
    with Lab.up(lab_name(), hosts=2, provider=True) as lab:
        lab.enable_host_uplink()
        with as_released(lab, release):
            lab.pool.start("h1", docker=True)
            lab.pool.add(lab.host("h2"))
            lab.pool.wait_settled("h1", "h2")
        engine = start_engines([lab.host("h1")])["h1"]
        create_network("web", engine)
        start(engine, "web", "earlier")
        upgrade_controller(lab)
        wait_until(lambda: "relay of this host is too old" in status(lab), "it is reported", timeout_s=60)
        start(engine, "web", "later")
        with pytest.raises(CommandError, match="upgrade Plait there"):
            start(engine, "web", "published", "-p8080:80")
        assert has_egress(engine, "earlier")
        upgrade_relay(lab)
        wait_until(lambda: has_egress(engine, "later"), "it has egress", timeout_s=60)
        assert has_egress(engine, "earlier")

        host = lab.host("h1")
        lab.journal.process("h1/relay").kill(signal.SIGTERM)
        host.run(plait_command(), "docker", "relay", "--remove", f"--state-dir={host.directory / 'state'}")
        lab.pool.kill("c1", signal.SIGTERM)
        with as_released(lab, release):
            lab.pool.start_controller("c1")
            lab.pool.start_relay(host)
        engine.docker("restart", "later")
        wait_until(lambda: has_egress(engine, "later"), "it has the bridge", timeout_s=60)
