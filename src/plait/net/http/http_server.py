"""The agent's HTTP/1.1 server, on h11. Its user opens the sockets.

Rule 1: `HttpLimits` bound all that a client can cost. A client that sends or reads slowly uses up only its
own connections.
Rule 2: a client's failure ends its connection, and is not logged.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass

import h11

TEXT = "text/plain; charset=utf-8"
_PORTION_BYTES = 1 << 16
_BUSY = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request. Names of `headers` are in lower case. `peer`: the client's IP address, if it has one."""

    method: bytes
    target: bytes
    headers: Mapping[bytes, bytes]
    body: bytes
    peer: str

    @property
    def path(self) -> str:
        """The target without its query."""
        return self.target.partition(b"?")[0].decode("latin-1")


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """A response; `type` is its body's media type."""

    status: int
    body: bytes
    type: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpLimits:
    """The limits for clients; None is no limit."""

    body_bytes: int | None
    """The size of a request's body. If None, bodies are not read at all."""
    connections: int | None = None
    client_connections: int | None = None
    request_s: float | None = None
    """The time to send a request."""
    response_s: float | None = None
    """The time to read the last response."""
    connection_s: float | None = None
    is_persistent: bool = False
    """Whether a connection may carry more than one request."""
    explains_refusals: bool = False
    """Whether too many connections and slow or malformed requests get a response before they are closed."""


class _TooLong(Exception):
    """A request's body is larger than the limit."""


class _Connection:
    """A client's connection: h11 reads and writes the protocol, this class has the streams."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.protocol = h11.Connection(h11.SERVER)
        self.writer = writer
        self._reader = reader

    async def next(self) -> object:
        """Return the client's next event. Raises ProtocolError, OSError."""
        while (event := self.protocol.next_event()) is h11.NEED_DATA:
            self.protocol.receive_data(await self._reader.read(_PORTION_BYTES))
        return event

    async def body(self, most: int) -> bytes:
        """Return a request's whole body. Raises _TooLong if it has more than `most` bytes."""
        body = bytearray()
        while isinstance(event := await self.next(), h11.Data):
            body += event.data
            if len(body) > most:
                raise _TooLong(f"a request has at most {most} bytes")
        return bytes(body)

    def send(self, response: HttpResponse, *, is_last: bool = True, method: bytes = b"") -> None:
        headers = [("Content-Type", response.type), ("Content-Length", str(len(response.body)))]
        if is_last:
            headers.append(("Connection", "close"))
        head = h11.Response(status_code=response.status, headers=[*headers, *response.headers])
        body = [h11.Data(data=response.body)] if response.body and method != b"HEAD" else []
        events = head, *body, h11.EndOfMessage()
        self.writer.write(b"".join(self.protocol.send(event) or b"" for event in events))


class HttpServer:
    """Answers requests by `respond`, whose exceptions end the connection.

    `client_of` returns the client that has an IP address; None refuses the connection.
    """

    def __init__(
        self,
        respond: Callable[[HttpRequest], Awaitable[HttpResponse]],
        limits: HttpLimits,
        client_of: Callable[[str], Hashable | None] = lambda peer: peer,
    ) -> None:
        self._respond = respond
        self._limits = limits
        self._client_of = client_of
        self._connections: set[asyncio.Task[None]] = set()
        self._of_client = Counter[Hashable]()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection; the callback for `asyncio.start_server`."""
        peer = (writer.get_extra_info("peername") or ("",))[0]
        client, task = self._client_of(peer), asyncio.current_task()
        assert task is not None
        if client is None or self._is_full(client):
            writer.write(_BUSY if self._limits.explains_refusals else b"")
            writer.close()
            return
        self._connections.add(task)
        self._of_client[client] += 1
        try:
            # asyncio would log a cancelled callback as an error.
            with suppress(OSError, TimeoutError, asyncio.CancelledError):
                async with asyncio.timeout(self._limits.connection_s):
                    with suppress(h11.ProtocolError):
                        await self._converse(_Connection(reader, writer), peer)
                    async with asyncio.timeout(self._limits.response_s):
                        writer.close()
                        await writer.wait_closed()
        finally:
            self._connections.discard(task)
            self._of_client -= Counter([client])
            # Not `close`, which would wait for ever for a client that reads nothing.
            writer.transport.abort()

    async def hang_up(self) -> None:
        """End all connections."""
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _is_full(self, client: Hashable) -> bool:
        of_all, of_one = self._limits.connections, self._limits.client_connections
        return (of_all is not None and len(self._connections) >= of_all) or (
            of_one is not None and self._of_client[client] >= of_one
        )

    async def _converse(self, stream: _Connection, peer: str) -> None:
        """Answer the requests of a connection. Raises OSError, ProtocolError."""
        while (request := await self._receive(stream, peer)) is not None:
            response = await self._respond(request)
            stream.send(response, is_last=not self._limits.is_persistent, method=request.method)
            if stream.protocol.our_state is not h11.DONE:
                return
            await stream.writer.drain()
            stream.protocol.start_next_cycle()

    async def _receive(self, stream: _Connection, peer: str) -> HttpRequest | None:
        """Return the next request; None if the client has ended, or its request was refused."""
        limits = self._limits
        try:
            async with asyncio.timeout(limits.request_s):
                head = await stream.next()
                if not isinstance(head, h11.Request):
                    return None
                body = b"" if limits.body_bytes is None else await stream.body(limits.body_bytes)
            return HttpRequest(head.method, head.target, dict(head.headers), body, peer)
        except _TooLong as error:
            stream.send(HttpResponse(413, str(error).encode()))
            return None
        except TimeoutError:
            refusal = HttpResponse(408, b"the request takes too long")
        except h11.RemoteProtocolError as error:
            refusal = HttpResponse(error.error_status_hint, b"this is no HTTP request that can be answered")
        if limits.explains_refusals:
            stream.send(refusal)
        return None
