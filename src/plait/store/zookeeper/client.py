"""A session on one socket to a ZooKeeper server, with kazoo's messages.

kazoo's own client passes each answer through three threads, and reconnects by itself. Each message has its
length before it. Source: `zookeeper.jute` of ZooKeeper 3.8.

With kazoo's client, 200 hosts on two cores do not start within a minute.
"""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import count
from struct import Struct
from typing import Any, cast

from kazoo.exceptions import EXCEPTIONS
from kazoo.protocol import serialization as messages

from plait.store.api import StoreUnavailable

SESSION_TIMEOUT_MS = 30_000
"""The session needs no pings, because `RemoteStore` sends a request every 2 s."""
MAX_MESSAGE_BYTES = 4 << 20

_LENGTH = Struct("!I")
_REQUEST = Struct("!ii")
_REPLY = Struct("!iqi")
_EVENT_XID, _LOGIN_XID = -1, -4
_NODE_CREATED = 1


class Client(asyncio.Protocol):
    """`wake` is called when a watched node is created, and when the connection has ended."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.lost_reason: str | None = None
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._input, self._output = bytearray(), bytearray()
        self._xids = count()
        self._has_session = asyncio.Event()
        self._replies: dict[int, asyncio.Future[bytes | None]] = {}

    async def begin(self, login: str | None) -> None:
        """Begin a session, with "user:password" if there is a login. Raises StoreUnavailable."""
        self._send(messages.Connect(0, 0, SESSION_TIMEOUT_MS, 0, bytes(16), False).serialize())
        await self._has_session.wait()
        if login is not None:
            await self._result(None, self._request(messages.Auth(0, "digest", login), _LOGIN_XID))

    def ask(self, request: Any) -> Callable[[], Coroutine[None, None, Any]]:
        """Send a request now, and return a function that waits for its result as `call` does."""
        reply = self._request(request, 1 + next(self._xids) % (1 << 30))
        return lambda: self._result(request, reply)

    async def call(self, request: Any) -> Any:
        """Return a request's result. Raises StoreUnavailable, or kazoo's exception for a refusal."""
        return await self.ask(request)()

    def close(self) -> None:
        """End the session without waiting for the server, which may hang."""
        if self._has_session.is_set():
            self.ask(messages.CloseInstance)
            self._flush()
        self._end("the connection was closed")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._end(str(error or "") or "it has closed the connection")

    def data_received(self, data: bytes) -> None:
        self._input += data
        while len(self._input) >= _LENGTH.size and self.lost_reason is None:
            (size,) = _LENGTH.unpack_from(self._input)
            if not _REPLY.size <= size <= MAX_MESSAGE_BYTES:
                self._end("its answer is not in ZooKeeper's protocol")
            elif len(self._input) < (end := _LENGTH.size + size):
                return
            else:
                self._receive(bytes(self._input[_LENGTH.size : end]))
                del self._input[:end]

    def _receive(self, message: bytes) -> None:
        xid, _, _ = _REPLY.unpack_from(message)
        if not self._has_session.is_set():
            self._has_session.set()
        elif xid == _EVENT_XID:
            # Watches on nodes that existed already report their removal later.
            if message.startswith(_LENGTH.pack(_NODE_CREATED), _REPLY.size):
                self._wake()
        elif (reply := self._replies.pop(xid, None)) is not None and not reply.cancelled():
            reply.set_result(message)

    def _request(self, request: Any, xid: int) -> asyncio.Future[bytes | None]:
        reply = self._loop.create_future()
        if self.lost_reason is None:
            self._replies[xid] = reply
            self._send(_REQUEST.pack(xid, request.type) + request.serialize())
        else:
            reply.set_result(None)
        return reply

    async def _result(self, request: Any, reply: asyncio.Future[bytes | None]) -> Any:
        if (message := await reply) is None:
            raise StoreUnavailable(self.lost_reason)
        _, _, error = _REPLY.unpack_from(message)
        if error:
            raise EXCEPTIONS[error]()
        return None if request is None else request.deserialize(message, _REPLY.size)

    def _send(self, message: bytes) -> None:
        """Messages of one turn of the event loop share a write."""
        if not self._output:
            self._loop.call_soon(self._flush)
        self._output += _LENGTH.pack(len(message)) + message

    def _flush(self) -> None:
        output, self._output = self._output, bytearray()
        if self._transport is not None and self.lost_reason is None:
            self._transport.write(output)

    def _end(self, reason: str) -> None:
        self.lost_reason = self.lost_reason or reason
        if self._transport is not None:
            self._transport.abort()
        replies, self._replies = self._replies, {}
        for reply in replies.values():
            if not reply.cancelled():
                reply.set_result(None)
        self._has_session.set()
        self._wake()
