"""A backend that closes its port before it is drained costs no connection."""

import signal
import socket
import struct
from contextlib import closing

import pytest
from tests.lab.routing.conftest import VERSIONS, wait_reaches
from tests.lab.services.conftest import STREAM_PORT, MakeService, Place, address
from tests.lab.services.handshakes import Handshake, resets_sent

from plait.lab import netns
from plait.lab.answering import client_socket, family_of
from plait.lab.endpoint import Endpoint
from plait.lab.waiting import wait_until
from plait.wire.internet import TCP_ACK, TCP_SYN

pytestmark = pytest.mark.slow

both = pytest.mark.parametrize("version", VERSIONS)


@pytest.fixture(scope="module")
def stopping(place: Place) -> Endpoint:
    """An endpoint on h2 that does not listen."""
    end = place.routed.endpoint(place.web, "h2")
    wait_reaches(place.far, end.v4, end.v6)
    return end


@both
@pytest.mark.parametrize("who", ["other", "far"])
def test_the_repeated_syn_of_a_refused_client_gets_another_backend(
    place: Place, service: MakeService, stopping: Endpoint, version: int, who: str
) -> None:
    made, before = service(stopping), resets_sent(stopping)
    with closing(Handshake(getattr(place, who), address(made, version), 80)) as opening:
        opening.send_syn()
        wait_until(lambda: resets_sent(stopping) > before, "the backend refuses")
        place.add(made, place.backends[0])
        place.drain(made, stopping)
        place.wait_dealt(made, place.backends[0])
        opening.send_syn()
        assert opening.next_flags() == TCP_SYN | TCP_ACK


@both
def test_the_reset_of_an_open_connection_needs_no_agent(
    place: Place, service: MakeService, version: int
) -> None:
    end, agent = place.backends[1], place.lab.host("h1").agent.id
    asked, own = address(service(end), version), end.v6 if version == 6 else end.v4
    server = netns.inside(
        end.namespace, lambda: socket.create_server((own, STREAM_PORT), family=family_of(own))
    )
    with server, client_socket(place.near, asked, socket.SOCK_STREAM, 1) as client:
        client.connect((asked, STREAM_PORT))
        accepted, _ = server.accept()
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        agent.signal(signal.SIGSTOP)
        try:
            accepted.close()
            with pytest.raises(ConnectionResetError):
                client.recv(1)
        finally:
            agent.signal(signal.SIGCONT)
