"""Connections directly to a backend's port. The fast path is off, so that the switch sees all of them."""

import socket
import struct
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do
from tests.lab.routing.conftest import VERSIONS
from tests.lab.services.conftest import address
from tests.lab.services.test_source_ports import connected

from plait.lab.answering import TCP_PORT, Answering
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.parametrize("version", VERSIONS)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, fast_path=False) as lab:
        lab.start_agents()
        lab.network("web", "10.1.0.0/24", "fd00:1::/64")
        _, backend = (lab.endpoint(name, network="web", host="h1") for name in ("client", "backend"))
        do(lab, f"service create shop --network web --port 80:{TCP_PORT}", "backend add shop backend")
        switch = lab.host("h1").switch
        wait_until(lambda: f"nat(dst={backend.v4}" in switch.ofctl("dump-flows", "br-int"), "shop has flows")
        with Answering(backend):
            yield lab


def greeted(lab: Lab, source_port: int, target: tuple[str, int]) -> socket.socket:
    """Return a connection that the backend has answered. Closing it sends a reset."""
    connection = connected(lab.endpoints()["client"], socket.SOCK_STREAM, source_port, target)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    assert connection.recv(64) == b"backend\n"
    return connection


def test_a_client_uses_one_source_port_again_and_again(lab: Lab, version: int) -> None:
    """The userspace switch of Open vSwitch 3.1.0 aborts if such a connection is needlessly translated."""
    target = lab.endpoints()["backend"].addresses[version == 6], TCP_PORT
    for _ in range(3):
        greeted(lab, 20_000, target).close()


@pytest.mark.parametrize("order", [1, -1], ids=["service first", "backend first"])
def test_one_source_port_reaches_the_service_and_its_backend_at_once(
    lab: Lab, version: int, order: int
) -> None:
    shop = lab.frontend.run(lambda intent: intent.services.get("shop"))
    targets = (address(shop, version), 80), (lab.endpoints()["backend"].addresses[version == 6], TCP_PORT)
    first, second = targets[::order]
    for _ in range(2):
        with greeted(lab, 21_000 + order, first) as earlier, greeted(lab, 21_000 + order, second) as later:
            for connection in (earlier, later):
                connection.shutdown(socket.SHUT_WR)
                assert connection.recv(1) == b""
