"""The ports that a host holds for published ports, with the real process that holds them."""

import asyncio
import errno
import os
import socket
import sys
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from tests.support.ports import free_port

from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.ports import FREE_FOR_S, PID_FILE, HeldPorts
from plait.doctor.checks.switch import crowded_relay
from plait.model.routing.host_uplink import Listener
from plait.model.security.policy import Protocol
from plait.net.host_uplink import docker_dns, relay
from plait.net.host_uplink.ruleset import Target
from plait.net.processes.process_id import ProcessId
from plait.net.transport import sockets


def at(number: int, publication: str = "p1", protocol: Protocol = Protocol.TCP) -> HostPort:
    listener = Listener(protocol, "127.0.0.1", number)
    target = "127.0.0.1", 9, "127.0.0.1"
    return HostPort(publication, listener, relay.Port(*listener, *target, ""), Target(*target), True)


@pytest.fixture
def folder(tmp_path: Path):
    yield tmp_path
    agent(tmp_path).hold((), 0)
    if (tmp_path / PID_FILE).exists():
        assert ProcessId(*map(int, (tmp_path / PID_FILE).read_text().split())).wait_gone(20)


def agent(folder: Path, **own_ports: str) -> HeldPorts:
    return HeldPorts(folder / "s", folder, {int(number): remedy for number, remedy in own_ports.items()})


def test_a_port_that_a_program_had_is_taken_only_after_it_was_free_for_long(folder: Path) -> None:
    port = at(free_port())
    with socket.create_server(port.listener[1:]):
        agent(folder).hold([port], 1)
    ports = agent(folder)  # As after a reboot, where the agent starts before the program.
    ports.hold([port], 100)
    with socket.create_server(port.listener[1:]):
        ports.hold([port], 101)
    for now in (102, 101 + FREE_FOR_S):
        ports.hold([port], now)
        assert (ports.held, list(ports.refused)) == ([], ["p1"])
    ports.hold([port], 102 + FREE_FOR_S)
    assert (ports.held, ports.refused) == ([port], {})
    with pytest.raises(OSError, match="in use"):
        socket.create_server(port.listener[1:])


def at_address(number: int, address: str) -> HostPort:
    port = at(number)
    return replace(
        port, listener=port.listener._replace(address=address), relayed=port.relayed._replace(address=address)
    )


@pytest.mark.parametrize(
    ("taken", "free"), [("127.0.0.1", "::1"), ("::1", "127.0.0.1"), ("127.0.0.2", "127.0.0.1")]
)
def test_a_partly_published_port_says_so_and_names_the_program(folder: Path, taken: str, free: str) -> None:
    number, ports = free_port(), agent(folder)
    wanted = [at_address(number, taken), at_address(number, free)]
    with sockets.bound("tcp", taken, number):
        for now in (1, 2):
            ports.hold(wanted, now)
            assert ports.held == wanted[1:]
            assert f"published only at {free}, and not at {taken}, because process" in ports.refused["p1"][0]
            assert f"(pid {os.getpid()}) has it" in ports.refused["p1"][0]
        assert list(sockets.users("tcp", number, taken)) == [os.getpid()]


def test_a_refusal_never_names_the_process_that_holds_published_ports(folder: Path) -> None:
    number, ports = free_port(), agent(folder)
    with socket.socket() as unlisted:  # It does not listen, so /proc shows no process for it.
        unlisted.bind(("127.0.0.1", number))
        ports.hold([at_address(number, "127.0.0.1"), at_address(number, "::1")], 1)
        assert ports.refused["p1"][0].endswith("because another program, or the kernel, has it")
    assert sockets.refusal("tcp", number, errno.EADDRINUSE, "::1")[0] == "a published port has it"


def test_a_port_that_the_relay_holds_for_an_earlier_agent_is_not_refused(folder: Path) -> None:
    port = at(free_port())
    agent(folder).hold([port], 1)
    assert agent(folder).refusal([port.listener]) is None


def test_a_program_at_another_address_of_a_held_port_is_named(folder: Path) -> None:
    (ports := agent(folder)).hold([port := at(free_port())], 1)
    other = port.listener._replace(address="127.0.0.2")
    with socket.create_server(other[1:]):
        assert f"(pid {os.getpid()}) has it" in ports.refusal([other])[0]


def test_a_port_that_is_freed_during_the_search_for_its_program_is_not_refused(folder, monkeypatch) -> None:
    port = at(free_port())
    with socket.create_server(port.listener[1:]) as ending:
        monkeypatch.setattr(sockets, "users", lambda *_: ending.close() or {})
        assert agent(folder).refusal([port.listener]) is None


def test_released_ports_leave_no_process_and_no_file(folder: Path) -> None:
    taken, free = at(free_port()), at(free_port(), "p2")
    with socket.create_server(taken.listener[1:]):
        agent(folder).hold([taken, free], 1)
    process = ProcessId.read(folder / PID_FILE)
    agent(folder).release(2)
    assert (list(folder.iterdir()), process.wait_gone(20)) == ([], True)


def test_the_first_port_is_held_before_the_process_has_started(folder, monkeypatch):
    port = at(free_port())
    os.mkfifo(gate := folder / "gate")
    (python := folder / "python").write_text(f'#!/bin/sh\ncat {gate}; exec {sys.executable} "$@"\n')
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    try:
        (ports := agent(folder)).hold([port], 1)
        assert ports.held == [port]
        client = socket.create_connection(port.listener[1:], timeout=60)
    finally:
        gate.write_text("")
    with client:
        assert client.recv(1) == b""  # The relay has accepted it, and its target refuses.


def test_a_client_that_reads_nothing_delays_no_other_and_each_direction_ends_by_itself(folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        port = at(free_port())
        relayed = port.relayed._replace(target_number=server.getsockname()[1])
        agent(folder).hold([replace(port, relayed=relayed)], 1)
        server.settimeout(60)

        def connect() -> tuple[socket.socket, socket.socket]:
            client = stack.enter_context(socket.create_connection(port.listener[1:], timeout=60))
            return client, stack.enter_context(server.accept()[0])

        (slow, to_slow), sent = connect(), 0
        with suppress(BlockingIOError):
            while True:
                sent += to_slow.send(bytes(1 << 16), socket.MSG_DONTWAIT)
        to_slow.close()
        client, served = connect()
        served.settimeout(60)
        client.sendall(b"request")
        client.shutdown(socket.SHUT_WR)
        assert read_all(served) == b"request"
        served.sendall(b"response")
        served.close()
        assert (read_all(client), len(read_all(slow))) == (b"response", sent)


@pytest.mark.parametrize("stays", ["its other version", "another target", "another address"])
def test_a_connection_lasts_while_its_port_is_published_for_the_other_version(folder, stays) -> None:
    number, ports = free_port(), agent(folder)
    with socket.create_server(("127.0.0.1", 0)) as server:

        def leading_to(target: int, address: str) -> HostPort:
            port = at_address(number, address)
            return replace(port, relayed=port.relayed._replace(target_number=target))

        own = leading_to(target := server.getsockname()[1], "127.0.0.1")
        other = leading_to(
            9 if stays == "another target" else target, "127.0.0.2" if stays == "another address" else "::1"
        )
        ports.hold([own, other], 1)
        server.settimeout(60)
        with socket.create_connection(own.listener[1:], timeout=60) as client, server.accept()[0] as served:
            ports.hold([other], 2)
            sockets.bound(*own.listener).close()
            if stays == "its other version":
                served.sendall(b"x")
                assert client.recv(1) == b"x"
                ports.hold([own, other], 3)
                ports.hold([at(free_port())], 4)
            assert client.recv(1) == b""


def test_a_new_udp_client_replaces_a_silent_one(folder: Path) -> None:
    udp = partial(socket.socket, type=socket.SOCK_DGRAM)
    with udp() as server, udp() as steady:
        server.bind(("127.0.0.1", 0))
        port = at(free_port(), protocol=Protocol.UDP)
        relayed = port.relayed._replace(target_number=server.getsockname()[1])
        agent(folder).hold([replace(port, relayed=relayed)], 1)
        server.settimeout(20)

        def source_of(client: socket.socket) -> object:
            client.sendto(b"query", port.listener[1:])
            return server.recvfrom(64)[1]

        first = source_of(steady)
        for number in range(relay.MOST_SENDERS + 100):
            with udp() as client:
                client.bind((f"127.1.{number // 250}.{1 + number % 250}", 0))
                source_of(client)
            assert number % 50 or source_of(steady) == first


def read_all(connection: socket.socket) -> bytes:
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def test_a_port_that_the_engine_binds_counts_as_held_and_stays_free(folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as engine:
        port = replace(at(engine.getsockname()[1]), is_bound=True)
        own = Path("/proc/self/comm").read_text().strip()
        assert agent(folder).refusal([port.listener], ["podman", own]) is None
        assert "has it" in agent(folder).refusal([port.listener], ["podman"])[0]
    ports = agent(folder)
    ports.hold([port], 1)
    assert (ports.held, ports.is_alive()) == ([port], True)
    socket.create_server(port.listener[1:]).close()


@pytest.mark.parametrize(
    ("text", "server"),
    [
        ('{"dns": ["169.254.169.253", "fd70:6c61:6974:53::53", "192.0.2.53", "192.0.2.54"]}', "192.0.2.53"),
        ('{"dns": ["169.254.169.253"]}', None),
        ('{"dns": ["192.0.2.53", "192.0.2.54"]}', None),
        ('{"dns": ["169.254.169.253", "1.2.3.4; flush ruleset", 5]}', None),
        *((text, None) for text in ("", "[]", "{}", '{"dns": []}', '{"dns": null}')),
    ],
)
def test_docker_s_next_server_is_the_first_of_ipv4_behind_the_resolver(tmp_path: Path, text, server) -> None:
    (tmp_path / "daemon.json").write_text(text)
    assert docker_dns.next_server(tmp_path / "daemon.json") == server


def test_a_self_check_warns_before_the_relay_is_full(folder: Path, monkeypatch) -> None:
    monkeypatch.setattr(relay, "MOST_CONNECTIONS", 100)
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        port = at(free_port())
        relayed = port.relayed._replace(target_number=server.getsockname()[1])
        agent(folder).hold([replace(port, relayed=relayed)], 1)
        for further_clients, codes in ((70, []), (10, ["relay-nearly-full"])):
            for _ in range(further_clients):
                stack.enter_context(socket.create_connection(port.listener[1:]))
                stack.enter_context(server.accept()[0])
            assert [finding.fault.kind.code for finding in crowded_relay(folder)] == codes


def test_the_second_publication_of_a_port_is_refused(folder: Path) -> None:
    number = free_port()
    ports = agent(folder)
    ports.hold([at(number), at(number, "p2")], 1)
    assert (ports.held, list(ports.refused)) == ([at(number)], ["p2"])


def test_a_refusal_names_the_option_of_a_port_that_plait_has(folder: Path) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as mesh:
        mesh.bind(("127.0.0.1", 0))
        number = mesh.getsockname()[1]
        refusal = agent(folder, **{str(number): "set mesh_port"}).refusal(
            [at(number, "p", Protocol.UDP).listener]
        )
    assert refusal[1] == "set mesh_port"
    assert (
        "does not have that address" in agent(folder).refusal([Listener(Protocol.TCP, "192.0.2.99", 80)])[0]
    )


async def test_the_watchdogs_request_is_answered_and_frees_no_port(folder: Path) -> None:
    ports, port = agent(folder), at(free_port())
    ports.hold([port], 1)
    await asyncio.wait_for(ports.helper.ask(), 60)
    assert ports.helper.find().alive
    with pytest.raises(OSError, match="in use"):
        socket.create_server(port.listener[1:])
