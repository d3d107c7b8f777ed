"""One source port can have a connection to a service and another one to its backend."""

import socket
from contextlib import ExitStack
from itertools import count

import pytest
from tests.lab.routing.conftest import VERSIONS
from tests.lab.services.conftest import address

from plait.intent import BackendSpec
from plait.lab.answering import TCP_PORT, UDP_PORT, client_socket

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("version", VERSIONS)]
_source_ports = count(20_000)


def connected(client, kind, source_port, target):
    connection = client_socket(client, target[0], kind)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    connection.bind(("", source_port))
    connection.connect(target)
    return connection


@pytest.fixture(params=["port", "address"])
def shop(request, place, service):
    """A service in front of the second backend."""
    backend = place.backends[1]
    made = service(backend)
    if request.param == "address":
        place.remove(made, backend)
        place.wait_dealt(made)
        specs = [BackendSpec(addresses=(backend.v4, backend.v6))]
        assert place.lab.frontend.run(lambda intent: intent.backends.replace(made.id, specs)) == []
        place.wait_dealt(made, backend)
    return made


def both_orders(place, shop, version, port, target_port):
    backend = place.backends[1]
    targets = (
        (address(shop, version), port),
        (backend.v6 if version == 6 else backend.v4, target_port),
    )
    for client in (place.near, place.other, place.far):
        yield from ((client, next(_source_ports), order) for order in (targets, targets[::-1]))


@pytest.mark.parametrize("closes_first", [True, False], ids=["in turn", "at once"])
def test_both_tcp_connections_are_answered(place, shop, version, closes_first):
    for client, source_port, targets in both_orders(place, shop, version, 80, TCP_PORT):
        with ExitStack() as opened:
            for target in targets:
                connection = opened.enter_context(connected(client, socket.SOCK_STREAM, source_port, target))
                assert connection.recv(64).decode().strip() == place.backends[1].name
                if closes_first:
                    connection.shutdown(socket.SHUT_WR)
                    assert connection.recv(1) == b""


def test_datagrams_are_answered_from_the_address_that_they_were_sent_to(place, shop, version):
    for client, source_port, targets in both_orders(place, shop, version, 53, UDP_PORT):
        for size in (10, 3000):
            for target in targets:
                with connected(client, socket.SOCK_DGRAM, source_port, target) as connection:
                    connection.send(bytes(size))
                    assert connection.recv(4000).endswith(bytes(size))
