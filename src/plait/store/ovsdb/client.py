"""Calls and notifications on one socket to an ovsdb-server.

`ovs/ovsdb.py` keeps a replica of the rows that it monitors; the reader of a list needs each row only once.
"""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from plait.store.api import StoreUnavailable
from plait.wire.errors import MalformedMessage
from plait.wire.ovsdb.session import Notified, OvsdbSession, Replied

MAX_MESSAGE_BYTES = 512 << 20
"""The answer to a monitor has the whole list."""


class Client(asyncio.Protocol):
    """`on_event` receives each notification, and None when the connection has ended."""

    def __init__(self, on_event: Callable[[Notified | None], None]) -> None:
        # Without a keepalive the session needs no clock: `RemoteStore` sends its own.
        self._session = OvsdbSession(0, keepalive_s=None, max_message_bytes=MAX_MESSAGE_BYTES)
        self._on_event = on_event
        self._replies: dict[int, asyncio.Future[Replied | None]] = {}
        self._transport: asyncio.Transport | None = None
        self.lost_reason: str | None = None

    async def call(self, method: str, *params: object) -> Any:
        """Return a request's result. Raises StoreUnavailable."""
        if self.lost_reason is not None:
            raise StoreUnavailable(self.lost_reason)
        waiting = asyncio.get_running_loop().create_future()
        self._replies[self._session.request(method, params)] = waiting
        self._flush()
        reply = await waiting
        if reply is None or reply.error is not None:
            raise StoreUnavailable(self.lost_reason if reply is None else f"{method} failed: {reply.error}")
        return reply.result

    def end(self, reason: str) -> None:
        """Close the socket; open calls raise `reason`."""
        self.lost_reason = self.lost_reason or reason
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self.end(str(error or "it has closed the connection"))
        for request in list(self._replies):
            self._answer(request, None)
        self._on_event(None)

    def data_received(self, data: bytes) -> None:
        try:
            self._session.receive(data, 0)
        except MalformedMessage as error:
            self.end(str(error))
        self._flush()
        for event in self._session.events():
            if isinstance(event, Replied):
                self._answer(event.id, event)
            elif isinstance(event, Notified):
                self._on_event(event)

    def _answer(self, request: int, reply: Replied | None) -> None:
        if not (waiting := self._replies.pop(request)).cancelled():
            waiting.set_result(reply)

    def _flush(self) -> None:
        if self._transport is not None and self.lost_reason is None:
            self._transport.write(self._session.take_output())
