"""Queries to Docker's resolver in one sandbox, by sockets that the agent has opened there.

This process can't enter the sandbox. So it disconnects sockets to use them again (connect(2), AF_UNSPEC), and
gets further ones for TCP by connecting to its own listener.
"""

import asyncio
import ctypes
import socket
from collections.abc import Callable
from contextlib import suppress
from itertools import count

from plait.features.dns.resolver.first_answers import AskDocker
from plait.net.containers.dns_redirect import DOCKER, RELAY, Redirect
from plait.wire.dns import HEADER_BYTES, MAX_MESSAGE_BYTES

MAX_WAITING, MAX_BY_TCP = 4096, 1024
"""Docker itself forwards 1,024 queries of a container at once."""
_IP_BIND_ADDRESS_NO_PORT = 24
_libc = ctypes.CDLL(None)


class DockerRelay:
    """`on_end` gets each query with Docker's answer, or with None."""

    def __init__(self, sockets: Redirect, on_end: Callable[[AskDocker, bytes | None], None]) -> None:
        self._udp, self._spare = sockets.relay, sockets.spare
        self._listener = sockets.tcp.getsockname()
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._ids = ((number % 65536).to_bytes(2) for number in count())
        self._waiting: dict[bytes, tuple[AskDocker, asyncio.TimerHandle]] = {}
        self._is_connected = self._has_failed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._accepted: asyncio.Queue[socket.socket] = asyncio.Queue()
        self._spare_is_used = asyncio.Lock()
        _disconnect(self._udp)
        _disconnect(self._spare)
        # From a client's address it might get a client's port. The tracker would then translate that port,
        # and `takes` would not recognize the connection.
        with suppress(OSError):  # The container has removed its loopback address.
            self._spare.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            self._spare.bind((RELAY, 0))
        self._loop.add_reader(self._udp, self._receive)

    def close(self) -> None:
        self._loop.remove_reader(self._udp)
        for _, timer in self._waiting.values():
            timer.cancel()
        for task in self._tasks:
            task.cancel()

    def load(self, *, by_tcp: bool) -> float:
        """Return the part of a protocol's limit that waiting queries take."""
        return len(self._tasks) / MAX_BY_TCP if by_tcp else len(self._waiting) / MAX_WAITING

    def ask(self, asked: AskDocker) -> None:
        if self.load(by_tcp=asked.by_tcp) >= 1:
            self._loop.call_soon(self._on_end, asked, None)
        elif asked.by_tcp:
            self._tasks.add(task := asyncio.create_task(self._ask_by_tcp(asked)))
            task.add_done_callback(self._tasks.discard)
        else:
            id = next(id for id in self._ids if id not in self._waiting)
            self._waiting[id] = asked, self._loop.call_later(asked.timeout_s, self._end, id, None)
            self._send(id)

    # -- UDP

    def _send(self, id: bytes) -> None:
        try:
            if not self._is_connected:
                self._udp.connect(DOCKER)
                self._is_connected = True
            self._udp.send(id + self._waiting[id][0].held.data[2:])
        except OSError:
            self._loop.call_soon(self._start_again)

    def _receive(self) -> None:
        try:
            answer = self._udp.recv(MAX_MESSAGE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self._start_again()
            return
        self._has_failed = False
        if len(answer) >= HEADER_BYTES and answer[:2] in self._waiting:
            self._end(answer[:2], answer)

    def _start_again(self) -> None:
        """Repeat all queries once from a new port: the tracker leads the old one to a former dockerd."""
        _disconnect(self._udp)
        gives_up, self._has_failed, self._is_connected = self._has_failed, True, False
        for id in list(self._waiting):
            if gives_up:
                self._end(id, None)
            else:
                self._send(id)

    def _end(self, id: bytes, answer: bytes | None) -> None:
        asked, timer = self._waiting.pop(id)
        timer.cancel()
        if not self._waiting:  # Only a new port meets the NAT rules that the container has added meanwhile.
            _disconnect(self._udp)
            self._is_connected = False
        self._on_end(asked, None if answer is None else asked.held.data[:2] + answer[2:])

    # -- TCP

    def takes(self, accepted: socket.socket, peer: tuple[str, int]) -> bool:
        """Return whether a connection to the listener is this relay's own, and then keep it."""
        if is_own := self._spare_is_used.locked() and peer == self._spare.getsockname():
            self._accepted.put_nowait(accepted)
        return is_own

    async def _new_socket(self) -> socket.socket:
        async with self._spare_is_used:
            try:
                await self._loop.sock_connect(self._spare, self._listener)
                made = await self._accepted.get()
            finally:
                _disconnect(self._spare)
        _disconnect(made)
        return made

    async def _ask_by_tcp(self, asked: AskDocker) -> None:
        data, answer = asked.held.data, b""
        with suppress(OSError):
            async with asyncio.timeout(asked.timeout_s):
                with await self._new_socket() as connection:
                    await self._loop.sock_connect(connection, DOCKER)
                    await self._loop.sock_sendall(connection, len(data).to_bytes(2) + data)
                    answer = await self._read(connection, int.from_bytes(await self._read(connection, 2)))
        self._on_end(asked, answer if len(answer) >= HEADER_BYTES else None)

    async def _read(self, connection: socket.socket, size_bytes: int) -> bytes:
        data = b""
        while len(data) < size_bytes:
            if not (more := await self._loop.sock_recv(connection, size_bytes - len(data))):
                raise ConnectionResetError
            data += more
        return data


def _disconnect(opened: socket.socket) -> None:
    """Give up a socket's peer and port. Python has no address of the family AF_UNSPEC."""
    _libc.connect(opened.fileno(), bytes(16), 16)
