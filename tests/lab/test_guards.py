"""Frames have budgets without the fast path: in the kernel's datapath, or else in the userspace one."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from socket import SOCK_DGRAM

import pytest
from tests.lab.conftest import lab_name
from tests.lab.test_shares import dropped, warnings
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.features.fastpath.bpf.guard import LEASE_S
from plait.features.fastpath.bpf.libbpf import LIBRARY
from plait.features.fastpath.bpf.programs import is_taken_by_kernel
from plait.intent import PortSpec
from plait.lab.answering import UDP_PORT, Answering, client_socket
from plait.lab.endpoint import Endpoint
from plait.lab.host import plait_command
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until

RATE = 2 if uses_kernel_datapath() else 20
"""The option, with which a port has 20 first packets a second."""
FIRST, FOREIGN = "flood_of_first_packets", "flood_of_foreign"


@contextmanager
def guarded_lab() -> Iterator[Lab]:
    if not is_taken_by_kernel():
        pytest.skip("this kernel takes no programs")
    with Lab.up(lab_name(), hosts=1, fast_path=False) as lab:
        lab.start_agents(port_first_packets_per_s=RATE)
        lab.network("net", "10.0.0.0/24", "fd00:10::/64")
        yield lab


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with guarded_lab() as lab:
        yield lab


@pytest.fixture
def own_lab() -> Iterator[Lab]:
    with guarded_lab() as lab:
        yield lab


def start_agent(lab: Lab, **options: int) -> None:
    lab.start_agents(**options)
    wait_until(
        lambda: "switch flows" in lab.host("h1").ask("status")["components"], "the switch is connected"
    )


def ends(lab: Lab, *names: str) -> list[Endpoint]:
    return [lab.endpoint(name, network="net", host="h1") for name in names]


def openings(own: tuple[str, str], to: tuple[str, str]) -> list[bytes]:
    return [crafted.syn(own, to, sport=1024 + number, dport=9) for number in range(100)]


def flood(noisy: Endpoint, peer: Endpoint, reason: str = FIRST, frames: list[bytes] | None = None) -> None:
    """Send frames until more of them are dropped."""
    frames, before = frames or openings((noisy.mac, noisy.v4), (peer.mac, peer.v4)), dropped(noisy, reason)

    def is_dropped() -> bool:
        wire.send(*frames)
        return dropped(noisy, reason) > before

    with Wire(noisy.namespace) as wire:
        wait_until(is_dropped, "the flood is dropped")


def programs_at(end: Endpoint) -> str:
    return "".join(
        end.host.run("tc", "filter", "show", "dev", end.device, way) for way in ("ingress", "egress")
    )


def state_of(lab: Lab) -> str:
    (host,) = lab.frontend.run(lambda intent: intent.hosts.list())
    return host.live.budgets if host.live else ""


def test_a_flood_ends_before_the_switch_but_answers_pass(lab: Lab) -> None:
    noisy, client = ends(lab, "noisy", "client")
    wait_until(lambda: client.reaches(noisy.v4) and client.reaches(noisy.v6), "they know each other")
    flood(noisy, client)
    flood(noisy, client, frames=openings((noisy.mac, noisy.v6), (client.mac, client.v6)))
    with Answering(noisy), Wire(client.namespace) as wire:
        for port, address in zip(range(2000, 2010), (noisy.v4, noisy.v6) * 5, strict=True):
            own = client.v6 if ":" in address else client.v4
            flood(noisy, client)
            wire.send(crafted.udp((client.mac, own), (noisy.mac, address), b"?", sport=port, dport=UDP_PORT))
            wire.until(lambda frame: frame.endswith(b"noisy ?"))
    assert state_of(lab) == "on"


def test_the_guard_returns_after_another_program_has_removed_it(lab: Lab) -> None:
    (noisy,) = ends(lab, "stripped")
    wait_until(lambda: "guard" in programs_at(noisy), "the device has the guard")
    noisy.host.run("tc", "qdisc", "del", "dev", noisy.device, "clsact")
    (peer,) = ends(lab, "later")  # A new port wakes the agent before the lease does.
    wait_until(lambda: "guard" in programs_at(noisy), "the device has the guard again")
    flood(noisy, peer)


@pytest.mark.slow
def test_frames_of_a_subport_count_against_its_parent(lab: Lab) -> None:
    parent, peer = ends(lab, "parent", "peer")
    spec = PortSpec(network="net", parent=str(parent.record.port), vlan=7)
    subport = lab.frontend.run(lambda intent: intent.ports.create(spec))
    lab.frontend.run(lambda intent: intent.ports.wait_up(subport, timeout_s=20))
    frames = openings((subport.mac, subport.ips[0]), (peer.mac, peer.v4))
    tagged = [frame[:12] + b"\x81\0\0\7" + frame[12:] for frame in frames]
    flood(parent, peer, FIRST, tagged)
    assert dropped(parent, FOREIGN) == 0
    lab.frontend.run(lambda intent: intent.ports.delete(subport.id))
    flood(parent, peer, FOREIGN, tagged)


@pytest.mark.slow
def test_the_guard_outlasts_a_new_device_and_a_restart_of_the_switch_but_not_its_port(lab: Lab) -> None:
    noisy, peer = ends(lab, "lasting", "its-peer")
    flood(noisy, peer)
    noisy.host.restart_vswitchd()
    wait_until(lambda: peer.reaches(noisy.v4), "the switch is back")
    flood(noisy, peer)
    noisy.relink(noisy.host)
    noisy.configure(noisy.plug)
    wait_until(lambda: "guard" in programs_at(noisy), "the new device has the guard")
    wait_until(lambda: peer.reaches(noisy.v4), "the port is up again")
    flood(noisy, peer)
    lab.frontend.run(lambda intent: intent.ports.delete(str(noisy.record.port)))
    wait_until(lambda: not programs_at(noisy), "the device has no program")


@pytest.mark.slow
def test_running_flows_lose_nothing_when_the_agent_restarts(own_lab: Lab) -> None:
    client, server = ends(own_lab, "client", "server")
    host, rounds = client.host, count()

    def talk() -> None:
        text = b"%d" % next(rounds)
        for each in flows:
            each.sendto(text, (server.v4, UDP_PORT))
            assert each.recv(64) == b"server " + text

    host.kill_agent()
    start_agent(own_lab, port_first_packets_per_s=0)
    wait_until(lambda: not programs_at(client) + programs_at(server), "no device has a program")
    assert state_of(own_lab) == "off"
    flows = [client_socket(client, server.v4, SOCK_DGRAM) for _ in range(200)]
    with Answering(server):
        for _ in ("an upgrade", "a restart"):
            talk()
            host.kill_agent()
            talk()
            start_agent(own_lab, port_first_packets_per_s=RATE)
            flood(client, server)  # The new guard is at work, and the budget is spent.
        talk()
    for each in flows:
        each.close()


@pytest.mark.slow
def test_new_flows_are_free_until_a_second_project_comes_and_status_names_drops(own_lab: Lab) -> None:
    own_lab.host("h1").kill_agent()
    start_agent(own_lab)
    noisy, peer = ends(own_lab, "noisy", "peer")
    wait_until(lambda: "guard" in programs_at(noisy), "the device has the guard")
    burst = openings((noisy.mac, noisy.v4), (peer.mac, peer.v4)) * 600
    with Wire(noisy.namespace) as wire:
        wire.send(*burst)
    assert dropped(noisy, FIRST) == 0
    with own_lab.frontend.in_project("other"):
        own_lab.network("net", "10.1.0.0/24")
        ends(own_lab, "stranger")
    flood(noisy, peer, frames=burst)
    said = f"{FIRST} has dropped frames of 1 port (noisy)"
    wait_until(lambda: said in warnings(own_lab), "the status names the port", timeout_s=60)


@pytest.mark.slow
def test_ports_of_a_project_share_a_budget(own_lab: Lab) -> None:
    own_lab.host("h1").kill_agent()
    start_agent(own_lab, project_first_packets_per_s=1)
    noisy, peer = ends(own_lab, "noisy", "peer")
    with own_lab.frontend.in_project("other"):
        own_lab.network("net", "10.1.0.0/24")
        ends(own_lab, "stranger")
    # Five frames for each look at the counters are far below the port's own rate.
    flood(noisy, peer, frames=openings((noisy.mac, noisy.v4), (peer.mac, peer.v4))[:5])


@pytest.mark.slow
def test_a_device_with_the_qdisc_ingress_works_without_budgets_and_is_named(own_lab: Lab) -> None:
    policed, peer = ends(own_lab, "policed", "peer")
    wait_until(lambda: "guard" in programs_at(policed), "the device has the guard")
    policed.host.kill_agent()
    policed.host.run("tc", "qdisc", "del", "dev", policed.device, "clsact")
    policed.host.run("tc", "qdisc", "add", "dev", policed.device, "ingress")
    start_agent(own_lab, port_first_packets_per_s=RATE)
    wait_until(lambda: f"not at device {policed.device}" in state_of(own_lab), "the host names the device")
    assert policed.reaches(peer.v4)
    assert not programs_at(policed)
    flood(peer, policed)
    policed.host.run("tc", "qdisc", "del", "dev", policed.device, "ingress")
    wait_until(lambda: state_of(own_lab) == "on", "the device has the guard again", timeout_s=LEASE_S)


@pytest.mark.slow
def test_a_host_that_can_not_load_programs_works_and_says_so(own_lab: Lab, tmp_path: Path) -> None:
    host = own_lab.host("h1")
    host.kill_agent()
    (tmp_path / LIBRARY).touch()
    with pytest.MonkeyPatch.context() as broken:
        broken.setenv("LD_LIBRARY_PATH", str(tmp_path))
        host.start_agent()
    own_lab.wait_ready("h1")
    one, other = ends(own_lab, "one", "other")
    assert one.reaches(other.v4)
    assert state_of(own_lab).startswith("off: eBPF can't be loaded")
    assert "h1: open to floods" in host.run(plait_command(), "status")
    examined = host.run("sh", "-c", f"{plait_command()} doctor --config {host.agent_options} || true")
    assert "a flood can slow other ports" in examined
