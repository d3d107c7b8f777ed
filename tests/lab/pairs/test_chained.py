"""Chains in each lab of pairs: packets pass their functions, and none gets around them or a rule."""

import socket
from functools import partial
from itertools import product

import pytest
from tests.lab.chains.conftest import Place
from tests.lab.chains.test_chains import NOBODY, PROBE_MS, both_ways
from tests.lab.routing.conftest import wait_reaches
from tests.support.traffic.datagrams import ask
from tests.support.traffic.wire import Wire

from plait.features.chains.model import FunctionMode, OnFailure
from plait.lab.answering import UDP_PORT, client_socket
from plait.lab.endpoint import Endpoint
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action

pytestmark = pytest.mark.slow

_FORBIDDEN = b"around the chain"


def test_requests_and_answers_pass_a_router_and_a_bridge(place: Place) -> None:
    router, bridge = place.appliance("h2").firewall(), place.appliance("h1").bridge()
    wall = place.function(router.ports, mode=FunctionMode.ROUTER, probe_ms=PROBE_MS)
    place.chain(wall, place.function(bridge.ports))
    place.wait_served()
    for (client, address), datagram in product(place.pairs(), (b"whole", b"in fragments" * 300)):
        router.seen(), bridge.seen()
        assert ask(client, address, datagram, port=UDP_PORT) == place.server.name
        assert router.seen() >= both_ways(client, address) <= bridge.seen()


def test_no_packet_gets_around_a_function_that_forwards_nothing(place: Place) -> None:
    """Neither on an open connection, nor as the first packet of an endpoint."""
    closed = place.appliance("h2")
    function = place.function(closed.ports)
    with Wire(place.server.namespace) as wire:
        talks = [_datagrams(place, client, address) for client, address in place.pairs()]
        for talk in talks:
            wait_until(partial(_is_answered, talk), "the connection is open")
        place.chain(function)
        newcomers = [place.client(host) for host in ("h1", "h3")]
        wait_until(lambda: not place.members(function)[0].reason, "the member is up")
        place.wait_in_force(*place.clients, *newcomers)
        talks += [_datagrams(place, *pair) for pair in product(newcomers, place.server.addresses)]
        senders, seen = {talk.getsockname()[0] for talk in talks}, set[str]()

        def all_end_in_the_function() -> bool:
            for talk in talks:
                talk.send(_FORBIDDEN)
            seen.update(source for source, _ in closed.seen())
            return seen >= senders

        wait_until(all_end_in_the_function, "the function has packets of all connections")
        for client in (*place.clients, *newcomers):
            wait_reaches(client, *place.server.addresses)
        last = _datagrams(place, place.clients[0], place.server.v4, port=UDP_PORT + 1)
        last.send(b"the last one")
        assert not any(_FORBIDDEN in frame for frame in wire.until(lambda frame: b"the last one" in frame))
    place.run(
        lambda intent: intent.functions.set(function.id, probe_ms=PROBE_MS, on_failure=OnFailure.BYPASS)
    )
    place.wait_served()


def test_an_application_passes_packets_and_rules_still_apply_behind_it(place: Place) -> None:
    host = place.lab.host("h2")
    function = place.function(place.bare_ports(host.name), controller=NOBODY)
    place.chain(function)
    wait_until(lambda: not place.members(function)[0].reason, "the application's ports are up")
    place.wait_served(are_served=False)
    for rule in ("in_port=1,actions=2", "in_port=2,actions=1"):
        host.switch.ofctl("add-flow", function.members[0].bridge, rule)
    place.wait_served()
    place.stack.callback(place.run, lambda intent: intent.groups.set(place.groups[1], ingress=Action.ALLOW))
    place.run(lambda intent: intent.groups.set(place.groups[1], ingress=Action.DENY))
    place.wait_served(are_served=False)


def _datagrams(place: Place, client: Endpoint, address: str, *, port: int = UDP_PORT) -> socket.socket:
    made = place.stack.enter_context(client_socket(client, address, socket.SOCK_DGRAM, 0.5))
    made.connect((address, port))
    return made


def _is_answered(talk: socket.socket) -> bool:
    talk.send(b"before")
    try:
        return bool(talk.recv(100))
    except TimeoutError:
        return False
