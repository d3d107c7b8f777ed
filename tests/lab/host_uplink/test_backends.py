"""Backends by address behind the host uplink, backends with their own ports, and local services."""

import signal
import socket
from contextlib import ExitStack
from functools import partial

import pytest
from tests.lab.host_uplink.conftest import OPTIONS, Servers, plait, soon, state
from tests.lab.host_uplink.servers import Seen, ask, is_silent, serving
from tests.lab.host_uplink.test_traffic import FAR, FRAGMENTED

from plait.intent.external.publishing import PortNumber
from plait.intent.services.backend_spec import BackendSpec
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.lab import netns
from plait.lab.answering import client_socket
from plait.lab.waiting import wait_until
from plait.model.entities import LiveHost
from plait.model.routing.host_uplink import is_private
from plait.model.security.policy import Protocol
from plait.net.devices.namespaces import output
from plait.store import keys
from plait.store.reads import read_object

pytestmark = pytest.mark.slow


def create(servers: Servers, *ports: str, **options) -> dict[int, str]:
    """Create service shop, and return its addresses by IP version."""
    spec = ServiceSpec(name="shop", network=servers.network, ports=tuple(map(parse_port, ports)), **options)
    service = servers.lab.frontend.run(lambda intent: intent.services.create(spec))
    return dict(zip(FAR, service.ips, strict=True))


def declare(servers: Servers, *specs: BackendSpec) -> None:
    assert servers.lab.frontend.run(lambda intent: intent.backends.replace("shop", specs)) == []


def publish(servers: Servers, number: int, target: int, protocol: Protocol = Protocol.TCP) -> None:
    wanted = PortNumber(number, target, protocol)
    servers.lab.frontend.run(lambda intent: intent.published.publish(wanted, network="host", service="shop"))


def test_endpoints_reach_a_machine_outside_by_its_service(servers: Servers) -> None:
    shop = create(servers, "80:7000", "53:7000/udp", "54:7001/udp", "81:7001")
    plait(servers.h1, "backend", "add", "shop", ",".join(FAR.values()))
    with serving(servers.far, "far", 7000):
        for version, address in shop.items():
            for end in (servers.one, servers.two):
                seen = Seen("far", servers.public(end.host, version))
                assert soon(end.namespace, address, 80) == seen
                assert ask(end.namespace, address, 53, udp=b"?") == seen
                assert soon(end.namespace, address, 53, udp=FRAGMENTED) == seen
            with client_socket(servers.one, address, socket.SOCK_DGRAM) as client:
                client.connect((address, 54))
                client.send(b"?")
                with pytest.raises(ConnectionRefusedError):
                    client.recv(1)
            with (
                pytest.raises(ConnectionRefusedError),
                client_socket(servers.one, address, socket.SOCK_STREAM) as client,
            ):
                client.connect((address, 81))
    assert plait(servers.h1, "why", servers.one.name, "shop", "--port", "80").startswith("passes")
    assert FAR[4] in plait(servers.h1, "trace", servers.one.name, "shop", "--tcp", "80")


@pytest.mark.parametrize("is_routed", [False, True], ids=["SNAT", "routed by the host"])
def test_one_source_port_reaches_a_machine_outside_and_its_service_in_turn(
    servers: Servers, is_routed: bool
) -> None:
    shop, one = create(servers, "80:7000"), servers.one
    closing = partial(output, "ss", "-Htn", "state", "last-ack")
    declare(servers, BackendSpec(addresses=tuple(FAR.values())))
    if is_routed:
        servers.lab.frontend.run(lambda intent: intent.networks.set(servers.network, is_host_routed=True))
        with serving(servers.h1.namespace, "h1", 7000):
            wait_until(lambda: soon(one.namespace, servers.h1.address, 7000).client == one.v4, "h1 routes")
    with serving(servers.far, "far", 7000):
        for version, address in shop.items():
            assert soon(one.namespace, address, 80).server == "far"
            for target in ((address, 80), (FAR[version], 7000)) * 2:
                with client_socket(one, address, socket.SOCK_STREAM) as client:
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    client.bind(("", 20_000 + is_routed))
                    client.connect(target)
                    assert client.recv(64).startswith(b"far ")
                    assert client.recv(1) == b""
                wait_until(lambda: not netns.inside(one.namespace, closing), "the connection has closed")


def test_a_hosts_own_address_is_reached_from_inside_and_by_published_ports(servers: Servers) -> None:
    shop, h1, h2 = create(servers, "443:6443", "53:6443/udp"), servers.h1, servers.h2
    declare(servers, BackendSpec(addresses=tuple(servers.public(h1, version) for version in FAR)))
    publish(servers, 30443, 443)
    publish(servers, 30053, 53, Protocol.UDP)
    with serving(h1.namespace, "h1", 6443):
        for version, address in shop.items():
            assert is_private(soon(servers.one.namespace, address, 443).client)
            assert soon(servers.two.namespace, address, 443) == ("h1", servers.public(h2, version))
            for host in (h1, h2):
                public = servers.public(host, version)
                for client in (servers.far, host.namespace, servers.one.namespace, servers.two.namespace):
                    assert soon(client, public, 30443).server == "h1"
            # Over its own link, h1's server would answer a datagram from the link's address.
            assert soon(servers.far, servers.public(h2, version), 30053, udp=FRAGMENTED).server == "h1"
        assert ask(h2.namespace, "127.0.0.1", 30443) == ("h1", h2.address)


def test_a_host_in_the_network_reaches_its_own_address_by_the_service(servers: Servers) -> None:
    shop, h1 = create(servers, "443:6443"), servers.h1
    declare(servers, BackendSpec(addresses=tuple(servers.public(h1, version) for version in FAR)))

    def restart(**options: str) -> None:
        h1.kill_agent(signal.SIGTERM)
        h1.start_agent(**OPTIONS, **options)

    restart(host_networks=servers.network)
    try:
        with serving(h1.namespace, "h1", 6443):
            for address in shop.values():
                assert soon(h1.namespace, address, 443).server == "h1"
    finally:
        restart()
        wait_until(lambda: state(h1).startswith("ok"), "the host uplink is back", timeout_s=30)


def test_a_udp_client_of_a_published_port_moves_when_its_backend_is_replaced(servers: Servers) -> None:
    create(servers, "53:7000/udp")
    publish(servers, 30053, 53, Protocol.UDP)
    backends = {
        "h2": BackendSpec(addresses=(servers.h2.address,)),
        "one": BackendSpec(port=servers.one.name),
        "far": BackendSpec(addresses=(FAR[4],)),
    }
    with ExitStack() as stack:
        for name, namespace in (
            ("h2", servers.h2.namespace),
            ("one", servers.one.namespace),
            ("far", servers.far),
        ):
            stack.enter_context(serving(namespace, name, 7000))
        client = stack.enter_context(client_socket(servers.two, FAR[4], socket.SOCK_DGRAM))
        client.connect((servers.h1.address, 30053))
        client.settimeout(0.4)

        def answered_by() -> str:
            try:
                client.send(b"?")
                return client.recv(100).split()[0].decode()
            except OSError:
                return ""

        for name in ("h2", "far", "one", "h2"):
            declare(servers, backends[name])
            wait_until(lambda name=name: answered_by() == name, f"{name} answers", timeout_s=20)


def test_the_guards_hold_for_a_backend_by_address(servers: Servers) -> None:
    tunnel = servers.lab.frontend.run(lambda intent: read_object(intent.store, LiveHost, keys.host("h1")))[
        0
    ].vxlan_port
    shop = create(servers, "53:7000/udp", f"54:{tunnel}/udp")
    declare(servers, BackendSpec(addresses=(FAR[4],)))
    publish(servers, 30053, 53, Protocol.UDP)
    publish(servers, 30054, 54, Protocol.UDP)
    with serving(servers.far, "far", 7000, tunnel):
        for client, address, port in (
            (servers.one.namespace, shop[4], 53),
            (servers.far, servers.h1.address, 30053),
        ):
            assert soon(client, address, port, udp=b"?").server == "far"
            assert is_silent(client, address, port + 1, udp=b"?")
    assert f"published port 30054/udp skips {FAR[4]}" in plait(servers.h1, "status", status=3)


def test_backends_serve_their_own_ports_and_are_checked_there(servers: Servers) -> None:
    shop, one, two = create(servers, "80:8000", "443:8443"), servers.one, servers.two
    plait(servers.h1, "service", "set", "shop", "--health", "tcp", "--interval", "0.2")
    declare(
        servers,
        BackendSpec(port=one.name, ports=(parse_port("80:9080"),)),
        BackendSpec(port=two.name, ports=(parse_port("443:9443"),)),
    )
    publish(servers, 30080, 80)

    def checked() -> list[bool]:
        state = servers.lab.frontend.run(lambda intent: intent.services.state("shop"))
        return [each.is_alive for each in state.backends if each.checked_by]

    wait_until(lambda: checked() == [False, False], "both checks fail")
    with serving(one.namespace, "one", 9080), serving(two.namespace, "two", 9443):
        wait_until(lambda: all(checked()), "both checks pass")
        for address in shop.values():
            for end in (one, two):
                assert {soon(end.namespace, address, 80).server for _ in range(8)} == {"one"}
                assert {soon(end.namespace, address, 443).server for _ in range(8)} == {"two"}
        assert soon(servers.far, servers.h2.address, 30080) == ("one", FAR[4])


@pytest.mark.parametrize("check", ["tcp", "udp"])
def test_addresses_inside_and_outside_are_checked(servers: Servers, check: str) -> None:
    shop, one, two = create(servers, "80:7000", "53:7000/udp"), servers.one, servers.two
    plait(servers.h1, "service", "set", "shop", "--health", check, "--interval", "0.5")
    declare(servers, BackendSpec(addresses=tuple(FAR.values())), BackendSpec(addresses=two.addresses))
    publish(servers, 30080, 80)

    def checked() -> dict[str | None, bool]:
        state = servers.lab.frontend.run(lambda intent: intent.services.state("shop"))
        return {each.checked_by: each.is_alive for each in state.backends}

    wait_until(lambda: checked() == {"h1": False, "h2": False}, "both checks fail", timeout_s=30)
    for name, namespace, host in (("far", servers.far, "h1"), ("two", two.namespace, "h2")):
        with serving(namespace, name, 7000):
            wanted = {"h1": False, "h2": False, host: True}
            wait_until(lambda wanted=wanted: checked() == wanted, f"only {name} is alive", timeout_s=30)
            for client, address, port in (
                *((one.namespace, each, 80) for each in shop.values()),
                (servers.far, servers.h1.address, 30080),
            ):
                assert {soon(client, address, port).server for _ in range(8)} == {name}


def test_a_local_service_keeps_clients_inside_on_their_host(servers: Servers) -> None:
    shop, one, two = create(servers, "80:7000", is_local=True), servers.one, servers.two
    declare(servers, BackendSpec(port=one.name))
    publish(servers, 30080, 80)
    with serving(one.namespace, "one", 7000), serving(servers.h2.namespace, "h2", 7000):
        assert soon(one.namespace, shop[4], 80).server == "one"
        assert soon(servers.far, servers.h2.address, 30080).server == "one"
        with pytest.raises(ConnectionRefusedError), client_socket(two, shop[4], socket.SOCK_STREAM) as client:
            client.connect((shop[4], 80))
        declare(servers, BackendSpec(port=one.name), BackendSpec(addresses=(servers.h2.address,)))
        for end, name in ((two, "h2"), (one, "one")):
            assert {soon(end.namespace, shop[4], 80).server for _ in range(16)} == {name}
