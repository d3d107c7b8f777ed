"""Endpoints' DNS queries over TCP (RFC 7766): pipelined on a connection, each with a length prefix.

Rule: a client's connections, their open queries and their duration are all limited.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from time import monotonic

from plait.features.dns.resolver.resolver import LATER, Resolver
from plait.flows.alias import port_of

IDLE_S = 10.0
MAX_CONNECTIONS = 1024
MAX_OF_CLIENT = 16
MAX_PIPELINED = 16
_LIMIT_BYTES = 1 << 16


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

    def reply(self, token: Connection, data: bytes) -> None:
        """Send an answer that was not available immediately."""
        token.answer(data)

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = port_of(writer.get_extra_info("peername")[0])
        if client is None or not self._admits(client):
            writer.transport.abort()
            return
        self._of_client[client] += 1
        connection = Connection(reader, writer)
        try:
            await self._answer_all(client, connection)
        except (OSError, TimeoutError):
            pass  # The client has disconnected or timed out.
        except asyncio.CancelledError:
            pass  # The resolver ends; asyncio logs a cancelled handler as an error.
        finally:
            self._of_client[client] -= 1
            if not self._of_client[client]:
                del self._of_client[client]
            # Not `close`, which would wait for ever for a client that reads nothing.
            writer.transport.abort()

    def _admits(self, client: int) -> bool:
        return self._of_client[client] < MAX_OF_CLIENT and self._of_client.total() < MAX_CONNECTIONS

    async def _answer_all(self, client: int, connection: Connection) -> None:
        while (data := await _question(connection)) is not None:
            answer = self._resolver.ask(client, data, token=connection, now=monotonic(), by_tcp=True)
            if answer is None:
                connection.room.release()
                break  # Close the connection after a message that deserves no answer: no resolver sends it.
            if answer is not LATER:
                connection.answer(answer)
            self._on_turn()
            async with asyncio.timeout(IDLE_S):
                await connection.writer.drain()
        await _finished(connection)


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
