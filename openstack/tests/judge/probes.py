"""Sends many probes at once, and finds the lost ones by a barrier instead of a timeout.

The barrier is a round trip from one machine to one on each other host. Its packets queue behind the probes in
all switches, so the probes have ended when several barriers in a row pass and nothing else arrives.
"""

import selectors
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from itertools import cycle
from typing import NamedTuple

from plait.lab import netns
from plait.lab.answering import family_of
from tests.judge.layout import Probe

PORTS = (80, 81)
"""Each machine answers TCP and UDP there."""
_QUIET_BARRIERS = 4
_BARRIER_RETRY_S, _BARRIER_RETRIES = 0.5, 120
_SOURCE_PORTS = range(10_000, 60_000)
_RESET_AT_CLOSE = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)


class Outcome(NamedTuple):
    """The machine that received a probe and the source that it saw; a ping reveals neither."""

    is_answered: bool = False
    receiver: str = ""
    source: str = ""

    def __str__(self) -> str:
        arrived = f"{self.receiver} from {self.source}" if self.receiver else ""
        return (
            f"answered {arrived}".strip() if self.is_answered else f"reaches {arrived}" if arrived else "lost"
        )


class Prober:
    """While the block lasts, each machine answers at its `addresses`. Machines are keys of `namespaces`."""

    _source_ports = cycle(_SOURCE_PORTS)
    """Each probe is a new connection, for the connection trackers too."""

    def __init__(
        self,
        namespaces: Mapping[str, str],
        addresses: Mapping[str, Iterable[str]],
        barrier: Collection[Probe],
    ) -> None:
        self._namespaces = namespaces
        self._barrier = barrier
        self._selector = selectors.DefaultSelector()
        self._servers = ExitStack()
        self._sent: dict[int, Probe] = {}
        """By source port. A datagram carries that number, because SNAT may change its header."""
        self._outcomes: dict[Probe, Outcome] = {}
        self._events = 0
        for machine, own in addresses.items():
            netns.inside(namespaces[machine], partial(self._listen, machine, own))

    def __enter__(self) -> "Prober":
        return self

    def __exit__(self, *_: object) -> None:
        self._servers.close()
        self._selector.close()

    def send(self, probes: Collection[Probe]) -> dict[Probe, Outcome]:
        """Send each probe once."""
        self._outcomes = dict.fromkeys(probes, Outcome())
        with ExitStack() as clients:
            self._open(probes, clients)
            quiet = 0
            while quiet < _QUIET_BARRIERS:
                before = self._events
                for trip in self._barrier:
                    self._pass_barrier(trip)
                quiet = quiet + 1 if self._events == before else 0
        self._sent.clear()
        return {probe: self._outcomes[probe] for probe in probes}

    def _pass_barrier(self, trip: Probe) -> None:
        self._outcomes[trip] = Outcome()
        for _ in range(_BARRIER_RETRIES):
            with ExitStack() as client:
                self._open([trip], client)
                while ready := self._selector.select(_BARRIER_RETRY_S):
                    for key, _ in ready:
                        with suppress(OSError):  # An ICMP error or a reset: the probe has failed.
                            key.data()
                    if self._outcomes[trip].is_answered:
                        return
        raise AssertionError(f"the barrier does not pass: {trip}")

    def _open(self, probes: Collection[Probe], stack: ExitStack) -> None:
        def open_all(sender: str) -> None:
            for probe in (each for each in probes if each.sender == sender):
                with suppress(OSError):  # The sender has no route.
                    self._ask(probe, stack)

        for sender in dict.fromkeys(each.sender for each in probes):
            netns.inside(self._namespaces[sender], partial(open_all, sender))

    def _ask(self, probe: Probe, stack: ExitStack) -> None:
        family, number = family_of(probe.source), next(self._source_ports)
        icmp, echo = (socket.IPPROTO_ICMP, 8) if family == socket.AF_INET else (socket.IPPROTO_ICMPV6, 128)
        kind = socket.SOCK_STREAM if probe.protocol == "tcp" else socket.SOCK_DGRAM
        client = stack.enter_context(socket.socket(family, kind, icmp if probe.protocol == "icmp" else 0))
        client.setblocking(False)
        client.setsockopt(*_RESET_AT_CLOSE)
        client.bind((probe.source, number))
        self._sent[number] = probe
        with suppress(BlockingIOError):
            client.connect((probe.destination, probe.port))
        if probe.protocol != "tcp":
            client.send(struct.pack("!B7x", echo) if probe.protocol == "icmp" else str(number).encode())
        self._watch(client, partial(self._read_answer, client, probe), stack)

    def _watch(self, each: socket.socket, on_readable: Callable[[], None], stack: ExitStack) -> None:
        self._selector.register(each, selectors.EVENT_READ, on_readable)
        stack.callback(self._unwatch, each)

    def _unwatch(self, each: socket.socket) -> None:
        with suppress(KeyError):
            self._selector.unregister(each)

    def _read_answer(self, client: socket.socket, probe: Probe) -> None:
        self._unwatch(client)
        if answer := client.recv(100):
            self._note(probe, Outcome(True, *(() if probe.protocol == "icmp" else answer.decode().split())))

    def _note(self, probe: Probe, outcome: Outcome) -> None:
        self._outcomes[probe] = outcome
        self._events += probe not in self._barrier

    def _listen(self, machine: str, addresses: Iterable[str]) -> None:
        for address in addresses:
            for port in PORTS:
                family = family_of(address)
                streams = self._servers.enter_context(socket.create_server((address, port), family=family))
                datagrams = self._servers.enter_context(socket.socket(family, socket.SOCK_DGRAM))
                datagrams.bind((address, port))
                for server, serve in ((streams, self._accept), (datagrams, self._echo)):
                    server.setblocking(False)
                    self._watch(server, partial(serve, server, machine), self._servers)

    def _accept(self, server: socket.socket, machine: str) -> None:
        connection, client = server.accept()
        self._servers.enter_context(connection).setsockopt(*_RESET_AT_CLOSE)
        connection.send(f"{machine} {client[0]}".encode())
        self._events += 1

    def _echo(self, server: socket.socket, machine: str) -> None:
        number, client = server.recvfrom(100)
        if (probe := self._sent.get(int(number))) is not None and not self._outcomes[probe].is_answered:
            self._note(probe, Outcome(False, machine, client[0]))
        server.sendto(f"{machine} {client[0]}".encode(), client)
