"""A disabled port stays plugged in, and no packet passes it: neither by the switch nor past it."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.fast_path.test_fast_path import counted
from tests.lab.policy.probes import address_of

from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Port, PortState

NUMBER = 53


class Talk:
    """Datagrams between two endpoints."""

    def __init__(self, ends: list[Endpoint], sockets: list[socket.socket], family: int) -> None:
        self._sockets = sockets
        self._addresses = [(address_of(end, family), NUMBER) for end in ends]

    def send(self, side: int, text: bytes) -> None:
        self._sockets[side].sendto(text, self._addresses[1 - side])

    def passed(self, count: int = 50) -> list[int]:
        """Send so many each way, and return how many arrive at either end."""
        text = os.urandom(16)
        for _ in range(count):
            self.send(0, text)
            self.send(1, text)
        return [self._arrived(each, text) for each in self._sockets]

    def _arrived(self, end: socket.socket, text: bytes) -> int:
        found = 0
        try:
            while True:
                found += end.recv(100) == text
        except TimeoutError:
            return found


@contextmanager
def talking(one: Endpoint, other: Endpoint, family: int) -> Iterator[Talk]:
    kind = socket.AF_INET if family == 4 else socket.AF_INET6
    ends = [one, other]
    sockets = [netns.inside(end.namespace, lambda: socket.socket(kind, socket.SOCK_DGRAM)) for end in ends]
    with sockets[0], sockets[1]:
        for end, each in zip(ends, sockets, strict=True):
            each.bind((address_of(end, family), NUMBER))
            each.settimeout(0.2)
        yield Talk(ends, sockets, family)


@pytest.mark.parametrize("other_host", [pytest.param("h1", marks=pytest.mark.slow), "h2"])
@pytest.mark.parametrize("what", ["port", pytest.param("network", marks=pytest.mark.slow)])
def test_no_packet_passes_while_a_port_or_its_network_is_disabled(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, family: int, other_host: str, what: str
) -> None:
    of = network()
    one, other = endpoint(of, "h1"), endpoint(of, other_host)
    host, ref = lab.host("h1"), str(one.record.port)

    def enable(*, enabled: bool) -> Port:
        if what == "network":
            lab.frontend.run(lambda intent: intent.networks.set(of.id, enabled=enabled))
            return lab.frontend.run(lambda intent: intent.ports.get(ref))
        return lab.frontend.run(lambda intent: intent.ports.set(ref, enabled=enabled))

    def is_down(port: Port) -> bool:
        statuses = lab.frontend.run(lambda intent: intent.ports.statuses([port]))
        return statuses[port.id].state is PortState.DOWN and "disabled" in statuses[port.id].reason

    with talking(one, other, family) as talk:

        def goes_past() -> bool:
            before = counted(lab)
            return all(talk.passed()) and (counted(lab) - before)["sent"] > 0

        wait_until(goes_past, "datagrams go past the switch both ways")
        at_switch = one.at_switch
        port = enable(enabled=False)
        wait_until(lambda: is_down(port), "the port is down")
        assert talk.passed(200) == [0, 0]
        assert one.at_switch == at_switch, "the device stays plugged in"
        host.kill_agent()
        host.start_agent()
        lab.wait_ready("h1")
        assert host.ask("status")["sent"] == 0
        assert talk.passed(200) == [0, 0]
        port = enable(enabled=True)
        lab.frontend.run(lambda intent: intent.ports.wait_up(port, timeout_s=20))
        wait_until(goes_past, "datagrams go past the switch again")
