"""A published service at every host: backends see the client outside, and answer by the host it came to."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from typing import NamedTuple

import pytest
from tests.lab.outside.north_south import (
    asked,
    downloads,
    forget_sizes,
    reported_mtu_bytes,
    tracked,
    wait_open,
)
from tests.lab.outside.north_south import published as published_port
from tests.lab.outside.ways import Inside, exit_of, wait_leads_out
from tests.lab.services.handshakes import Handshake, resets_sent
from tests.support.traffic.datagrams import ask
from tests.support.traffic.storm import Storm

from plait.intent import Intent
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, Client, connect, family_of
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.streams import TcpStream
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Action, Protocol
from plait.model.services import ServicePort
from plait.wire.internet import TCP_ACK, TCP_SYN

both = pytest.mark.parametrize("version", [4, 6])
STREAM_PORT = 5001
PORTS = (
    ServicePort(Protocol.TCP, 80, TCP_PORT),
    ServicePort(Protocol.UDP, 53, UDP_PORT),
    ServicePort(Protocol.TCP, STREAM_PORT, STREAM_PORT),
    ServicePort(Protocol.UDP, 59, 5901),
)
NUMBERS = (
    PortNumber(8088, 80),
    PortNumber(5300, 53, Protocol.UDP),
    PortNumber(5501, STREAM_PORT),
    PortNumber(5900, 59, Protocol.UDP),
)
TRIES = 30


class Somebody(NamedTuple):
    """Outside."""

    namespace: str


@pytest.fixture(scope="module")
def backends(lab: Lab, inside: Inside) -> Iterator[list[Endpoint]]:
    """One on each host, both with a way out, and filtered: their packets meet all trackers that there are."""
    allow = Action.ALLOW
    group = lab.frontend.run(lambda intent: intent.groups.create("everything", ingress=allow, egress=allow))
    ends = [inside.endpoint(host, groups=(group.id,)) for host in ("h1", "h2")]
    for end in ends:
        wait_leads_out(end)
    with ExitStack() as stack:
        for end in ends:
            stack.enter_context(Answering(end))
        yield ends
    for end in ends:
        end.delete()
    lab.frontend.run(lambda intent: intent.groups.delete(group.id))


@pytest.fixture(scope="module")
def published(lab: Lab, internet: Network, inside: Inside, backends: list[Endpoint]) -> Iterator[str]:
    """A service with these backends, published."""
    name = "shop"

    async def publish(intent: Intent) -> None:
        await intent.services.create(ServiceSpec(name=name, network=inside.network.id, ports=PORTS))
        for end in backends:
            await intent.backends.add(name, end.record.port or "")
        for number in NUMBERS:
            await intent.published.publish(number, network=internet.id, service=name)

    lab.frontend.run(publish)
    yield name
    lab.frontend.run(lambda intent: intent.services.delete(name, cascade=True))


def addresses(lab: Lab, internet: Network, version: int) -> list[str]:
    """Those of both hosts."""
    exits = [exit_of(lab, host, internet) for host in lab.hosts]
    found = [each.address(version) for each in exits if each is not None]
    assert len(found) == len(lab.hosts)
    return [each for each in found if each is not None]


def opens(client: Somebody, address: str) -> bool:
    try:
        return bool(connect(client, address, 8088, patience_s=0.5))
    except OSError:
        return False


@both
def test_every_backend_answers_at_every_host(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint], version: int
) -> None:
    client = Somebody(lab.outside.far)
    names = {end.name for end in backends}
    for address in addresses(lab, internet, version):
        wait_until(lambda address=address: opens(client, address), f"{address} answers")
        assert {connect(client, address, 8088) for _ in range(TRIES)} == names
        assert {ask(client, address, port=5300) for _ in range(TRIES)} == names


@pytest.mark.slow
@both
def test_endpoints_reach_it_too_and_so_do_its_own_backends(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint], version: int
) -> None:
    names = {end.name for end in backends}
    for client in backends:
        for address in addresses(lab, internet, version):
            assert {connect(client, address, 8088) for _ in range(TRIES)} == names
            assert {ask(client, address, port=5300) for _ in range(TRIES)} == names


LARGE = (3000, 9000)
"""Sizes of datagrams that come in fragments, and so do their answers."""


@pytest.mark.slow
@both
def test_datagrams_in_fragments_pass_like_whole_ones(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint], version: int
) -> None:
    names = {end.name for end in backends}
    with ExitStack() as stack:
        ports = {5300: names}
        for number, end in enumerate(backends, 5400):
            stack.enter_context(published_port(lab, internet, end, f"{number}:{UDP_PORT}/udp"))
            ports[number] = {end.name}
        for client in (Somebody(lab.outside.far), *backends):
            for address in addresses(lab, internet, version):
                # The first datagram may only inform the client of the size that fits.
                wait_until(lambda: passes_large(client, address, 5300) in names, f"{address} answers")  # noqa: B023
                for port, expected in ports.items():
                    assert {passes_large(client, address, port) for _ in range(5)} <= expected
    # For the kernel's datapath ovs-vswitchd answers pings, and sends nothing that is larger than the MTU.
    for address in () if uses_kernel_datapath() else addresses(lab, internet, version):
        pinged = ("ping", "-c", "1", "-W", "2", "-s", str(LARGE[0]), address)
        run(("ip", "netns", "exec", lab.outside.far, *pinged))


def passes_large(client: Client, address: str, port: int) -> str:
    """Return the name of the server that answers datagrams of both sizes; "" if none does."""
    try:
        return ask(client, address, *map(os.urandom, LARGE), port=port, patience_s=1)
    except OSError:
        return ""


@pytest.mark.slow
def test_backend_learns_the_path_mtu_outside_through_a_published_service(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint]
) -> None:
    far = lab.outside.far
    try:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1300")
        for end, other in (backends, backends[::-1]):
            lab.frontend.run(partial(_drained, published, other, True))
            for version in (4, 6):
                own = end.v6 if version == 6 else end.v4
                for address in addresses(lab, internet, version):
                    wait_until(partial(answers_alone, Somebody(far), address, end), f"{end.name} answers")
                    forget_sizes(end.namespace)
                    behind = own, STREAM_PORT
                    assert downloads(far, end.namespace, address, port=5501, behind=behind, size=1 << 18)
                    forget_sizes(end.namespace)
                    with asked(far, end.namespace, address, port=5900, behind=(own, 5901)) as answering:
                        assert reported_mtu_bytes(answering) == 1300, (end.name, address)
            lab.frontend.run(partial(_drained, published, other, False))
    finally:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1500")


async def _drained(service: str, end: Endpoint, draining: bool, intent: Intent) -> None:
    await intent.backends.drain(service, end.record.port or "", draining=draining)


def answers_alone(client: Somebody, address: str, end: Endpoint) -> bool:
    """Whether a backend gets all new connections there."""
    return {connect(client, address, 8088) for _ in range(10)} == {end.name}


@pytest.mark.slow
@both
def test_streams_go_on_while_their_backend_drains_and_no_connection_fails(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint], version: int
) -> None:
    client = Somebody(lab.outside.far)
    stays, drains = backends

    def drained(end: Endpoint, *, draining: bool) -> None:
        lab.frontend.run(
            lambda intent: intent.backends.drain(published, end.record.port or "", draining=draining)
        )

    def storm_until(storms: list[Storm], names: set[str]) -> None:
        for storm in storms:
            wait_until(lambda storm=storm: set(storm.wait_answered(TRIES)) == names, f"{names} answer")

    at = addresses(lab, internet, version)
    for address in at:
        wait_until(lambda address=address: opens(client, address), f"{address} answers")
    storms = [Storm(client, address, 8088).start() for address in at]
    drained(stays, draining=True)
    storm_until(storms, {drains.name})
    behind = (drains.v6 if version == 6 else drains.v4), STREAM_PORT
    # More than a window of it, so that a tracker that sees one direction only would lose its way.
    streams = [
        TcpStream(client.namespace, drains.namespace, address, port=5501, behind=behind).start()
        for address in at
    ]
    assert all(each.wait_received(1 << 20) for each in streams)
    drained(stays, draining=False)
    drained(drains, draining=True)
    storm_until(storms, {stays.name})
    assert all(each.wait_received(1 << 20) for each in streams)
    assert all(each.stop().whole for each in streams)
    drained(drains, draining=False)
    for storm in storms:
        storm.stop()
        assert storm.failed == []


@pytest.mark.slow
@both
def test_a_refused_client_gets_another_backend_or_the_refusal_when_it_repeats_its_syn(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint], version: int
) -> None:
    client, (first, second) = Somebody(lab.outside.far), backends

    def only(end: Endpoint | None) -> None:
        for each in sorted(backends, key=lambda each: each is not end):
            port, drains = each.record.port or "", end not in (None, each)
            lab.frontend.run(
                lambda intent, port=port, drains=drains: intent.backends.drain(
                    published, port, draining=drains
                )
            )
        names = {each.name for each in backends if end in (None, each)}
        for address in at:
            wait_until(
                lambda address=address: {connect(client, address, 8088) for _ in range(TRIES)} == names,
                f"{names} answer",
            )

    at = addresses(lab, internet, version)
    for address in at:
        wait_until(lambda address=address: opens(client, address), f"{address} answers")
    only(first)
    before = resets_sent(first)
    with ExitStack() as stack:
        stack.callback(only, None)
        for address in at:
            with pytest.raises(ConnectionRefusedError):
                connect(client, address, 5501)
        assert resets_sent(first) == before + 2 * len(at)
        openings = [stack.enter_context(closing(Handshake(client, address, 5501))) for address in at]
        for each in openings:
            each.send_syn()
        wait_until(lambda: resets_sent(first) == before + 3 * len(at), "the backend refuses")
        own = second.v6 if version == 6 else second.v4
        listen = partial(socket.create_server, (own, STREAM_PORT), family=family_of(own))
        stack.enter_context(netns.inside(second.namespace, listen))
        only(second)
        for each in openings:
            each.send_syn()
            assert each.next_flags() == TCP_SYN | TCP_ACK


@pytest.mark.slow
def test_connection_is_flushed_on_its_entry_host_and_at_the_backend(
    lab: Lab, internet: Network, published: str, backends: list[Endpoint]
) -> None:
    client, far_end = Somebody(lab.outside.far), backends[1]
    number = PortNumber(8188, STREAM_PORT)

    def known(name: str) -> bool:
        return any(f"dport={number.number})" in each for each in tracked(lab.host(name)))

    lab.frontend.run(partial(_drained, published, backends[0], True))
    made = lab.frontend.run(lambda i: i.published.publish(number, network=internet.id, service=published))
    behind = far_end.v4, STREAM_PORT
    wait_open(lab, far_end, addresses(lab, internet, 4)[0], number.number, behind)
    opened = TcpStream(
        client.namespace, far_end.namespace, addresses(lab, internet, 4)[0], port=number.number, behind=behind
    )
    assert opened.start().wait_received(1 << 15)
    assert all(known(name) for name in lab.hosts)
    lab.frontend.run(lambda intent: intent.published.unpublish(made.id))
    opened.stop(timeout_s=0)
    for name in lab.hosts:
        wait_until(lambda name=name: not known(name), f"{name} knows nothing of it")
    lab.frontend.run(partial(_drained, published, backends[0], False))
