"""Short connections, and the packets that the kernel's datapath hands to ovs-vswitchd for them."""

import re
import select
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

import pytest

from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until

needs_kernel = pytest.mark.skipif(
    not uses_kernel_datapath(), reason="this kernel has no Open vSwitch: see `make kernel`"
)
PORT = 7000
_CONNECTIONS, _TIMEOUT_S = 150, 3


class Connections(NamedTuple):
    """From the namespace `client` to `address` and `port`, which lead to `PORT` in one of `servers`."""

    client: str
    address: str
    servers: Sequence[str]
    port: int = PORT
    kind: socket.SocketKind = socket.SOCK_STREAM

    def open(self, count: int) -> list[int]:
        """Send a request by each of so many, and return how many each server got. Raises OSError."""
        with ExitStack() as stack:
            listeners = [stack.enter_context(netns.inside(each, self._listen)) for each in self.servers]
            chosen = netns.inside(self.client, lambda: [self._exchange(listeners) for _ in range(count)])
        return [chosen.count(listener) for listener in listeners]

    def wait_ready(self) -> None:
        """Wait until all of the servers answer, and no other one."""

        def is_ready() -> bool:
            with suppress(OSError):
                return all(self.open(10 * len(self.servers)))
            return False

        wait_until(is_ready, f"all servers answer at {self.address}", timeout_s=60)

    def assert_cached(self, lab: Lab) -> None:
        self.wait_ready()
        assert_cached(lab, self.open)

    def _listen(self) -> socket.socket:
        if self.kind == socket.SOCK_STREAM:
            return socket.create_server(("", PORT), family=family_of(self.address))
        listener = socket.socket(family_of(self.address), self.kind)
        listener.bind(("", PORT))
        return listener

    def _exchange(self, listeners: list[socket.socket]) -> socket.socket:
        with ExitStack() as closed_last, socket.socket(listeners[0].family, self.kind) as client:
            client.settimeout(_TIMEOUT_S)
            client.connect((self.address, self.port))
            client.send(b"?")
            ready: list[socket.socket] = select.select(listeners, [], [], _TIMEOUT_S)[0]
            if not ready:
                raise TimeoutError(f"no server got the request to {self.address}")
            if self.kind == socket.SOCK_STREAM:
                server = closed_last.enter_context(ready[0].accept()[0])
                server.send(server.recv(1))
            else:
                ready[0].sendto(*ready[0].recvfrom(1))
            assert client.recv(1) == b"?"
        return ready[0]


def upcalls(lab: Lab, work: Callable[[], object]) -> int:
    """Return the packets that miss the caches of the hosts with agents during `work`."""

    def missed() -> int:
        shown = (host.switch.appctl("dpctl/show") for host in lab.hosts.values() if host.agent)
        return sum(int(re.findall(r"missed:(\d+)", text)[0]) for text in shown)

    before = missed()
    work()
    return missed() - before


def assert_cached(lab: Lab, connect: Callable[[int], object]) -> None:
    """Fail if connections still cause upcalls after as many have filled the caches.

    A few remain: for the hosts' own probes, for rare hash values, and for source ports near those of rules.
    """
    first, later = (upcalls(lab, partial(connect, _CONNECTIONS)) for _ in range(2))
    print(f"upcalls for {_CONNECTIONS} connections: {first}, then {later}")
    assert later <= _CONNECTIONS // 5
