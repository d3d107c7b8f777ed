"""A number for each connection: h1 has one address, h2 a range, and h3 is behind a NAT with a firewall."""

import signal
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.direct.conftest import wait_direct, watching
from tests.lab.observe.conftest import plait
from tests.lab.routing.conftest import Routed, wait_loses
from tests.support import direct
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, connect
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.model.entities import TransportChoice
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort

pytestmark = pytest.mark.slow

DIRECT = TransportChoice.DIRECT


def start(lab: Lab, *hosts: str) -> None:
    for host in map(lab.host, hosts):
        link = int(host.name == "h3")
        options = direct.options(host, link=link)
        if host.name != "h2":
            options["direct_ranges"] = ",".join(direct.single_addresses(host, link))
        if host.name == "h3":
            options["direct_nat"] = ",".join(direct.NAT)
        host.start_agent(**options)
    lab.wait_ready(*hosts)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3) as lab:
        direct.route(lab)
        direct.hide(lab, lab.host("h3"))
        start(lab, *lab.hosts)
        yield lab


def test_two_tenants_with_the_same_addresses_and_ports_cross_the_nat(lab: Lab, routed: Routed) -> None:
    networks = [routed.network(1, transport=DIRECT) for _ in range(2)]
    tenants = [[routed.endpoint(network, host) for host in ("h1", "h2", "h3")] for network in networks]
    for server, *clients in tenants:
        wait_direct(server, *clients)
        for client in clients:
            client.exec("sh", "-c", "echo 40000 40001 > /proc/sys/net/ipv4/ip_local_port_range")

    with watching(lab, "h1") as seen, Answering(tenants[0][0]), Answering(tenants[1][0]):
        for server, *clients in tenants * 2:
            for client in clients:
                for address in (server.v4, server.v6):
                    assert ask(client, address, b"x" * 1300, b"y", port=UDP_PORT) == server.name
        for server, *clients in tenants:
            for client in clients:
                for address in (server.v4, server.v6):
                    assert connect(client, address, TCP_PORT) == server.name

    assert seen.tunnelled == []
    hosts = (direct.single_addresses(lab.host("h1")), direct.single_addresses(lab.host("h2")), direct.NAT)
    assert {source for source, _ in seen.ends} == {each for addresses in hosts for each in addresses}
    assert lab.differences() == {}


def test_routers_services_and_groups_work_through_the_nat(lab: Lab, routed: Routed) -> None:
    router = routed.router()
    web, db = (routed.network(number, router, transport=DIRECT) for number in (1, 2))
    client, server = routed.endpoint(web, "h3"), routed.endpoint(db, "h1")
    spec = ServiceSpec(name="sql", network=web.id, ports=(ServicePort(Protocol.TCP, 80, TCP_PORT),))
    service = routed.run(lambda intent: intent.services.create(spec))
    routed.run(lambda intent: intent.backends.add(service.id, server.record.port or ""))
    routed.filter(client)
    wait_direct(client, server)
    wait_loses(server, client.v4, client.v6)

    with watching(lab, "h1") as seen, Answering(server):
        for address in service.ips:
            assert connect(client, address) == server.name
        routed.filter(server)
        wait_loses(client, server.v4)
        with pytest.raises(TimeoutError):
            connect(client, server.v4, TCP_PORT, patience_s=1)
    assert {source for source, _ in seen.ends} >= set(direct.NAT)

    code, out = plait(
        lab, f"trace --socket {lab.host('h3').agent_socket} {client.name} {server.name} --tcp 80"
    )
    assert (code, "without a tunnel to host h1 (172.16.0.33)" in out) == (4, True), out
    routed.run(lambda intent: intent.services.delete(service.id, cascade=True))


def test_a_stream_flows_on_while_both_agents_restart_and_they_send_no_flow(lab: Lab, routed: Routed) -> None:
    network = routed.network(1, transport=DIRECT)
    client, server = routed.endpoint(network, "h3"), routed.endpoint(network, "h1")
    wait_direct(client, server)
    stream = TcpStream(client.namespace, server.namespace, server.v4).start()
    assert stream.wait_received(100_000)
    watches = [FlowWatch.start(each.host) for each in (client, server)]

    with watching(lab, "h1") as seen:
        for each in (client, server):
            each.host.kill_agent(signal.SIGTERM)
        assert stream.wait_received(100_000)
        start(lab, "h1", "h3")
        assert stream.wait_received(100_000)
        assert stream.stop().whole

    assert ([each.stop() for each in watches], seen.tunnelled) == ([[], []], [])


@pytest.mark.parametrize("forwards", [True, False])
def test_a_connection_into_the_nat_takes_the_tunnel_unless_ports_are_forwarded(
    lab: Lab, routed: Routed, forwards: bool
) -> None:
    direct.hide(lab, lab.host("h3"), forwards=forwards)
    network = routed.network(1, transport=DIRECT)
    client, server = routed.endpoint(network, "h2" if forwards else "h1"), routed.endpoint(network, "h3")
    wait_direct(client, server)

    with watching(lab, "h3") as seen, Answering(server):
        for address in (server.v4, server.v6):
            assert connect(client, address, TCP_PORT, patience_s=20) == server.name

    assert bool(seen.tunnelled) != forwards
