"""HTTP/1.1 by unix sockets, which container engines use with their plugins and their clients."""

import asyncio
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path

import h11

from plait.net.http_server import HttpLimits, HttpResponse, HttpServer
from plait.net.http_stream import HttpStream, TooLong
from plait.net.unix_socket import bound_at, sole_owner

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
) -> AsyncGenerator[bytes, None]:
    """Yield the answer to a request in portions: first an empty one, when the answer has begun."""
    if isinstance(peer, socket.socket):
        reader, writer = await asyncio.open_unix_connection(sock=peer)
        path = "the other end"
    else:
        reader, writer = await asyncio.open_unix_connection(peer)
        path = str(peer)
    try:
        stream = HttpStream(h11.CLIENT, reader, writer)
        headers = [("Host", "engine"), ("Connection", "close")]
        if body:
            headers += [("Content-Type", content_type), ("Content-Length", str(len(body)))]
        request = h11.Request(method=method, target=target, headers=headers)
        stream.send(request, h11.Data(data=body), h11.EndOfMessage())
        if (head := await stream.response()) is None:
            raise HttpError(0, f"no answer to {target}")
        if head.status_code >= 400:
            raise HttpError(head.status_code, (await stream.body(MAX_BODY_BYTES)).decode(errors="replace"))
        yield b""
        try:
            while isinstance(event := await stream.next(), h11.Data):
                yield bytes(event.data)
        except h11.ProtocolError:
            raise HttpError(0, f"the answer from {path} has broken off") from None
    except TooLong as error:
        raise HttpError(0, f"the answer to {target} is too long: {error}") from None
    except h11.ProtocolError as error:
        raise HttpError(0, f"what answers at {path} speaks no HTTP: {error}") from None
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def download(peer: Path, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
    """As `listen`, for a long answer to a request without a body. A portion has at most 32 KiB.

    Nothing is read ahead. The request is one of HTTP/1.0, so that the answer has no chunks: Docker makes one
    of each line of a log, and each would cost as much as a whole portion. So a cut answer looks complete.
    """
    assert not body
    loop, protocol = asyncio.get_running_loop(), h11.Connection(h11.CLIENT)
    request = protocol.send(h11.Request(method=method, target=target, headers=[("Host", "engine")])) or b""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        await loop.sock_connect(connection, str(peer))
        await loop.sock_sendall(connection, request.replace(b" HTTP/1.1\r\n", b" HTTP/1.0\r\n", 1))

        async def receive() -> object:
            try:
                while (event := protocol.next_event()) is h11.NEED_DATA:
                    protocol.receive_data(await loop.sock_recv(connection, _PORTION_BYTES))
            except h11.ProtocolError as error:
                raise HttpError(0, f"what answers at {peer} speaks no HTTP: {error}") from None
            return bytes(event.data) if isinstance(event, h11.Data) else event

        if not isinstance(head := await receive(), h11.Response):
            raise HttpError(0, f"no answer to {target}")
        if head.status_code >= 400:
            reason = b""
            while len(reason) < _PORTION_BYTES and isinstance(portion := await receive(), bytes):
                reason += portion
            raise HttpError(head.status_code, reason.decode(errors="replace"))
        yield b""
        while isinstance(portion := await receive(), bytes):
            yield portion
