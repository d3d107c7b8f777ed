"""Policies and errors see the backend; the client sees the service."""

import socket
from collections.abc import Iterator
from itertools import count

import pytest
from tests.lab.routing.conftest import VERSIONS, wait_reaches
from tests.lab.services.conftest import STREAM_PORT, MakeService, Place, address
from tests.support.traffic.datagrams import ask

from plait.intent import Intent
from plait.lab import netns
from plait.lab.answering import TCP_PORT, client_socket, connect, family_of
from plait.lab.endpoint import Endpoint
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol
from plait.model.services import ServicePort

pytestmark = pytest.mark.slow

both = pytest.mark.parametrize("version", VERSIONS)
_numbers = count(1)
MTU_DISCOVER = {4: (socket.IPPROTO_IP, 10, 2), 6: (socket.IPPROTO_IPV6, 23, 2)}
MTU = {4: (socket.IPPROTO_IP, 14), 6: (socket.IPPROTO_IPV6, 24)}
"""To make no fragments; what is known of the way. Source: ip(7), ipv6(7)."""


@pytest.fixture(params=[True, False], ids=["stateful", "stateless"])
def filtered(place: Place, request: pytest.FixtureRequest) -> Iterator[Place]:
    """Backends let in only the client `near`, and only to their TCP port; `near` may say nothing else."""
    suffix = next(_numbers)
    clients, servers = f"clients-{suffix}", f"servers-{suffix}"

    async def begin(intent: Intent) -> None:
        await intent.groups.create(clients, isolated=True, egress=Action.DENY, stateful=request.param)
        await intent.groups.create(servers, isolated=True, stateful=request.param)
        ports = (TCP_PORT, TCP_PORT)
        for group, direction, remote in (
            (clients, Direction.EGRESS, servers),
            (servers, Direction.INGRESS, clients),
        ):
            await intent.rules.add(
                group, direction, protocol=Protocol.TCP, ports=ports, remote_group=remote, name=f"to-{remote}"
            )
        if not request.param:
            answers = {"protocol": Protocol.TCP, "ports": (32768, 60999), "remote_group": servers}
            await intent.rules.add(clients, Direction.INGRESS, name="answers", **answers)
        await intent.members.add(clients, [place.near.record.port or ""])
        await intent.members.add(servers, [end.record.port or "" for end in place.backends])

    async def end(intent: Intent) -> None:
        await intent.rules.remove(clients, f"to-{servers}")
        await intent.rules.remove(servers, f"to-{clients}")
        if not request.param:
            await intent.rules.remove(clients, "answers")
        await intent.members.remove(clients, [place.near.record.port or ""])
        await intent.members.remove(servers, [end.record.port or "" for end in place.backends])
        for group in (clients, servers):
            await intent.groups.delete(group)

    place.lab.frontend.run(begin)
    yield place
    place.lab.frontend.run(end)
    wait_reaches(place.far, place.near.v4, *(each.v4 for each in place.backends))


def answered(client: Endpoint, asked: str) -> bool:
    try:
        connect(client, asked, patience_s=0.3)
    except OSError:
        return False
    return True


@both
def test_policies_on_both_sides_see_the_backend(filtered: Place, service: MakeService, version: int) -> None:
    asked = address(service(), version)
    names = {end.name for end in filtered.backends}
    wait_until(lambda: not answered(filtered.far, asked), "backends are filtered")
    wait_until(lambda: {connect(filtered.near, asked) for _ in range(20)} == names, "near may ask them")
    assert not any(answered(filtered.far, asked) for _ in range(5))
    with pytest.raises(TimeoutError):
        ask(filtered.near, asked, patience_s=0.3)
    # Nobody stands between an endpoint and itself.
    own = filtered.backends[0]
    assert any(answered(own, asked) for _ in range(20))


@pytest.fixture(scope="module")
def narrow(place: Place) -> Endpoint:
    """A backend in a network with an MTU of 1300 that knows nothing of it."""
    network = place.routed.network(3, place.router, mtu_bytes=1300)
    end = place.backend(network, "h2")
    end.exec("ip", "link", "set", "eth0", "mtu", "1400")
    wait_reaches(place.near, end.v4, end.v6)
    return end


@both
def test_a_client_finds_the_mtu_of_the_backends_network(
    place: Place, service: MakeService, narrow: Endpoint, version: int
) -> None:
    made = service(narrow)
    behind = (narrow.v6 if version == 6 else narrow.v4), STREAM_PORT
    stream = TcpStream(
        place.near.namespace, narrow.namespace, address(made, version), port=STREAM_PORT, behind=behind
    ).start()
    assert stream.wait_received(1 << 20)
    assert stream.stop().whole
    assert "mtu 1300" in place.near.exec("ip", "route", "get", address(made, version))


@both
def test_the_sender_gets_errors_about_datagrams_too(
    place: Place, service: MakeService, narrow: Endpoint, version: int
) -> None:
    asked = address(service(narrow), version)
    place.near.exec("ip", f"-{version}", "route", "flush", "cache")
    with client_socket(place.near, asked, socket.SOCK_DGRAM) as asking:
        asking.setsockopt(*MTU_DISCOVER[version])
        asking.connect((asked, 53))
        asking.send(bytes(1330))
        wait_until(lambda: asking.getsockopt(*MTU[version]) == 1300, "the client knows the MTU")


@both
def test_a_backend_is_refused_by_a_client_that_has_closed_its_socket(
    place: Place, service: MakeService, version: int
) -> None:
    backend = place.backends[0]
    asked = address(service(backend, ports=(ServicePort(Protocol.UDP, 99, 9900),)), version)
    own = backend.v6 if version == 6 else backend.v4
    with netns.inside(
        backend.namespace, lambda: socket.socket(family_of(asked), socket.SOCK_DGRAM)
    ) as answering:
        answering.bind((own, 9900))
        answering.settimeout(5)
        with client_socket(place.near, asked, socket.SOCK_DGRAM, 5) as asking:
            asking.connect((asked, 99))
            asking.send(b"?")
            answering.connect(answering.recvfrom(16)[1][:2])
        answering.send(b"!")
        with pytest.raises(ConnectionRefusedError):
            answering.recv(16)
