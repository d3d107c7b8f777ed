"""A connection that carries the queries, messages and login of RethinkDB's own client.

That client's connection can't present a certificate, and waits for a hanging server when it is closed.
"""

import asyncio
import itertools
import struct
from collections.abc import AsyncIterator
from typing import Any

from rethinkdb import ql2_pb2
from rethinkdb.ast import ReQLDecoder, ReQLEncoder
from rethinkdb.errors import ReqlAuthError
from rethinkdb.handshake import HandshakeV1_0
from rethinkdb.net import Query, Response

from plait.store.api import StoreError, StoreUnavailable
from plait.store.remote.connection import reason_of
from plait.store.remote.servers import WRONG_LOGIN
from plait.store.url import Address, ServerUrl

_SAFE = {"durability": "hard", "read_mode": "majority"}
"""Every query demands these, whatever the table's default: it writes and reads what most disks have."""

_HEADER = struct.Struct("<qL")
_QUERY, _RESPONSE, _ERROR = ql2_pb2.Query.QueryType, ql2_pb2.Response.ResponseType, ql2_pb2.Response.ErrorType
_SUCCESSES = (_RESPONSE.SUCCESS_ATOM, _RESPONSE.SUCCESS_PARTIAL)


class Client:
    """Concurrent queries to one server. They raise StoreError."""

    def __init__(self) -> None:
        self._writer: asyncio.StreamWriter | None = None
        self._reading: asyncio.Task[None] | None = None
        self._tokens = itertools.count()
        self._waiting: dict[int, asyncio.Future[Response | None]] = {}
        self._failure = "it has closed the connection"

    async def open(self, url: ServerUrl, address: Address) -> None:
        """Connect and log in. Also raises OSError."""
        reader, self._writer = await asyncio.open_connection(
            *address, ssl=url.tls.context() if url.tls else None
        )
        # The library encodes a password as Latin-1, and the server has hashed UTF-8.
        password = url.password.encode().decode("latin-1")
        handshake = HandshakeV1_0(ReQLDecoder(), ReQLEncoder(), *address, url.user or "admin", password)
        answer = None
        try:
            while (request := handshake.next_message(answer)) is not None:
                self._writer.write(request or b"")
                answer = (await reader.readuntil(b"\0"))[:-1]
        except ReqlAuthError:
            raise StoreError("it refuses the login", WRONG_LOGIN) from None
        except (EOFError, ValueError, asyncio.LimitOverrunError):
            raise StoreUnavailable("it does not answer as RethinkDB's port for drivers does") from None
        self._reading = asyncio.create_task(self._read(reader))

    async def run(self, term: Any) -> Any:
        """Return the value of a query, which must not be a stream."""
        return (await self._ask(Query(_QUERY.START, next(self._tokens), term, _SAFE)))[0]

    async def batches(self, feed: Any) -> AsyncIterator[list[Any]]:
        """Yield the batches of a change feed; the first, which may be empty, once it is subscribed."""
        token = next(self._tokens)
        yield await self._ask(Query(_QUERY.START, token, feed, {}))
        while True:
            yield await self._ask(Query(_QUERY.CONTINUE, token, None, None))

    def close(self) -> None:
        if self._reading is not None:
            self._reading.cancel()
        if self._writer is not None:
            self._writer.transport.abort()
            self._writer = None
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(None)

    async def _ask(self, query: Query) -> list[Any]:
        if self._writer is None or self._writer.is_closing():
            raise StoreUnavailable(self._failure)
        self._waiting[query.token] = asyncio.get_running_loop().create_future()
        try:
            self._writer.write(query.serialize())
            response = await self._waiting[query.token]
        finally:
            del self._waiting[query.token]
        if response is None:
            raise StoreUnavailable(self._failure)
        if response.type not in _SUCCESSES:
            raise _error(response)
        return list(response.data)

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            while True:
                token, length = _HEADER.unpack(await reader.readexactly(_HEADER.size))
                response = Response(token, await reader.readexactly(length))
                if (waiting := self._waiting.get(token)) and not waiting.done():
                    waiting.set_result(response)
        except EOFError:
            pass
        except (OSError, ValueError) as error:
            self._failure = reason_of(error)
        finally:
            self.close()


def _error(response: Response) -> StoreError:
    """Return a failed query's error. The library's own would print the query with all its data."""
    text = str(response.data[0]).partition("\n")[0].rstrip(".") if response.data else "a feed has ended"
    if response.error_type == _ERROR.PERMISSION_ERROR:
        return StoreError(text, "grant the user read, write and config on an existing database")
    if "is ambiguous" in text:
        return StoreError(text, "delete the empty one from rethinkdb.table_config or rethinkdb.db_config")
    return StoreUnavailable(text)
