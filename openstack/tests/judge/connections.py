"""Connections that stay open across a change. One end sends the number of a round, and the other echoes it.

A busy connection's client sends all the time. An idle one is silent during a change, and then its server
sends first. Both ends of UDP are connected, so a datagram from another address counts as lost.
"""

import socket
import struct
import time
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from threading import Event
from typing import NamedTuple

from plait.lab import netns
from tests.judge.layout import Probe
from tests.judge.paired_cloud import own
from tests.judge.probes import PORTS

_BEAT_S = 0.25
_RESET_AT_CLOSE = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
_numbers = count(2000)
"""Source ports that no probe and no earlier connection has."""


class Wanted(NamedTuple):
    probe: Probe
    receiver: str
    is_idle: bool = False

    def __str__(self) -> str:
        return f"{self.probe} ({self.receiver}{', idle' * self.is_idle})"


@dataclass
class _Connection:
    number: int
    client: socket.socket
    server: socket.socket | None = None
    sent: int = 0
    echoed: int = 0
    is_reset: bool = False


class Connections:
    """The connections of one side. Machines are keys of `namespaces`."""

    def __init__(self, namespaces: Mapping[str, str], wanted: Collection[Wanted]) -> None:
        self._namespaces, self._sockets, self._round = namespaces, ExitStack(), 0
        self._listeners: dict[tuple[str, str], socket.socket] = {}
        self._accepted: dict[socket.socket, str] = {}
        for receiver, protocol in {(each.receiver, each.probe.protocol) for each in wanted}:
            listener = self._listeners[receiver, protocol] = self._socket(receiver, protocol, PORTS[0])
            if protocol == "tcp":
                listener.listen(len(wanted))
        self._all = {each: self._connect(each.probe) for each in wanted}

    def close(self) -> None:
        self._sockets.close()

    def passing(self, awaited: Collection[Wanted], patience_s: float) -> set[Wanted]:
        """Return the connections that pass data in both directions now.

        It waits for the `awaited` ones until they are reset, or until none has passed for `patience_s`.
        """
        self._round += 1
        passed: set[Wanted] = set()
        deadline = time.monotonic() + patience_s
        while time.monotonic() < deadline:
            self._beat(self._all)
            now = {wanted for wanted, each in self._all.items() if each.echoed == self._round}
            if all(wanted in now or self._all[wanted].is_reset for wanted in awaited):
                return now
            if now != passed:
                passed, deadline = now, time.monotonic() + patience_s
        return passed

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Send on the busy connections while the block lasts."""
        has_ended, busy = Event(), [wanted for wanted in self._all if not wanted.is_idle]

        def keep_sending() -> None:
            while not has_ended.is_set():
                self._round += 1
                self._beat(busy)

        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(keep_sending)
            try:
                yield
            finally:
                has_ended.set()
            sending.result()

    def _socket(self, machine: str, protocol: str, port: int) -> socket.socket:
        kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
        made = self._keep(netns.inside(self._namespaces[machine], partial(socket.socket, type=kind)))
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind((own(machine), port))
        return made

    def _keep(self, made: socket.socket) -> socket.socket:
        made.setblocking(False)
        made.setsockopt(*_RESET_AT_CLOSE)
        return self._sockets.enter_context(made)

    def _connect(self, probe: Probe) -> _Connection:
        number = next(_numbers)
        client = self._socket(probe.sender, probe.protocol, number)
        with suppress(BlockingIOError):
            client.connect((probe.destination, probe.port))
        return _Connection(number, client)

    def _beat(self, wanted: Collection[Wanted]) -> None:
        for step in (self._send, self._echo, self._read):
            for each in wanted:
                connection = self._all[each]
                try:
                    step(each, connection)
                except OSError as error:
                    is_open = isinstance(error, BlockingIOError) or each.probe.protocol == "udp"
                    connection.is_reset |= not is_open
            time.sleep(_BEAT_S / 3)
            self._accept()

    def _accept(self) -> None:
        """Find the server's end of new connections, by the number that a client sends first."""
        greeted: list[tuple[bytes, str, socket.socket | tuple[str, int]]] = []
        for (receiver, protocol), listener in self._listeners.items():
            with suppress(OSError):
                while protocol == "tcp":
                    self._accepted[self._keep(listener.accept()[0])] = receiver
                while True:
                    data, client = listener.recvfrom(4)
                    greeted.append((data, receiver, client))
        for server in list(self._accepted):
            with suppress(OSError):
                greeted.append((server.recv(4), self._accepted.pop(server), server))
        for data, receiver, end in greeted:
            for wanted, each in self._all.items():
                if each.server is None and (data, receiver) == (each.number.to_bytes(4), wanted.receiver):
                    each.server = end if isinstance(end, socket.socket) else self._answering(receiver, end)

    def _answering(self, receiver: str, client: tuple[str, int]) -> socket.socket:
        server = self._socket(receiver, "udp", PORTS[0])
        server.connect(client)
        return server

    def _send(self, wanted: Wanted, each: _Connection) -> None:
        number = each.number if each.server is None else self._round
        sender = each.server if each.server is not None and wanted.is_idle else each.client
        if number != each.sent or wanted.probe.protocol == "udp":
            sender.send(number.to_bytes(4))
            each.sent = number

    def _echo(self, wanted: Wanted, each: _Connection) -> None:
        echoing = each.client if wanted.is_idle else each.server
        while each.server is not None and echoing is not None and (data := echoing.recv(4)):
            echoing.send(data)

    def _read(self, wanted: Wanted, each: _Connection) -> None:
        sender = each.server if wanted.is_idle else each.client
        while each.server is not None and sender is not None and (data := sender.recv(4)):
            each.echoed = int.from_bytes(data)
