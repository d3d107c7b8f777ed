"""Real processes whose program, library or Plait is replaced while they run."""

import mmap
import os
import random
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from tests.earlier import unpack
from tests.releases.replay import LAST_RELEASE
from tests.support.libraries import PreloadedLibrary
from tests.support.ports import free_port
from tests.unit.features.encryption.test_mesh_relay import ONE, TWO, handshake

from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.ports import PID_FILE, HeldPorts
from plait.features.encryption.contacts import Relays
from plait.model.routing.host_uplink import Listener
from plait.model.security.policy import Protocol
from plait.net.host_uplink import relay
from plait.net.host_uplink.ruleset import Target
from plait.net.processes import reexec
from plait.net.processes.process_id import ProcessId
from plait.runtime import own_modules

LOOPBACK = "127.0.0.1"
TIMEOUT_S = 60


@pytest.fixture
def library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[PreloadedLibrary]:
    yield PreloadedLibrary(tmp_path, monkeypatch)
    for file in (*tmp_path.glob(PID_FILE), *tmp_path.glob("relay-*")):
        ProcessId.read(file).signal(signal.SIGKILL)


def udp_socket() -> socket.socket:
    opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    opened.settimeout(TIMEOUT_S)
    opened.bind((LOOPBACK, 0))
    return opened


def published(server: socket.socket) -> HostPort:
    """Return a free port that leads to this server."""
    protocol = Protocol.TCP if server.type == socket.SOCK_STREAM else Protocol.UDP
    listener = Listener(protocol, LOOPBACK, free_port())
    target = *server.getsockname(), LOOPBACK
    return HostPort("p1", listener, relay.Port(*listener, *target, ""), Target(*target), True)


def start_agent(folder: Path, port: HostPort) -> None:
    ports = HeldPorts(folder / "s", folder, {})
    ports.hold([port], 1)
    assert ports.held == [port]


def test_a_process_without_the_handler_ends_only_if_its_program_was_replaced(tmp_path: Path) -> None:
    program = Path(shutil.copy("/bin/cat", tmp_path))
    as_default = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)  # nohup(1) would have it ignored.
    environment = own_modules.environment()
    with subprocess.Popen(
        [program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, preexec_fn=as_default
    ) as process:
        # Popen can return while the child is in execve, and `renew` leaves such a process alone.
        os.write(process.stdin.fileno(), b"\n")
        assert process.stdout.readline() == b"\n"
        ProcessId.of_child(process.pid).write(tmp_path / "pid")
        reexec.renew(tmp_path / "pid")
        assert process.poll() is None
        program.unlink()
        reexec.renew(tmp_path / "pid")
        assert process.wait(TIMEOUT_S) == -signal.SIGHUP


def test_a_deleted_file_that_is_no_library_outdates_nothing(tmp_path: Path) -> None:
    (file := tmp_path / "data.sock.db").write_bytes(b"data")
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, prot=mmap.PROT_READ):
        file.unlink()
        assert not reexec.is_outdated(os.getpid())


def test_the_port_relay_keeps_its_connections_and_their_bytes(tmp_path: Path, library) -> None:
    data = random.Random(1).randbytes(32 << 20)
    with socket.create_server((LOOPBACK, 0)) as server, ThreadPoolExecutor() as threads:
        server.settimeout(TIMEOUT_S)
        start_agent(tmp_path, port := published(server))
        client = socket.create_connection(port.listener[1:], TIMEOUT_S)
        client.shutdown(socket.SHUT_WR)
        with client, server.accept()[0] as accepted, client.makefile("rb") as received:
            assert accepted.recv(1) == b""
            # The client reads nothing yet, so all buffers on the path are full.
            accepted.setblocking(False)
            sent_bytes = 0
            with suppress(BlockingIOError):
                while True:
                    sent_bytes += accepted.send(data[sent_bytes : sent_bytes + (1 << 16)])
            before = ProcessId.read(tmp_path / PID_FILE)
            library.update()
            start_agent(tmp_path, port)
            assert ProcessId.read(tmp_path / PID_FILE) == before
            assert library.is_current_in(before.pid)
            reading = threads.submit(received.read)
            accepted.settimeout(TIMEOUT_S)
            accepted.sendall(data[sent_bytes:])
            accepted.shutdown(socket.SHUT_WR)
            is_intact = reading.result() == data
            assert is_intact
        with socket.create_connection(port.listener[1:], TIMEOUT_S):
            server.accept()[0].close()


def test_the_port_relay_keeps_the_source_port_of_a_udp_client(tmp_path: Path, library) -> None:
    with udp_socket() as server, udp_socket() as client:
        start_agent(tmp_path, port := published(server))
        client.connect(port.listener[1:])
        client.send(b"first")
        _, source = server.recvfrom(100)
        library.update()
        start_agent(tmp_path, port)
        assert library.is_current_in(ProcessId.read(tmp_path / PID_FILE).pid)
        server.sendto(b"response", source)
        assert client.recv(100) == b"response"
        client.send(b"second")
        assert server.recvfrom(100) == (b"second", source)


def install(folder: Path, name: str) -> Path:
    """Replace the Plait in a folder. Return a file that gets the pid of each process that imports it."""
    package, users = folder / "plait", folder / name
    shutil.rmtree(package, ignore_errors=True)
    shutil.copytree(Path(own_modules.__file__).parents[1], package)
    with (package / "__init__.py").open("a") as source:
        source.write(f"import os\nprint(os.getpid(), file=open({str(users)!r}, 'a'), flush=True)\n")
    users.touch()
    return users


@pytest.mark.usefixtures("library")
@pytest.mark.parametrize("former", ["this version", LAST_RELEASE.name])
def test_the_port_relay_loads_an_upgrade_once_and_keeps_its_client(tmp_path, monkeypatch, former):
    folder = tmp_path / "src"
    monkeypatch.setattr(own_modules, "_ROOT", folder)
    if former == "this version":
        install(folder, "former")
    else:
        unpack(former, tmp_path)
    with udp_socket() as server, udp_socket() as client:
        start_agent(tmp_path, port := published(server))
        client.sendto(b"first", port.listener[1:])
        _, source = server.recvfrom(100)
        pid = ProcessId.read(tmp_path / PID_FILE).pid
        users = install(folder, "upgraded")
        start_agent(tmp_path, port)
        imports = users.read_text().split()
        assert set(imports) == {str(pid)}
        start_agent(tmp_path, port)
        assert users.read_text().split() == imports
        server.sendto(b"response", source)
        assert client.recv(100) == b"response"


@pytest.mark.usefixtures("library")
def test_the_port_relay_of_an_installation_in_another_folder_is_replaced(tmp_path, monkeypatch):
    with udp_socket() as server, udp_socket() as client:
        start_agent(tmp_path, port := published(server))
        users = install(tmp_path / "other", "users")
        monkeypatch.setattr(own_modules, "_ROOT", tmp_path / "other")
        start_agent(tmp_path, port)
        client.sendto(b"first", port.listener[1:])
        assert server.recv(100) == b"first"
        assert users.read_text().split() == [str(ProcessId.read(tmp_path / PID_FILE).pid)]


def test_a_mesh_relay_needs_no_new_handshake(tmp_path: Path, library) -> None:
    with udp_socket() as one, udp_socket() as two:
        entrance = LOOPBACK, Relays(tmp_path).port(ONE, TWO)
        one.sendto(handshake(1, to=TWO), entrance)
        two.sendto(handshake(1, to=ONE), entrance)
        one.recv(200)
        library.update()
        Relays(tmp_path).renew()
        one.sendto(b"\4 encrypted", entrance)
        assert two.recv(100) == b"\4 encrypted"
        assert library.is_current_in(ProcessId.read(tmp_path / f"relay-{entrance[1]}").pid)
