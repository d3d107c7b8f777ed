"""An encrypted cluster with two network nodes, and a compute host without an uplink."""

import os
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count, product
from typing import NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import (
    FAR,
    VERSIONS,
    Tenant,
    asked,
    downloads,
    floating,
    lead_out,
    path_mtu_bytes,
    stream,
    wait_open,
)
from tests.lab.outside.ways import external

from plait.intent import Intent
from plait.intent.external.publishing import parse_number
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.demo.demo_stage import Stage
from plait.lab.endpoint import Endpoint
from plait.lab.host import OUTSIDE_LINK, UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.outside import BRIDGE
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.routing.external import FloatingAddress, V6Egress
from plait.model.security.policy import Action

FIRST, SECOND, COMPUTE = "h1", "h2", "h3"
_ports = count(5100)


class Cloud(NamedTuple):
    """`machine` has the floating IPs `public`, by IP version; `neighbour` has none."""

    lab: Lab
    machine: Endpoint
    neighbour: Endpoint
    public: dict[int, str]
    tenant: Tenant
    internet: Network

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
        yield Cloud(lab, machine, neighbour, public, tenant, internet)


def test_a_gateway_host_serves_a_floating_ip_in_both_directions(cloud: Cloud) -> None:
    lab, machine, neighbour, *_ = cloud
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


@pytest.mark.slow
def test_a_shared_floating_ip_serves_a_relayed_one_and_outlasts_changes_of_gateway_hosts(
    cloud: Cloud,
) -> None:
    lab, tenant = cloud.lab, cloud.tenant
    members = [tenant.endpoint(FIRST, last=21), tenant.endpoint(SECOND, last=22), cloud.neighbour]

    async def publish(intent: Intent) -> FloatingAddress:
        shared = await intent.floating.create(cloud.internet.id, version=4)
        for number, member in enumerate(members):
            spec = ServiceSpec(name=f"of-{member.name}", network=tenant.network, ports=(parse_port("80"),))
            service = await intent.services.create(spec)
            await intent.backends.add(service.id, member.record.port)
            for base, target in ((8000, {"port": member.record.port}), (8010, {"service": service.id})):
                await intent.published.publish(
                    parse_number(f"{base + number}:80"), address=shared.id, **target
                )
        return shared

    async def remove(intent: Intent) -> None:
        for each in await intent.published.list():
            await intent.published.unpublish(each.id)
        for service in await intent.services.list():
            await intent.services.delete(service.id, cascade=True)
        await intent.floating.delete(shared.id)

    def use_gateway_hosts(*hosts: str) -> None:
        options = {"v6": V6Egress.NAT66, "hosts": hosts, "may_change": True}
        lab.frontend.run(lambda intent: intent.gateways.set(tenant.router, cloud.internet.id, **options))
        wait_until(lambda: not lab.differences(), f"the gateway hosts are {hosts}")

    shared = lab.frontend.run(publish)
    try:
        for (number, member), base in product(enumerate(members), (8000, 8010)):
            port, behind = base + number, (member.v4, 80)
            wait_open(lab, member, shared.address, port, behind)
            ends = cloud.machine.namespace, member.namespace
            assert downloads(*ends, shared.address, port=port, behind=behind, size=1 << 17)
        streams = [
            stream(
                lab.outside.far, member.namespace, shared.address, port=base + number, behind=(member.v4, 80)
            )
            for (number, member), base in product(enumerate(members), (8000, 8010))
        ]
        for hosts in ((SECOND,), (FIRST, SECOND), (FIRST,)):
            use_gateway_hosts(*hosts)
            assert all(each.wait_received(1 << 14, timeout_s=40) for each in streams), hosts
        assert all(each.stop().whole for each in streams)
    finally:
        use_gateway_hosts(FIRST, SECOND)
        lab.frontend.run(remove)
    for name, host in lab.hosts.items():
        wait_until(lambda host=host: len(host.ask("peers")["up"]) == 2, f"{name} has its peers", timeout_s=30)


class Connection(NamedTuple):
    """Both ends of an endpoint's connection to a server outside, which takes only the first source."""

    client: socket.socket
    server: socket.socket

    def passes(self) -> bool:
        """Whether the client's data arrives, and then the server's. A datagram is repeated."""
        try:
            return _arrives(self.client, self.server) and _arrives(self.server, self.client)
        except ConnectionError:
            return False


def _arrives(sender: socket.socket, receiver: socket.socket) -> bool:
    data = os.urandom(8)
    for attempt in range(40):
        if attempt == 0 or sender.type == socket.SOCK_DGRAM:
            sender.send(data)
        with suppress(TimeoutError):
            if receiver.recv(8) == data:
                return True
    return False


def connect(stack: ExitStack, far: str, end: Endpoint, version: int, kind: socket.SocketKind) -> Connection:
    at = (FAR[version], next(_ports))
    make = partial(socket.socket, family_of(at[0]), kind)
    client, server = (stack.enter_context(netns.inside(each, make)) for each in (end.namespace, far))
    server.bind(at)
    for each in (client, server):
        each.settimeout(10)
    if kind == socket.SOCK_STREAM:
        server.listen()
        client.connect(at)
        server = stack.enter_context(server.accept()[0])
    else:
        client.connect(at)
        client.send(b"?")
        server.connect(server.recvfrom(1)[1])
    for each in (client, server):
        each.settimeout(0.25)
    connection = Connection(client, server)
    assert connection.passes()
    return connection


@pytest.mark.slow
@pytest.mark.parametrize("is_filtered", [True, False])
def test_connections_keep_their_source_when_a_floating_ip_comes_moves_and_goes(
    cloud: Cloud, is_filtered: bool
) -> None:
    """The machines are on the active gateway host, on the standby, and on the host without an uplink."""
    lab, far, hosts = cloud.lab, cloud.lab.outside.far, (FIRST, SECOND, COMPUTE)
    groups = (
        (lab.frontend.run(lambda intent: intent.groups.create("clients", ingress=Action.ALLOW)).id,)
        if is_filtered
        else ()
    )
    first = 30 + 3 * is_filtered
    ends = [cloud.tenant.endpoint(host, groups=groups, last=last) for last, host in enumerate(hosts, first)]
    for end, address in product(ends, FAR.values()):
        wait_until(lambda end=end, to=address: end.ping(to, count=1).lost == 0, f"{end.name} has egress")
    with ExitStack() as sockets:
        older = [connect(sockets, far, *each, socket.SOCK_STREAM) for each in product(ends, VERSIONS)]
        with ExitStack() as associated:
            datagrams = [connect(sockets, far, *each, socket.SOCK_DGRAM) for each in product(ends, VERSIONS)]
            publics = [associated.enter_context(floating(lab, cloud.internet, end)) for end in ends]
            assert all(each.passes() for each in older + datagrams * is_filtered)
            newer = [connect(sockets, far, *each, socket.SOCK_STREAM) for each in product(ends, VERSIONS)]
            seen = [each.server.getpeername()[0] for each in newer]
            assert seen == [public[version] for public in publics for version in VERSIONS]
            for end, host in zip(ends, (*hosts[1:], hosts[0]), strict=True):
                end.move(host)
                lead_out(end)
            for address in seen:
                wait_until(lambda at=address: lab.outside.ping(at, count=1).lost == 0, f"{address} answers")
            assert all(each.passes() for each in older + newer)
        wait_until(lambda: not lab.differences(), "the hosts have removed the floating IPs")
        assert all(each.passes() for each in older)
        with ThreadPoolExecutor(len(newer)) as pool:
            assert not any(pool.map(Connection.passes, newer))


def test_connections_outlast_a_dead_gateway_host(cloud: Cloud) -> None:
    cloud.wait_served_by(FIRST)
    first = cloud.lab.host(FIRST)
    with cloud.connected():
        first.kill_agent(signal.SIGKILL)
        ip_batch(
            [f"link set {link} down" for link in (UNDERLAY_LINK, OUTSIDE_LINK)], namespace=first.namespace
        )
    cloud.wait_served_by(SECOND)
