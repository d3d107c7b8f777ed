"""A running cluster with plain tunnels moves into the mesh. The tests go on from each other."""

import signal
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.conftest import assert_encrypted
from tests.lab.mesh.devices import address_of
from tests.lab.mesh.rotating import PATIENCE_S, command, lossless, rotate
from tests.lab.mesh.test_mesh import receiver
from tests.lab.outside.north_south import FAR, Tenant
from tests.lab.outside.ways import external
from tests.support.traffic import crafted
from tests.support.traffic.capture import Capture
from tests.support.traffic.wire import Wire

from plait.agent.api.calls import CallFailed
from plait.intent.cluster.mesh_keys import obstacle
from plait.lab import netns
from plait.lab.fabric import BRIDGE
from plait.lab.host import UNDERLAY_BRIDGE
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.entities import Transport
from plait.model.underlay.mesh import MIGRATION_COMPONENT
from plait.model.underlay.tunnels import DEFAULT_PORTS
from plait.net.ovs.vswitch.types import KERNEL

pytestmark = pytest.mark.slow

OPTIONS: dict[str, str | int] = {"reach": "watch,gossip", "lease_ttl_s": 60}
LARGEST_BYTES = 1450 - 28


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3) as lab:
        lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


def test_hosts_move_into_the_mesh_without_a_loss_and_then_drop_plain_tunnels(lab: Lab) -> None:
    one, two, *_ = lab.endpoints().values()
    assert takes_plain_tunnel(lab)
    lab.frontend.run(lambda intent: intent.hosts.create("away"))
    # Any new device costs the userspace datapath of Open vSwitch 3.1 some milliseconds (docs/design).
    with lossless(lab, size_bytes=LARGEST_BYTES, excused=0 if lab.settings.datapath == KERNEL else 50):
        stream = TcpStream(one.namespace, two.namespace, two.v4, chunk_bytes=20_000, interval_s=0.1).start()
        restart(lab, "h1", encryption="migrate")
        wait_for_report(lab, 'to start with encryption = "migrate"')
        restart(lab, *list(lab.hosts)[1:], encryption="migrate")
        wait_for_report(lab, "waiting for 1 dead host (away)")
    with lossless(lab, size_bytes=LARGEST_BYTES):
        lab.frontend.run(lambda intent: intent.hosts.delete("away"))
        wait_until(lambda: is_sealed(lab), "all hosts are sealed", timeout_s=PATIENCE_S)
        lab.wait_ready(*lab.hosts)
        capture = Capture.start(lab)
        assert stream.wait_received(500_000, timeout_s=PATIENCE_S)
    assert stream.stop().whole
    assert_encrypted(lab, capture.stop(), device=UNDERLAY_BRIDGE)
    assert not takes_plain_tunnel(lab)


def test_keys_change_while_packets_travel_in_fragments(lab: Lab) -> None:
    with lossless(lab, size_bytes=LARGEST_BYTES):
        rotate(lab, *lab.hosts)
    wait_until(
        lambda: "the largest packets in fragments" in command(lab, "status"), "status says what is slow"
    )


def test_a_host_that_turns_encryption_off_does_not_open_the_others(lab: Lab) -> None:
    lab.host("h3").kill_agent()  # After a clean stop, gossip would keep its former record for minutes.
    lab.host("h3").start_agent(**OPTIONS, encryption="off")
    restart(lab, "h1", encryption="migrate")
    wait_for_report(lab, "(h3) can't be reached", of="encryption")
    assert not takes_plain_tunnel(lab)
    restart(lab, "h3", encryption="migrate")
    wait_until(lambda: is_sealed(lab), "the host has followed", timeout_s=PATIENCE_S)


def test_the_mtu_sinks_with_the_value_wireguard(lab: Lab) -> None:
    restart(lab, *lab.hosts, encryption="wireguard")
    lab.wait_ready(*lab.hosts, timeout_s=PATIENCE_S)
    assert lab.endpoint("new", network="blue", host="h1").plug.mtu_bytes == 1370
    with lossless(lab, size_bytes=1370 - 28):
        assert is_sealed(lab)


def test_a_gateway_host_stays_in_use_while_its_agent_is_stopped_and_its_client_moves_first() -> None:
    """BFD then arrives from another address than the one that the gateway host announces."""
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents(timeout_s=PATIENCE_S, **OPTIONS)
        end = Tenant(lab, external(lab), hosts=("h1",)).endpoint("h2")
        lab.frontend.run(lambda intent: intent.hosts.create("away"))
        restart(lab, *lab.hosts, encryption="migrate")
        wait_for_report(lab, "(away)")
        wait_for_report(lab, "(away)", host="h2")
        wait_until(lambda: end.ping(FAR[4], count=1).lost == 0, "the way out is open")
        qdiscs = mesh_qdiscs(lab)
        pings = Pinger(end.namespace, [FAR[4]], interval_s=0.02).start()
        lab.host("h1").kill_agent(signal.SIGTERM)
        lab.frontend.run(lambda intent: intent.hosts.delete("away"))
        wait_until(lambda: address_of(lab, lab.host("h2")).startswith("198.19.0."), "h2 has moved")
        lab.host("h1").start_agent(**OPTIONS, encryption="migrate")
        wait_until(lambda: is_sealed(lab), "all hosts are sealed", timeout_s=PATIENCE_S)
        lab.wait_ready(*lab.hosts)
        assert pings.wait_answered(100)
        assert pings.stop(wait_s=5).lost_at_s == ()
        assert mesh_qdiscs(lab) == qdiscs, "a new qdisc drops packets for 2 ms, which most pings miss"


def mesh_qdiscs(lab: Lab) -> list[str]:
    return [line for line in lab.host("h1").run("tc", "qdisc", "show").splitlines() if " dev mesh-" in line]


def restart(lab: Lab, *hosts: str, encryption: str) -> None:
    for name in hosts:
        lab.host(name).kill_agent(signal.SIGTERM)
        lab.host(name).start_agent(**OPTIONS, encryption=encryption)


def wait_for_report(lab: Lab, text: str, *, of: str = MIGRATION_COMPONENT, host: str = "h1") -> None:
    def is_reported() -> bool:
        with suppress(CallFailed):
            return text in lab.host(host).ask("status")["components"].get(of, "")
        return False

    wait_until(is_reported, f"{host} reports {text}", timeout_s=PATIENCE_S)


def is_sealed(lab: Lab) -> bool:
    return not any(map(obstacle, lab.frontend.run(lambda intent: intent.hosts.list())))


def takes_plain_tunnel(lab: Lab) -> bool:
    """Return whether h1 delivers a tunnel that comes from the lab's fabric, to any of its addresses."""
    (one, two, *_), host, other = lab.endpoints().values(), lab.host("h1"), lab.host("h2")
    vni = lab.frontend.run(lambda intent: intent.networks.get("blue")).vni
    mac = host.run("cat", f"/sys/class/net/{UNDERLAY_BRIDGE}/address").strip()
    sender = other.run("cat", f"/sys/class/net/{UNDERLAY_BRIDGE}/address").strip()
    wait_until(lambda: two.ping(one.v4, count=1).lost == 0, "the endpoints reach each other")
    with (
        netns.inside(one.namespace, receiver) as there,
        netns.inside(two.namespace, receiver) as honest,
        Wire(lab.settings.fabric, BRIDGE) as wire,
    ):
        port = there.getsockname()[1]
        inner = crafted.udp((two.mac, two.v4), (one.mac, one.v4), b"plain", dport=port)
        vxlan = (8 << 56 | vni << 8).to_bytes(8, "big") + inner
        for source, to in ((other.address, host.address), (address_of(lab, other), address_of(lab, host))):
            wire.send(crafted.udp((sender, source), (mac, to), vxlan, dport=DEFAULT_PORTS[Transport.VXLAN]))
        assert two.ping(one.v4).received
        honest.sendto(b"the end", (one.v4, port))
        return there.recv(100) == b"plain"
