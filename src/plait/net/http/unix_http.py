"""HTTP/1.1 by unix sockets, which container engines use with their plugins and their clients."""

import asyncio
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path

import h11

from plait.net.http.http_server import HttpLimits, HttpResponse, HttpServer
from plait.net.transport.unix_socket import bound_at, sole_owner

MAX_BODY_BYTES = 1 << 20
"""Limit of a request."""
MAX_ANSWER_BYTES = 64 << 20
"""Limit of an answer that is read whole."""
_PORTION_BYTES = 1 << 15


class HttpError(Exception):
    """The other side answered with an error; `status` is HTTP's, the text its reason."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


Respond = Callable[[str, bytes], Awaitable[HttpResponse]]
"""Returns the response to a request's target and body. An exception ends that connection."""


@asynccontextmanager
async def serving(path: Path, respond: Respond) -> AsyncGenerator[None, None]:
    """Requests at `path` are answered inside the block. Raises SocketUnusable on entering."""
    http = HttpServer(
        lambda request: respond(request.target.decode("ascii"), request.body),
        HttpLimits(body_bytes=MAX_BODY_BYTES, is_persistent=True),
    )
    with sole_owner(path), bound_at(path) as bound:
        # Docker stops all of its containers at once, and a unix socket refuses clients beyond its backlog.
        server = await asyncio.start_unix_server(http.serve, sock=bound, backlog=socket.SOMAXCONN)
        try:
            yield
        finally:
            server.close()
            await http.hang_up()


async def whole(portions: AsyncGenerator[bytes, None], target: str) -> bytes:
    """Return the body of the answer to `target` from its portions. Raises OSError, HttpError."""
    body = bytearray()
    async with aclosing(portions):
        async for portion in portions:
            body += portion
            if len(body) > MAX_ANSWER_BYTES:
                raise HttpError(200, f"{target} has more than {MAX_ANSWER_BYTES} bytes")
    return bytes(body)


async def listen(
    peer: Path | socket.socket,
    method: str,
    target: str,
    body: bytes = b"",
    *,
    content_type: str = "application/json",
    allows_chunks: bool = True,
) -> AsyncGenerator[bytes, None]:
    """Yield the answer to a request in portions: first an empty one, when the answer has begun.

    A portion has at most 32 KiB, and nothing is read ahead. Without `allows_chunks`, the request has no body,
    and an answer that is cut off looks complete. Raises OSError, HttpError.
    """
    loop, protocol = asyncio.get_running_loop(), h11.Connection(h11.CLIENT)
    connection = peer if isinstance(peer, socket.socket) else socket.socket(socket.AF_UNIX)
    path = "the other end" if peer is connection else str(peer)

    async def receive() -> object:
        while (event := protocol.next_event()) is h11.NEED_DATA:
            protocol.receive_data(await loop.sock_recv(connection, _PORTION_BYTES))
        return bytes(event.data) if isinstance(event, h11.Data) else event

    with connection:
        connection.setblocking(False)
        if peer is not connection:
            await loop.sock_connect(connection, path)
        try:
            request = _request(protocol, method, target, body, content_type)
            if not allows_chunks:
                # Only HTTP/1.0 has no chunks, and h11 does not write it.
                request = f"{method} {target} HTTP/1.0\r\nHost: engine\r\n\r\n".encode()
            # A server that refuses a large request closes early; its answer has the reason.
            with suppress(BrokenPipeError):
                await loop.sock_sendall(connection, request)
            while isinstance(head := await receive(), h11.InformationalResponse):
                pass
            if not isinstance(head, h11.Response):
                raise HttpError(0, f"no answer to {target}")
            if head.status_code >= 400:
                reason = b""
                while len(reason) < MAX_BODY_BYTES and isinstance(portion := await receive(), bytes):
                    reason += portion
                raise HttpError(head.status_code, reason.decode(errors="replace"))
        except h11.ProtocolError as error:
            raise HttpError(0, f"what answers at {path} speaks no HTTP: {error}") from None
        yield b""
        try:
            while isinstance(portion := await receive(), bytes):
                yield portion
        except h11.ProtocolError:
            raise HttpError(0, f"the answer from {path} has broken off") from None


def _request(protocol: h11.Connection, method: str, target: str, body: bytes, content_type: str) -> bytes:
    headers = [("Host", "engine"), ("Connection", "close")]
    if body:
        headers += [("Content-Type", content_type), ("Content-Length", str(len(body)))]
    events = h11.Request(method=method, target=target, headers=headers), h11.Data(body), h11.EndOfMessage()
    return b"".join(protocol.send(event) or b"" for event in events)
