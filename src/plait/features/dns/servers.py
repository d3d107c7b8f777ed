"""The resolver's servers for UDP and TCP, which receive endpoints' queries and send the answers.

The source address is the endpoint's alias (flows/alias.py), which identifies its port. The endpoint may have
asked any address: the answer is sent from the same one, by the kernel's IP_PKTINFO.

Over TCP, queries are pipelined (RFC 7766). A client's connections, their open queries and their duration are
all limited.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any, cast

from plait.features.dns.resolver.held_queries import LATER, Later
from plait.features.dns.resolver.resolver import OUTSIDERS, Resolver
from plait.flows.alias import BRIDGE_CONTAINERS_ALIAS, DETOUR_PORT, ofport_of_alias
from plait.wire.dns import PORT

AT_ONCE = 64
"""Queries read in one turn, so that TCP, the agent and upstream servers also get their turn."""
MAX_QUESTION_BYTES = 2048
_ROOM = 128
_KNOWN_MAX = 16384
_IP_PKTINFO = 8
_BUFFER_BYTES = 4 << 20
_BACKLOG = 256

Ancillary = list[tuple[int, int, bytes]]
"""Ancillary data: the address that was asked, and the device (ip(7), IP_PKTINFO; ipv6(7))."""
Asker = tuple[Any, ...]
Token = tuple[socket.socket, Ancillary, Asker]
IDLE_S = 10.0
MAX_CONNECTIONS = 1024
MAX_OF_CLIENT = 16
MAX_PIPELINED = 16
_LIMIT_BYTES = 1 << 16


def open_udp(family: int, port: int) -> socket.socket:
    """Open a socket that receives queries to every address. Raises OSError."""
    opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        opened.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
    opened.bind(("", port))
    return opened


def open_tcp(family: int) -> socket.socket:
    """Open a socket that accepts connections to every address. Raises OSError."""
    opened = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    opened.bind(("", PORT))
    opened.listen(_BACKLOG)
    return opened


def is_detour(opened: socket.socket) -> bool:
    """Return whether a socket gets queries for other servers. It sends back those that are not ours."""
    return bool(opened.getsockname()[1] == DETOUR_PORT)


class UdpServer:
    """The DNS server for UDP. `on_turn` is called after each turn, which may have caused output."""

    def __init__(self, resolver: Resolver, on_turn: Callable[[], None]) -> None:
        self._resolver = resolver
        self._on_turn = on_turn
        self._ports: dict[str, int | None] = {}
        self._at_port_53: dict[int, socket.socket] = {}

    def serve(self, opened: socket.socket) -> None:
        """Start to serve this socket."""
        if not is_detour(opened):
            self._at_port_53[opened.family] = opened
        asyncio.get_running_loop().add_reader(opened, self._take, opened)

    def _take(self, opened: socket.socket) -> None:
        now = monotonic()
        for _ in range(AT_ONCE):
            try:
                data, ancillary, flags, asker = opened.recvmsg(MAX_QUESTION_BYTES, _ROOM)
            except BlockingIOError:
                break
            except OSError:
                continue  # An ICMP error about an earlier answer.
            client = self._client(asker[0])
            if client is None or flags & socket.MSG_TRUNC:
                continue
            if opened is not (usual := self._at_port_53[opened.family]):
                if self._resolver.limits.admits(client, now):
                    own = self._resolver.answer_for_server(client, data)
                    _send(opened if own is None else usual, own or data, ancillary, asker)
                continue
            token = (opened, ancillary, asker)
            answer = self._resolver.ask(client, data, token=token, now=now, by_tcp=False)
            if isinstance(answer, bytes):
                _send(opened, answer, ancillary, asker)
        self._on_turn()

    def _client(self, address: str) -> int | None:
        try:
            return self._ports[address]
        except KeyError:
            if len(self._ports) >= _KNOWN_MAX:
                self._ports.clear()
            self._ports[address] = _client_at(address)
            return self._ports[address]


def _client_at(alias: str) -> int | None:
    return OUTSIDERS if alias == BRIDGE_CONTAINERS_ALIAS else ofport_of_alias(alias)


def reply(token: object, data: bytes) -> None:
    """Send an answer that was not available immediately, by the transport of its query."""
    if isinstance(token, Connection):
        token.answer(data)
    else:
        opened, ancillary, asker = cast("Token", token)
        _send(opened, data, ancillary, asker)


def _send(opened: socket.socket, data: bytes, ancillary: Ancillary, asker: Asker) -> None:
    """Send an answer. If that fails, the answer is lost like any other datagram."""
    try:
        opened.sendmsg((data,), ancillary, 0, asker)
    except OSError:
        return


class Connection:
    """One client's connection. Queries are read as long as few are unanswered."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.room = asyncio.Semaphore(MAX_PIPELINED)

    def answer(self, data: bytes) -> None:
        self.room.release()
        if not self.writer.is_closing():
            self.writer.write(len(data).to_bytes(2, "big") + data)


class TcpServer:
    """The DNS server for TCP. `on_turn` is called after each query, which may have caused output."""

    def __init__(self, resolver: Resolver, on_turn: Callable[[], None]) -> None:
        self._resolver = resolver
        self._on_turn = on_turn
        self._of_client: Counter[int] = Counter()

    async def serve(self, opened: socket.socket) -> None:
        """Serve this socket until cancelled."""
        server = await asyncio.start_server(self._converse, sock=opened, limit=_LIMIT_BYTES)
        try:
            await asyncio.Event().wait()
        finally:
            # Not `async with server`: since Python 3.12.1 that waits for ever for a client that stays.
            server.close()

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = _client_at(writer.get_extra_info("peername")[0])
        if client is None or not self._admits(client):
            writer.transport.abort()
            return
        self._of_client[client] += 1
        try:
            await converse(reader, writer, partial(self._resolver.ask, client), self._on_turn)
        finally:
            self._of_client[client] -= 1
            if not self._of_client[client]:
                del self._of_client[client]

    def _admits(self, client: int) -> bool:
        return self._of_client[client] < MAX_OF_CLIENT and self._of_client.total() < MAX_CONNECTIONS


async def converse(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    ask: Callable[..., bytes | Later | None],
    on_turn: Callable[[], None],
) -> None:
    """Answer the queries of a connection, and close it. `ask`: `Resolver.ask` with its client."""
    connection = Connection(reader, writer)
    try:
        while (data := await _question(connection)) is not None:
            answer = ask(data, token=connection, now=monotonic(), by_tcp=True)
            if answer is None:
                connection.room.release()
                break  # Close the connection after a message that deserves no answer: no resolver sends it.
            if answer is not LATER:
                connection.answer(answer)
            on_turn()
            async with asyncio.timeout(IDLE_S):
                await writer.drain()
        await _finished(connection)
    except (OSError, TimeoutError):
        pass  # The client has disconnected or timed out.
    except asyncio.CancelledError:
        pass  # The resolver ends; asyncio logs a cancelled handler as an error.
    finally:
        # Not `close`, which would wait for ever for a client that reads nothing.
        writer.transport.abort()


async def _question(connection: Connection) -> bytes | None:
    """Return the next query; None if there will be no more. Raises TimeoutError."""
    async with asyncio.timeout(IDLE_S):
        await connection.room.acquire()
        try:
            length = int.from_bytes(await connection.reader.readexactly(2), "big")
            return await connection.reader.readexactly(length)
        except asyncio.IncompleteReadError:
            connection.room.release()
            return None


async def _finished(connection: Connection) -> None:
    """Wait until all queries are answered and the answers are sent. Raises TimeoutError."""
    async with asyncio.timeout(IDLE_S):
        for _ in range(MAX_PIPELINED):
            await connection.room.acquire()
        connection.writer.close()
        await connection.writer.wait_closed()
