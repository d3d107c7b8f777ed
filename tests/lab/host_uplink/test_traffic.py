"""Packets in and out by the hosts' own addresses, behind a switch that drops all others."""

import errno
import os
import socket
from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.host_uplink.conftest import OPTIONS, Servers, plait, soon, state
from tests.lab.host_uplink.servers import Seen, ask, is_free, is_silent, serving
from tests.lab.observe.conftest import Observer
from tests.lab.rates import OFFERED_KBIT_S, assert_bounded
from tests.support.tiers import flaky
from tests.support.traffic.load import Load

from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.lab import netns
from plait.lab.answering import client_socket, family_of
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.routing.host_uplink import GATEWAY, PROXY
from plait.model.security.policy import Protocol

FAR = {4: FAR_V4, 6: FAR_V6}
FRAGMENTED = os.urandom(4000)


def both(number: int, target: int = 80, **options) -> list[PortNumber]:
    return [PortNumber(number, target, each, **options) for each in (Protocol.TCP, Protocol.UDP)]


def is_whole(source: str, sink: str, address: str, **options) -> bool:
    """Return whether a stream with packets of the largest size arrives."""
    stream = TcpStream(source, sink, address, chunk_bytes=200_000, **options).start()
    return stream.wait_received(1_000_000, timeout_s=30) & stream.stop().whole


@pytest.mark.slow
def test_endpoints_leave_with_the_address_of_their_host(servers: Servers) -> None:
    for version, far in FAR.items():
        with serving(servers.far, "far", 7000):
            for end in (servers.one, servers.two):
                seen = Seen("far", servers.public(end.host, version))
                assert soon(end.namespace, far, 7000) == seen
                assert ask(end.namespace, far, 7000, udp=b"?") == seen
                # With IPv6 the first answer teaches the server the MTU.
                assert (ask if version == 4 else soon)(end.namespace, far, 7000, udp=FRAGMENTED) == seen
                assert end.ping(far).lost == 0
        assert is_whole(servers.one.namespace, servers.far, far)
        with client_socket(servers.one, far, socket.SOCK_DGRAM) as client:
            client.connect((far, 7001))
            client.send(b"?")
            with pytest.raises(ConnectionRefusedError):
                client.recv(1)


def test_endpoints_follow_the_routes_of_a_vpn_with_a_small_mtu(servers: Servers, container) -> None:
    office, h1 = container().rpartition("/")[2], servers.h1.namespace
    link = f"link add vpn mtu 1200 type veth peer name vpn mtu 1200 netns {office}"
    netns.ip_batch([link, "addr add 192.0.2.2/24 dev vpn", "link set vpn up"], namespace=h1)
    netns.ip_batch(["addr add 192.0.2.1/24 dev vpn", "link set vpn up"], namespace=office)
    try:
        with serving(office, "office", 7000):
            assert soon(servers.one.namespace, "192.0.2.1", 7000) == ("office", "192.0.2.2")
        with client_socket(servers.one, "192.0.2.1", socket.SOCK_DGRAM) as client:
            client.connect(("192.0.2.1", 7000))
            client.send(bytes(1250))
            with pytest.raises(OSError, match=os.strerror(errno.EMSGSIZE)):
                client.recv(1)
    finally:
        netns.ip_batch(["link del vpn"], namespace=h1)


@pytest.mark.slow
def test_a_published_port_answers_at_every_host_and_sees_its_client(servers: Servers) -> None:
    for number in both(8080):
        servers.publish(number, servers.one)
    for version, far in FAR.items():
        for host in (servers.h1, servers.h2):
            address = servers.public(host, version)
            with serving(servers.one.namespace, "one", 80):
                assert soon(servers.far, address, 8080) == ("one", far)
                assert soon(servers.far, address, 8080, udp=b"?") == ("one", far)
                # The first attempt with IPv6 teaches the client the MTU.
                assert soon(servers.far, address, 8080, udp=FRAGMENTED) == ("one", far)
            inside = servers.one.v4 if version == 4 else servers.one.v6
            assert is_whole(servers.far, servers.one.namespace, address, port=8080, behind=(inside, 80))
            with netns.inside(
                servers.far, partial(socket.socket, family_of(far), socket.SOCK_DGRAM)
            ) as client:
                client.settimeout(10)
                client.connect((address, 8080))
                client.send(b"?")
                with pytest.raises(ConnectionRefusedError):
                    client.recv(1)


def test_a_published_service_answers_at_every_host(servers: Servers) -> None:
    async def create(intent):
        await intent.services.create(
            ServiceSpec(name="shop", network=servers.network, ports=(parse_port("80"),))
        )
        await intent.backends.add("shop", servers.two.name)
        await intent.published.publish(PortNumber(80), network="host", service="shop")

    servers.lab.frontend.run(create)
    with serving(servers.two.namespace, "two", 80):
        for host in (servers.h1, servers.h2):
            for version, far in FAR.items():
                assert soon(servers.far, servers.public(host, version), 80) == ("two", far)
            assert ask(host.namespace, "127.0.0.1", 80) == ("two", GATEWAY[4])


def test_the_host_and_its_endpoints_reach_its_published_ports(servers: Servers) -> None:
    servers.publish(PortNumber(8080, 80), servers.one, host="h1")
    with serving(servers.one.namespace, "one", 80):
        for version, loopback in ((4, "127.0.0.1"), (6, "::1")):
            address = servers.public(servers.h1, version)
            assert soon(servers.h1.namespace, address, 8080) == ("one", address)
            assert ask(servers.h1.namespace, loopback, 8080) == ("one", GATEWAY[version])
            assert ask(servers.one.namespace, address, 8080) == ("one", PROXY[version])
            assert ask(servers.two.namespace, address, 8080) == ("one", servers.public(servers.h2, version))
        assert is_silent(servers.far, servers.h2.address, 8080)


def test_a_port_for_loopback_is_reached_by_the_host_alone(servers: Servers) -> None:
    for number in both(13306, listen=("127.0.0.1", "::1")):
        servers.publish(number, servers.one, host="h1")
    h1, fabric = servers.h1, servers.lab.settings.fabric
    with serving(servers.one.namespace, "one", 80):
        for loopback in ("127.0.0.1", "::1"):
            assert soon(h1.namespace, loopback, 13306).server == "one"
            assert soon(h1.namespace, loopback, 13306, udp=b"?").server == "one"
        (exit,) = servers.lab.frontend.run(lambda intent: intent.hosts.get("h1")).exits
        for address in (h1.address, GATEWAY[4], *(each.address for each in exit.addresses)):
            assert is_silent(servers.one.namespace, address, 13306)
        assert is_silent(servers.far, h1.address, 13306)
        # A neighbour can send packets for any address to the host's MAC.
        netns.ip_batch([f"route add {exit.address(4)} via {h1.address}"], namespace=fabric)
        assert is_silent(fabric, exit.address(4), 13306)
        netns.ip_batch([f"route del {exit.address(4)}"], namespace=fabric)


@pytest.mark.slow
def test_two_endpoints_have_one_number_at_different_addresses(servers: Servers) -> None:
    servers.publish(PortNumber(53, 80, listen=("127.0.0.1",)), servers.one, host="h1")
    servers.publish(PortNumber(53, 80, listen=(servers.h1.address,)), servers.two, host="h1")
    with serving(servers.one.namespace, "one", 80), serving(servers.two.namespace, "two", 80):
        assert soon(servers.h1.namespace, "127.0.0.1", 53).server == "one"
        assert soon(servers.far, servers.h1.address, 53) == ("two", FAR_V4)


@pytest.mark.slow
def test_ipv6_clients_reach_an_endpoint_that_has_only_ipv4(v4_servers: Servers) -> None:
    servers, address = v4_servers, v4_servers.public(v4_servers.h1, 6)
    for number in both(8080):
        servers.publish(number, servers.one, host="h1")
    with serving(servers.one.namespace, "one", 80):
        assert soon(servers.far, address, 8080) == ("one", PROXY[4])
        assert soon(servers.far, address, 8080, udp=b"?") == ("one", PROXY[4])
        assert ask(servers.h1.namespace, "::1", 8080) == ("one", GATEWAY[4])
    assert is_whole(servers.far, servers.one.namespace, address, port=8080, behind=(servers.one.v4, 80))


@pytest.mark.slow
def test_connections_leave_around_published_ports_of_the_ephemeral_range(servers: Servers) -> None:
    for number in both(51000):
        servers.publish(number, servers.two, host="h1")
    with serving(servers.two.namespace, "two", 80), serving(servers.far, "far", 7000):
        assert soon(servers.far, servers.h1.address, 51000, udp=b"?") == ("two", FAR_V4)
        with client_socket(servers.one, FAR_V4, socket.SOCK_DGRAM) as client:
            client.bind(("", 51000))  # NAT keeps a source port that is in its range.
            client.sendto(b"?", (FAR_V4, 7000))
            assert client.recv(100).startswith(b"far ")


def test_a_udp_client_that_began_before_the_port_was_published_is_served(servers: Servers) -> None:
    with (
        serving(servers.one.namespace, "one", 80),
        netns.inside(servers.far, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as client,
    ):
        client.settimeout(0.2)

        def answer() -> bytes:
            client.sendto(b"", (servers.h1.address, 5353))
            try:
                return client.recv(100)
            except TimeoutError:
                return b""

        with serving(servers.h1.namespace, "host", 5353):
            assert answer() == f"host {FAR_V4}\n".encode()
        servers.publish(PortNumber(5353, 80, Protocol.UDP), servers.one, host="h1")
        wait_until(lambda: answer() == f"one {FAR_V4}\n".encode(), "the same client is served")


def test_security_groups_decide_on_clients_and_on_the_way_to_the_host(servers: Servers) -> None:
    one, h1 = servers.one, servers.h1
    servers.publish(PortNumber(8080, 80), one, host="h1")
    with serving(one.namespace, "one", 80), serving(h1.namespace, "host", 7000):
        assert soon(one.namespace, h1.address, 7000).server == "host"
        assert ask(one.namespace, GATEWAY[4], 7000).server == "host"
        assert soon(servers.far, h1.address, 8080).server == "one"
        why = ("why", "--from-outside", FAR_V4, f"{h1.address}:8080")
        assert "passes" in plait(h1, *why)
        assert "delivered" in plait(h1, "trace", "--from-outside", FAR_V4, h1.address, "--tcp", "8080")
        assert f"as {h1.address}" in plait(h1, "why", one.name, FAR_V4, "--port", "443")
        assert h1.address in plait(h1, "who", one.name)

        plait(h1, "group", "create", "locked", "--isolated")
        plait(h1, "rule", "add", "locked", "--protocol", "tcp", "--port", "80", "--cidr", GATEWAY[4])
        plait(h1, "rule", "add", "locked", "--egress", "--deny")
        plait(h1, "group", "member", "add", "locked", one.name)
        wait_until(lambda: is_silent(servers.far, h1.address, 8080), "the group keeps the client out")
        assert ask(h1.namespace, "127.0.0.1", 8080).server == "one"
        assert is_silent(one.namespace, h1.address, 7000)
        assert "does not pass" in plait(h1, *why, status=1)


@pytest.mark.slow
def test_observe_shows_connections_in_and_out_with_their_real_ends(servers: Servers) -> None:
    one, h1 = servers.one, servers.h1
    servers.publish(PortNumber(8080, 80), one, host="h1")
    with serving(one.namespace, "one", 80), serving(servers.far, "far", 7000), ExitStack() as stack:
        assert soon(servers.far, h1.address, 8080)
        observer = Observer(servers.lab, "", stack)
        assert ask(servers.far, h1.address, 8080)
        assert ask(one.namespace, FAR_V4, 7000)
        for ends in (f" {FAR_V4} {one.name} 80:", f" {one.name} {FAR_V4} 7000:"):
            wait_until(lambda ends=ends: any(ends in each for each in observer.flows), f"it shows{ends}")


@flaky("a busy machine does not reach the rate")
@pytest.mark.slow
def test_the_rate_limit_of_a_port_holds_towards_the_internet(servers: Servers) -> None:
    plait(servers.h1, "qos", "set", "port", servers.one.name, "--egress", "20mbit")
    wait_until(lambda: "rate=20000" in servers.h1.switch.ofctl("dump-meters", "br-int"), "it is in force")
    servers.lab.wait_ready("h1")
    with Load(servers.one.namespace, servers.far, FAR_V4, udp_kbit_s=OFFERED_KBIT_S) as load:
        assert_bounded(load, 20_000)


def test_endpoints_reach_neither_tunnels_nor_the_mesh(servers: Servers) -> None:
    here = servers.lab.frontend.run(lambda intent: intent.hosts.get("h2")).live
    one, port = servers.one.namespace, here.vxlan_port
    with serving(servers.far, "far", port, 7000), serving(servers.h2.namespace, "h2", 7000):
        assert soon(one, FAR_V4, 7000, udp=FRAGMENTED)
        assert is_silent(one, FAR_V4, port, udp=b"?")
        assert is_silent(one, FAR_V4, port, udp=FRAGMENTED)
        assert ask(servers.h1.namespace, here.vtep, 7000)
        assert is_silent(one, here.vtep, 7000)
    assert "their mesh" in plait(servers.h1, "why", servers.one.name, here.vtep, "--port", "22", status=1)


def test_a_port_of_a_program_stays_with_it_and_a_published_one_is_held(servers: Servers) -> None:
    h1, h2 = servers.h1, servers.h2
    with serving(servers.one.namespace, "one", 80):
        with serving(h2.namespace, "sshd", 22):
            servers.publish(PortNumber(22, 80), servers.one)
            assert soon(servers.far, h1.address, 22).server == "one"
            wait_until(lambda: "22/tcp" in state(h2), "h2 refuses")
            assert ask(servers.far, h2.address, 22).server == "sshd"
            assert f"(pid {os.getpid()}) has it" in plait(h1, "status", status=3)
        assert not is_free(h1.namespace, 22)
        # The program restarts, also while the agent does.
        h2.kill_agent()
        h2.start_agent(**OPTIONS)
        wait_until(lambda: "a program was using it" in state(h2), "h2 remembers the program", timeout_s=30)
        assert is_free(h2.namespace, 22)
