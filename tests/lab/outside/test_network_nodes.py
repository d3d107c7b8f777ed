"""An encrypted cluster with two network nodes, and a compute host without an uplink."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import (
    FAR,
    Tenant,
    asked,
    downloads,
    floating,
    lead_out,
    path_mtu_bytes,
    stream,
)
from tests.lab.outside.ways import external

from plait.lab.demo.demo_stage import Stage
from plait.lab.endpoint import Endpoint
from plait.lab.host import OUTSIDE_LINK, UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.outside import BRIDGE
from plait.lab.waiting import wait_until

FIRST, SECOND, COMPUTE = "h1", "h2", "h3"
_ports = count(5100)


class Cloud(NamedTuple):
    """`machine` has the floating IPs `public`, by IP version; `neighbour` has none."""

    lab: Lab
    machine: Endpoint
    neighbour: Endpoint
    public: dict[int, str]

    def addresses(self) -> list[tuple[str, str]]:
        return [(self.public[4], self.machine.v4), (self.public[6], self.machine.v6)]

    def is_served_by(self, host: str) -> bool:
        """Whether a gateway that knows no MAC reaches both addresses, at that host's link."""
        outside = self.lab.outside
        outside.run("ip", "neighbour", "flush", "dev", BRIDGE)
        if any(outside.ping(address, count=1).lost for address in self.public.values()):
            return False
        learned = outside.run("bridge", "fdb", "show", "brport", host)
        return all(
            each.mac in learned for each in self.lab.frontend.run(lambda intent: intent.floating.list())
        )

    def wait_served_by(self, host: str) -> None:
        wait_until(lambda: self.is_served_by(host), f"{host} serves the floating IPs", timeout_s=40)

    def move(self, host: str) -> None:
        self.machine.move(host)
        lead_out(self.machine)

    @contextmanager
    def connected(self) -> Iterator[None]:
        """Assert that connections from outside outlast the block."""
        port, ends = next(_ports), (self.lab.outside.far, self.machine.namespace)
        streams = [stream(*ends, public, port=port, behind=(own, port)) for public, own in self.addresses()]
        try:
            assert all(each.wait_received(1 << 14) for each in streams)
            yield
            assert all(each.wait_received(1 << 14, timeout_s=40) for each in streams)
        finally:
            reports = [each.stop() for each in streams]
        assert all(report.whole for report in reports)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, outside=True, cluster=True) as lab:
        for name, host in lab.hosts.items():
            host.start_agent(**({"bridge_mappings": None} if name == COMPUTE else {}))
        lab.wait_ready(*lab.hosts)
        yield lab


@pytest.fixture(scope="module")
def cloud(lab: Lab) -> Iterator[Cloud]:
    internet = external(lab)
    tenant = Tenant(lab, internet, hosts=(FIRST, SECOND))
    machine, neighbour = tenant.endpoint(COMPUTE), tenant.endpoint(COMPUTE, last=11)
    wait_until(lambda: len(lab.host(COMPUTE).ask("peers")["up"]) == 2, "the hosts have met", timeout_s=30)
    with floating(lab, internet, machine) as public:
        yield Cloud(lab, machine, neighbour, public)


def test_a_gateway_host_serves_a_floating_ip_in_both_directions(cloud: Cloud) -> None:
    lab, machine, neighbour, _ = cloud
    cloud.wait_served_by(FIRST)
    for far, (public, own) in zip(FAR.values(), cloud.addresses(), strict=True):
        for client in (lab.outside.far, neighbour.namespace, machine.namespace):
            port = next(_ports)
            assert downloads(client, machine.namespace, public, port=port, behind=(own, port), size=1 << 17)
        with asked(machine.namespace, lab.outside.far, far, port=53, behind=(far, 53)) as server:
            assert server.getpeername()[0] == public
        assert path_mtu_bytes(lab.outside.far, public, 9) == machine.plug.mtu_bytes
        lab.outside.run("ip", "netns", "exec", lab.outside.far, "ping", "-c1", "-w5", "-s3000", public)
    for ends in ((machine.name, FAR[4]), ("--from-outside", FAR[4], cloud.public[4])):
        for command in ("why", "trace"):
            assert FIRST in Stage(lab).prepare(command, *ends)
    assert lab.differences() == {}


def test_a_floating_ip_follows_its_machine_between_hosts_with_and_without_an_uplink(cloud: Cloud) -> None:
    for host, serving in ((SECOND, SECOND), (COMPUTE, FIRST)):
        with cloud.connected():
            cloud.move(host)
        cloud.wait_served_by(serving)


@pytest.mark.slow
def test_a_host_whose_uplink_is_silent_is_avoided_and_reported(cloud: Cloud) -> None:
    """The link keeps its carrier, as at a switch port that lacks the VLAN."""
    lab = cloud.lab

    def reported() -> set[str]:
        hosts = lab.frontend.run(lambda intent: intent.hosts.list())
        problems = (problem for host in hosts if host.health for problem in host.health.problems)
        return {problem.name for problem in problems if problem.code == "gateway-silent"}

    lab.outside.run("ip", "link", "set", FIRST, "nomaster", "arp", "off")
    try:
        cloud.wait_served_by(SECOND)
        wait_until(lambda: cloud.neighbour.ping(FAR[4], count=1).lost == 0, "the router has egress")
        wait_until(lambda: reported() == {FIRST}, "the status reports the host")
        cloud.move(FIRST)
        cloud.wait_served_by(SECOND)
    finally:
        lab.outside.run("ip", "link", "set", FIRST, "master", BRIDGE)
    cloud.wait_served_by(FIRST)
    wait_until(lambda: not reported(), "the report ends")
    cloud.move(COMPUTE)


def test_connections_outlast_a_dead_gateway_host(cloud: Cloud) -> None:
    cloud.wait_served_by(FIRST)
    first = cloud.lab.host(FIRST)
    with cloud.connected():
        first.kill_agent(signal.SIGKILL)
        ip_batch(
            [f"link set {link} down" for link in (UNDERLAY_LINK, OUTSIDE_LINK)], namespace=first.namespace
        )
    cloud.wait_served_by(SECOND)
