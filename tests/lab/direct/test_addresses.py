"""An underlay address for each endpoint: h1 and h2 are on one link, h3 is behind a router."""

import signal
import socket
from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import pytest
from tests.lab.conftest import lab_name
from tests.lab.direct.conftest import wait_direct, watching
from tests.lab.observe.conftest import plait
from tests.lab.routing.conftest import Routed, wait_loses, wait_reaches
from tests.support import direct
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.flows.pipeline import Table
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, connect
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.entities import TransportChoice
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.net.devices.namespaces import run

DIRECT = TransportChoice.DIRECT
LINKS = {"h1": 0, "h2": 0, "h3": 1}


def start(lab: Lab, *hosts: str, **options: str) -> None:
    for name in hosts:
        lab.host(name).start_agent(**direct.options(lab.host(name), link=LINKS[name]) | options)
    lab.wait_ready(*hosts)


def restart(lab: Lab, host: str, **options: str) -> None:
    lab.host(host).kill_agent(signal.SIGTERM)
    start(lab, host, **options)


def host_of(lab: Lab, address: str) -> str | None:
    """The host whose range has an address."""
    for name, link in LINKS.items():
        ranges = direct.options(lab.host(name), link=link)["direct_ranges"].split(",")
        if any(ip_address(address) in ip_network(each) for each in ranges):
            return name
    return None


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3) as lab:
        direct.route(lab)
        start(lab, *LINKS)
        yield lab


def test_two_tenants_with_the_same_addresses_cross_without_tunnels(lab: Lab, routed: Routed) -> None:
    networks = [routed.network(1, transport=DIRECT) for _ in range(2)]
    tenants = [[routed.endpoint(network, host) for host in LINKS] for network in networks]
    assert [end.addresses for end in tenants[0]] == [end.addresses for end in tenants[1]]
    wait_direct(*tenants[0], *tenants[1])

    with watching(lab, "h1") as seen:
        for client, *servers in tenants:
            for server in servers:
                with Answering(server):
                    for address in (server.v4, server.v6):
                        assert connect(client, address, TCP_PORT) == server.name
                        assert ask(client, address, b"x" * 1300, port=UDP_PORT) == server.name
                        assert client.ping(address, count=1, wait_s=10).lost == 0

    assert seen.tunnelled == []
    hosts = {(host_of(lab, source), host_of(lab, target)) for source, target in seen.ends}
    assert hosts == {("h1", "h2"), ("h2", "h1"), ("h1", "h3"), ("h3", "h1")}
    assert len(seen.ends) == 2 * 2 * 2 * 2, "a pair for each tenant, server, family and direction"
    assert lab.differences() == {}


@pytest.mark.slow
def test_routers_services_and_groups_work_without_tunnels(lab: Lab, routed: Routed) -> None:
    router = routed.router()
    web, db = (routed.network(number, router, transport=DIRECT) for number in (1, 2))
    client, server = routed.endpoint(web, "h1"), routed.endpoint(db, "h3")
    spec = ServiceSpec(name="sql", network=web.id, ports=(ServicePort(Protocol.TCP, 80, TCP_PORT),))
    service = routed.run(lambda intent: intent.services.create(spec))
    routed.run(lambda intent: intent.backends.add(service.id, server.record.port or ""))
    routed.filter(client)
    wait_direct(client, server)
    wait_loses(server, client.v4, client.v6)

    with watching(lab, "h1") as seen, Answering(server):
        for address in service.ips:
            assert connect(client, address) == server.name
        # The client's group lets answers in, and nothing else.
        wait_reaches(client, server.v4, server.v6)

    assert seen.tunnelled == []
    assert len(seen.ends) == 4
    routed.run(lambda intent: intent.services.delete(service.id, cascade=True))


@pytest.mark.slow
def test_packets_as_large_as_the_underlay_allows_pass_and_fragments_take_the_tunnel(
    lab: Lab, routed: Routed
) -> None:
    network = routed.network(1, transport=DIRECT, mtu_bytes=1500)
    client, server = routed.endpoint(network, "h1"), routed.endpoint(network, "h3")
    assert client.plug.mtu_bytes == 1500
    wait_direct(client, server)

    with watching(lab, "h1") as seen:
        for address, headers in ((server.v4, 28), (server.v6, 48)):
            client.exec("ping", "-c1", "-W10", "-Mdo", f"-s{1500 - headers}", address)
    assert seen.tunnelled == []

    # The first fragments are too large for the tunnel: each sender learns that, and cuts smaller ones.
    with watching(lab, "h1") as seen:
        for address in (server.v4, server.v6):
            with pytest.raises(CommandError, match=r"mtu ?= ?1450"):
                client.exec("ping", "-c1", "-W10", "-s4000", address)
            client.exec("ping", "-c1", "-i0.2", "-w20", "-s4000", address)
    assert seen.tunnelled


@pytest.mark.slow
def test_a_stream_outlasts_changes_of_transport_and_a_restart_sends_no_flow(lab: Lab, routed: Routed) -> None:
    network = routed.network(1)
    client, server = routed.endpoint(network, "h1"), routed.endpoint(network, "h3")
    wait_reaches(client, server.v4)
    stream = TcpStream(client.namespace, server.namespace, server.v4).start()
    assert stream.wait_received(100_000)

    routed.run(lambda intent: intent.networks.set(network.id, transport=DIRECT))
    wait_direct(client, server)
    wait_until(lambda: not lab.differences(), "all flows are in place")
    watch = FlowWatch.start(lab.host("h1"))
    restart(lab, "h1")
    with watching(lab, "h1") as seen:
        assert stream.wait_received(100_000)
    assert (watch.stop(), seen.tunnelled) == ([], [])

    routed.run(lambda intent: intent.networks.set(network.id, transport=TransportChoice.VXLAN))
    assert stream.wait_received(500_000)
    assert stream.stop().whole


@pytest.mark.slow
def test_an_endpoint_is_reached_after_it_moved_and_after_its_switch_restarted(
    lab: Lab, routed: Routed
) -> None:
    network = routed.network(1, transport=DIRECT)
    client, server = routed.endpoint(network, "h1"), routed.endpoint(network, "h2")

    server.migrate("h3")
    wait_reaches(client, server.v4, server.v6)
    lab.host("h3").restart_vswitchd()
    lab.wait_ready("h3")
    wait_reaches(client, server.v4, server.v6)

    wait_direct(client, server)
    with watching(lab, "h1") as seen:
        wait_reaches(client, server.v4, server.v6)
    assert seen.tunnelled == []


@pytest.mark.slow
def test_hosts_whose_ranges_overlap_say_so_and_use_tunnels(lab: Lab, routed: Routed) -> None:
    network = routed.network(1, transport=DIRECT)
    client, server = routed.endpoint(network, "h1"), routed.endpoint(network, "h2")
    lab.host("h2").kill_agent(signal.SIGTERM)
    lab.host("h2").start_agent(**direct.options(lab.host("h1"), link=0))
    try:
        wait_until(
            lambda: (
                "host 'h2' has addresses of direct_ranges"
                in lab.host("h1").ask("status")["components"]["direct"]
            ),
            "h1 names the conflict",
        )
        with watching(lab, "h1") as seen:
            wait_reaches(client, server.v4, server.v6)
        assert seen.tunnelled
    finally:
        restart(lab, "h2")


@pytest.mark.slow
def test_hosts_report_a_blocked_path_and_use_the_tunnel_until_it_opens(lab: Lab, routed: Routed) -> None:
    network = routed.network(1, transport=DIRECT)
    client, near, far = (routed.endpoint(network, host) for host in LINKS)
    wait_direct(client, near, far)

    def firewall(change: str) -> None:
        rule = ("iptables", "-w", change, "FORWARD", "-s", "172.17.0.0/24", "-j", "DROP")
        netns.inside(lab.settings.fabric, lambda: run(*rule))

    def is_reported() -> bool:
        return "the direct transport carries no IPv4 packets" in plait(lab, "status")[1]

    def is_direct(one: str, other: str) -> bool:
        wanted = f"table={Table.DIRECT},ip,tun_dst={lab.host(other).address}"
        return "actions" in lab.host(one).switch.ofctl("dump-flows", "br-int", wanted)

    firewall("-I")
    try:
        wait_until(is_reported, "the status names the path", every_s=0.5)
        wait_until(lambda: not is_direct("h1", "h3") and not is_direct("h3", "h1"), "both take the tunnel")
        wait_reaches(client, far.v4)
        watch = FlowWatch.start(lab.host("h1"))
        restart(lab, "h1")
        with watching(lab, "h1") as seen:
            wait_reaches(client, far.v6, near.v4, near.v6)
        assert (watch.stop(), seen.tunnelled) == ([], [])
    finally:
        firewall("-D")

    wait_until(lambda: not is_reported() and not lab.differences(), "the path is used again", every_s=0.5)
    with watching(lab, "h1") as seen:
        wait_reaches(client, far.v4)
    assert seen.tunnelled == []


@pytest.mark.slow
def test_trace_follows_a_computed_and_a_real_packet(lab: Lab, routed: Routed) -> None:
    network = routed.network(1, transport=DIRECT)
    client, server = routed.endpoint(network, "h1"), routed.endpoint(network, "h3")
    wait_direct(client, server)
    line = f"trace --socket {lab.host('h1').agent_socket} {client.name} {server.name} --tcp 80"

    with netns.inside(server.namespace, lambda: socket.create_server(("", 80))):
        computed, live = plait(lab, line), plait(lab, f"{line} --live")

    assert (computed[0], live[0]) == (0, 0), (computed, live)
    assert "without a tunnel to host h3 (172.17.0." in computed[1]
    assert "h1      sent without a tunnel to h3\n  h3      received from" in live[1]
    assert "translated" not in live[1]


@pytest.mark.slow
def test_hosts_without_an_agent_send_without_tunnels_and_a_takeover_sends_no_flow() -> None:
    with Lab.up(lab_name(), hosts=2, fast_path=False) as lab:
        direct.route(lab)
        lab.pool.start_controller("c1")
        for link, host in enumerate(lab.hosts.values()):
            lab.pool.add(host, **direct.of_pool(direct.options(host, link=link)))
        lab.pool.wait_settled(*lab.hosts)
        network = lab.network("web", "10.1.0.0/24", "fd00:1::/64", transport=DIRECT)
        client, server = (lab.endpoint(f"at-{host}", network=network.id, host=host) for host in lab.hosts)
        wait_direct(client, server)
        wait_reaches(client, server.v4, server.v6)
        watch = FlowWatch.start(lab.host("h1"))

        with watching(lab, "h1") as seen:
            lab.pool.kill("c1", signal.SIGTERM)
            lab.pool.start_controller("c1")
            lab.pool.wait_settled(*lab.hosts)
            wait_reaches(client, server.v4, server.v6)

        assert (watch.stop(), seen.tunnelled) == ([], [])


@pytest.mark.slow
def test_an_encrypted_cluster_sends_nothing_past_its_mesh() -> None:
    """The network was made before any host encrypted, and the hosts still have their ranges."""
    secret = b"not for the underlay"
    with Lab.up(lab_name(), hosts=2, encryption=True, outside=True) as lab:
        network = lab.network("web", "10.1.0.0/24", "fd00:1::/64", transport=DIRECT)
        for host in lab.hosts.values():
            host.start_agent(direct_ranges=direct.options(host)["direct_ranges"], direct_physical="out")
        lab.wait_ready(*lab.hosts)
        client, server = (lab.endpoint(f"at-{host}", network=network.id, host=host) for host in lab.hosts)
        wait_reaches(client, server.v4, server.v6)

        with watching(lab, "h1") as seen, Answering(server):
            assert ask(client, server.v4, secret, port=UDP_PORT) == server.name

        assert secret not in seen.pcap
        assert not any(f"goto_table:{Table.DIRECT_SENDER}" in each for each in lab.host("h1").switch.flows())
