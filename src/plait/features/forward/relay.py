"""The messages that carry one TCP connection, and the relay between them and a socket.

A message is one byte for its kind, and a payload. The command and the agent each run a relay, and the API
passes their messages on.

    d  DATA       bytes of the connection
    e  EOF        the sender's socket has no more bytes: a half-close, which a WebSocket lacks
    h  HEARTBEAT  keeps proxies from closing an idle connection, and shows that the sender lives
    x  END        the sender's last message, with the reason in UTF-8; no reason after a complete transfer
    r  READY      the answer to a request for a connection

Rule 1: a relay reads only when it has written what it read before, so the slower end sets the pace.
Rule 2: only a complete transfer closes a socket normally. Every other end resets it, even the death of the
process, so that no program mistakes a part for the whole.
Rule 3: each side sends END, and closes its channel after the other's. An earlier close could discard bytes.
"""

import asyncio
import fcntl
import socket
import struct
import termios
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from plait.runtime.tasks import until_one_ends

DATA, EOF, HEARTBEAT, END, READY = b"d", b"e", b"h", b"x", b"r"
MAX_PAYLOAD_BYTES = 1 << 16
HEARTBEAT_S = 15.0
SILENCE_S = 4 * HEARTBEAT_S
"""A peer that sends nothing for this long is dead."""
_LAST_BYTES_S = 1.0
"""The time that a socket has to deliver the bytes that came before a reset."""
_POLL_S = 0.02
_LONGEST_REASON = 500
_LENGTH = struct.Struct("!I")


class Broken(Exception):
    """The connection has ended before both sides were done. The message is the reason."""


class Channel(ABC):
    """A transport of messages to `peer`. `send` and `receive` may be cancelled without losing a byte."""

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self._is_silent = False

    @abstractmethod
    async def _write(self, message: bytes) -> None:
        """Send a message, and wait until the transport has room again. Raises OSError."""

    @abstractmethod
    async def _read(self) -> bytes:
        """Return the next message. Raises OSError, EOFError."""

    async def send(self, kind: bytes, payload: bytes = b"") -> None:
        """Raises Broken."""
        try:
            await self._write(kind + payload)
        except OSError:
            raise Broken(f"{self.peer} has disconnected") from None

    async def receive(self) -> tuple[bytes, bytes]:
        """Return the kind and the payload of the next message. Raises Broken."""
        try:
            async with asyncio.timeout(SILENCE_S):
                message = await self._read()
        except TimeoutError:
            self._is_silent = True
            raise Broken(f"{self.peer} has been silent for {SILENCE_S:g} s") from None
        except (OSError, EOFError):
            raise Broken(f"{self.peer} has disconnected") from None
        if message[:1] not in (DATA, EOF, HEARTBEAT, END, READY) or len(message) > 1 + MAX_PAYLOAD_BYTES:
            raise self._malformed()
        return message[:1], message[1:]

    async def beat(self) -> None:
        """Send heartbeats until cancelled. Raises Broken."""
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            await self.send(HEARTBEAT)

    async def end(self, reason: str) -> str:
        """Send END, and wait for the peer's. Return `reason`, or else the peer's."""
        if self._is_silent:
            return reason
        try:
            await self.send(END, reason.encode())
            while (message := await self.receive())[0] != END:
                pass
        except Broken as error:
            return reason or str(error)
        return reason or text_of(message[1])

    def _malformed(self) -> Broken:
        return Broken(f"{self.peer} has sent a malformed message")


class StreamChannel(Channel):
    """Messages on a TCP connection, each after its length in 4 bytes."""

    def __init__(self, peer: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(peer)
        self._reader = reader
        self._writer = writer
        self._length: int | None = None

    def close(self) -> None:
        self._writer.transport.abort()

    async def _write(self, message: bytes) -> None:
        self._writer.write(_LENGTH.pack(len(message)) + message)
        await self._writer.drain()

    async def _read(self) -> bytes:
        if self._length is None:
            (self._length,) = _LENGTH.unpack(await self._reader.readexactly(_LENGTH.size))
        if self._length > 1 + MAX_PAYLOAD_BYTES:
            raise self._malformed()
        message, self._length = await self._reader.readexactly(self._length), None
        return message


def text_of(payload: bytes) -> str:
    """Return the text of END or READY, at a bounded length."""
    return payload[:_LONGEST_REASON].decode(errors="replace")


def reset_on_close(connection: socket.socket, *, is_on: bool = True) -> None:
    """Let closing the socket send a reset in place of a FIN. Source: socket(7), SO_LINGER."""
    with suppress(OSError):  # BSD refuses options for a connection that was reset.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))


class Relay:
    """Carries the bytes of a non-blocking TCP socket over a channel. `name` is the socket's peer."""

    def __init__(self, connection: socket.socket, name: str, channel: Channel) -> None:
        self.reset = f"{name} has reset the connection"
        """The reason of an end that the socket's peer has caused."""
        self._socket = connection
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._has_sent_eof = False
        self._has_write_failed = False
        self._is_writing_over = asyncio.Event()
        self._peers_reason: str | None = None

    async def run(self, *guards: Coroutine[Any, Any, None]) -> str:
        """Relay until the end, and close the socket. Return the reason; "" after a complete transfer.

        Each of `guards` may end the connection by raising Broken.
        """
        with self._socket:
            reset_on_close(self._socket)
            with suppress(OSError):
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            try:
                await until_one_ends(self._read_socket(), self._write_socket(), self._channel.beat(), *guards)
                reason = self._peers_reason or self._missing()
            except Broken as error:
                reason = str(error)
            reset_on_close(self._socket, is_on=bool(reason))
        if self._peers_reason is None:
            return await self._channel.end(reason)
        with suppress(Broken):
            await self._channel.send(END, reason.encode())
        return reason

    def _missing(self) -> str:
        """Return why the transfer is incomplete; "" if both directions have ended with all their bytes."""
        if self._has_write_failed:
            return self.reset
        is_complete = self._has_sent_eof and self._is_writing_over.is_set()
        return "" if is_complete else f"{self._channel.peer} has ended the connection early"

    async def _read_socket(self) -> None:
        """Send the socket's bytes, and return when both directions have ended. Raises Broken."""
        try:
            while data := await self._loop.sock_recv(self._socket, MAX_PAYLOAD_BYTES):
                await self._channel.send(DATA, data)
                await asyncio.sleep(0)  # Neither call yields to other tasks while both sockets are ready.
        except OSError:
            raise Broken(self.reset) from None
        # A socket reports a reset only once. If a write got the error, the read gets a false end of file.
        if not self._has_write_failed:
            self._has_sent_eof = True
            await self._channel.send(EOF)
            await self._is_writing_over.wait()

    async def _write_socket(self) -> None:
        """Write the peer's bytes until its END. Raises Broken."""
        while (message := await self._channel.receive())[0] != END:
            if not self._is_writing_over.is_set():
                await self._write(*message)
        self._peers_reason = text_of(message[1])
        with suppress(OSError):
            async with asyncio.timeout(_LAST_BYTES_S):
                await self._acknowledged()

    async def _write(self, kind: bytes, payload: bytes) -> None:
        try:
            if kind == DATA:
                await self._loop.sock_sendall(self._socket, payload)
            elif kind == EOF:
                self._socket.shutdown(socket.SHUT_WR)
                await self._acknowledged()
                self._is_writing_over.set()
        except OSError:
            # Reading goes on, because the bytes before a reset often have its reason.
            self._has_write_failed = True
            self._is_writing_over.set()

    async def _acknowledged(self) -> None:
        """Wait until the socket's peer has all bytes. Raises OSError if it has reset the connection.

        No event reports that. Source: tcp(7), SIOCOUTQ; other systems than Linux lack it, and don't wait.
        """
        while True:
            is_connected, unacknowledged = False, bytes(4)
            with suppress(OSError):
                is_connected = bool(self._socket.getpeername())
            with suppress(OSError):
                unacknowledged = fcntl.ioctl(self._socket, termios.TIOCOUTQ, unacknowledged)
            if not any(unacknowledged):
                return
            if not is_connected:
                raise ConnectionResetError
            await asyncio.sleep(_POLL_S)
