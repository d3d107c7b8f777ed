"""Encrypted hosts go on when their network, their store or their options change."""

import signal
import socket
from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.conftest import PORT
from tests.lab.mesh.devices import at_device

from plait.agent.api.calls import CallFailed
from plait.lab import netns
from plait.lab.errors import LabError
from plait.lab.host import UNDERLAY_LINK, LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Transport
from plait.net.devices import wireguard
from plait.net.transport.sockets import in_use
from plait.store import keys

pytestmark = pytest.mark.slow

OPTIONS = {"lease_ttl_s": 2, "reach_grace_s": 6}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Two hosts with an etcd, and an endpoint each."""
    with Lab.up(lab_name(), hosts=2, store="etcd", encryption=True) as lab:
        lab.start_agents(**OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


def test_networks_follow_the_mtu_between_hosts(lab: Lab) -> None:
    netns.ip_batch([f"link set {UNDERLAY_LINK} mtu 1380"], namespace=lab.host("h2").namespace)
    wait_until(lambda: mtus(lab) == {1250}, "the smallest MTU counts")
    netns.ip_batch([f"link set {UNDERLAY_LINK} mtu 1500"], namespace=lab.host("h2").namespace)
    wait_until(lambda: mtus(lab) == {1370}, "the MTU has risen again")


def test_ipv6_works_over_a_narrow_underlay_and_is_reported_below_it(lab: Lab) -> None:
    def set_mtu(mtu_bytes: int) -> None:
        for host in lab.hosts.values():
            netns.ip_batch([f"link set {UNDERLAY_LINK} mtu {mtu_bytes}"], namespace=host.namespace)

    def fragments() -> list[str]:
        return [each.run("nstat", "-asz", "IpFragCreates") for each in lab.hosts.values()]

    set_mtu(1400 if wireguard.is_kernels() else 1404)
    wait_until(lambda: mtus(lab) == {1280}, "networks have the MTU that IPv6 needs")
    ends = []
    for number, transport in enumerate((Transport.VXLAN, Transport.GRE)):
        lab.network(f"six{number}", f"fd00:{number + 1}::/64", transport=transport)
        one, two = (lab.endpoint(f"{name}-{number}", network=f"six{number}", host=name) for name in lab.hosts)
        ends += one, two
        wait_until(partial(one.reaches, two.v6), "the endpoints meet")
        before = fragments()
        assert Pinger(one.namespace, [two.v6], size_bytes=1280 - 48).run(count=3, wait_s=5).lost == 0
        assert fragments() == before
    set_mtu(1300)
    wait_until(lambda: "IPv6 needs 1280" in state_of(lab.host("h1"), "mtu"), "the agent reports it")
    set_mtu(1500)
    lab.wait_ready(*lab.hosts)
    for each in ends:
        each.delete()


def test_a_host_that_boots_while_the_store_is_away_finds_the_others(lab: Lab) -> None:
    one, two = lab.endpoints().values()
    assert one.ping(two.v4).received
    host = lab.host("h1")
    lab.storage.stop()
    host.kill_agent(signal.SIGKILL)
    at_device(lab, host, wireguard.remove)
    assert one.ping(two.v4).received == 0
    host.start_agent(**OPTIONS)
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again", timeout_s=30)
    lab.storage.start()
    lab.wait_ready("h1", "h2")


def test_a_host_that_encrypts_no_more_leaves_the_mesh_until_it_does_again(lab: Lab) -> None:
    one, two = lab.endpoints().values()
    host = lab.host("h1")
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**OPTIONS, encryption="off")
    wait_until(lambda: not is_in_mesh(lab, "h1"), "the host has left")
    with pytest.raises((LabError, wireguard.WireguardUnusable)):
        at_device(lab, host, wireguard.state)
    assert "198.19.0." not in host.run("ip", "route", "show", "table", "all")
    assert host.run("ip", "xfrm", "policy").strip() == ""
    assert "User:" not in host.run("ovs-appctl", "ovs/route/show")
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**OPTIONS)
    lab.wait_ready("h1", "h2")
    wait_until(lambda: one.ping(two.v4, count=1).lost == 0, "packets pass again")


def test_a_port_that_another_program_has_is_named_until_it_is_free(lab: Lab) -> None:
    host = lab.host("h1")
    host.kill_agent(signal.SIGTERM)
    at_device(lab, host, wireguard.remove)
    wait_until(lambda: not netns.inside(host.namespace, lambda: in_use([PORT])), "the device has let go")
    with netns.inside(host.namespace, lambda: bound(PORT)):
        host.start_agent(**OPTIONS)
        wait_until(lambda: "option mesh_port" in state_of(host, "mesh"), "the agent says what is in the way")
    lab.wait_ready("h1", "h2")


def test_a_mesh_that_overlaps_the_hosts_own_network_is_refused(lab: Lab) -> None:
    host = lab.host("h1")
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**OPTIONS, mesh_network="172.16.0.0/16")
    wait_until(lambda: host.agent is None, "the agent has ended")
    assert "172.16.0.0/16 overlaps 172.16.0.0/24" in host.last_log_line
    host.start_agent(**OPTIONS)
    lab.wait_ready("h1", "h2")


def state_of(host: LabHost, part: str) -> str:
    try:
        return str(host.ask("status")["components"].get(part, ""))
    except CallFailed:
        return ""


def bound(port: int) -> socket.socket:
    made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    made.bind(("", port))
    return made


def is_in_mesh(lab: Lab, host: str) -> bool:
    return bool(lab.frontend.run(lambda intent: intent.store.get([keys.mesh_host(host)])).items)


def mtus(lab: Lab) -> set[int | None]:
    """Return the MTUs that the ports' hosts report."""
    ports = lab.frontend.run(lambda intent: intent.ports.list())
    return {each.mtu_bytes for each in lab.frontend.run(lambda intent: intent.ports.statuses(ports)).values()}
