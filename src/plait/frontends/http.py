"""HTTP/1.1 by unix sockets, which container engines use with their plugins and their clients.

An answer gets the path and the whole body.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path

import h11
import msgspec

from plait.net.http_stream import HttpStream, TooLong
from plait.net.unix_socket import bound_at, sole_owner

MAX_BODY_BYTES = 1 << 20
"""Limit of a request."""
MAX_ANSWER_BYTES = 64 << 20
"""Limit of an answer that is read whole."""


class HttpError(Exception):
    """The other side answered with an error; `status` is HTTP's, the text its reason."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class Answer(msgspec.Struct, frozen=True):
    """The answer to a request: the body with its media type."""

    body: bytes
    type: str = "application/json"
    status: int = 200


Answers = Callable[[str, bytes], Awaitable[Answer]]
"""Path and body of a request -> the answer. An exception ends that connection."""


@asynccontextmanager
async def serving(path: Path, answers: Answers) -> AsyncGenerator[None, None]:
    """Requests at `path` are answered inside the block. Raises SocketUnusable on entering."""
    clients: set[asyncio.Task[None]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        clients.add(task)
        try:
            await _converse(HttpStream(h11.SERVER, reader, writer), answers)
        except (OSError, h11.ProtocolError, asyncio.CancelledError):
            pass  # The client's own concern, or the agent stops.
        finally:
            clients.discard(task)
            writer.close()

    with sole_owner(path), bound_at(path) as bound:
        server = await asyncio.start_unix_server(serve, sock=bound)
        try:
            yield
        finally:
            server.close()
            for client in list(clients):
                client.cancel()
            await asyncio.gather(*clients, return_exceptions=True)


async def whole(portions: AsyncGenerator[bytes, None], target: str) -> bytes:
    """Return the body of the answer to `target` from its portions. Raises OSError, HttpError."""
    body = bytearray()
    async with aclosing(portions):
        async for portion in portions:
            body += portion
            if len(body) > MAX_ANSWER_BYTES:
                raise HttpError(200, f"{target} has more than {MAX_ANSWER_BYTES} bytes")
    return bytes(body)


async def listen(path: Path, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
    """Yield the answer to a request in portions: first an empty one, when the answer has begun.

    `body` is JSON.
    """
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        stream = HttpStream(h11.CLIENT, reader, writer)
        headers = [("Host", "engine"), ("Connection", "close")]
        if body:
            headers += [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
        request = h11.Request(method=method, target=target, headers=headers)
        stream.send(request, h11.Data(data=body), h11.EndOfMessage())
        head = await stream.next()
        while isinstance(head, h11.InformationalResponse):
            head = await stream.next()
        if not isinstance(head, h11.Response):
            raise HttpError(0, f"no answer to {target}")
        if head.status_code >= 400:
            raise HttpError(head.status_code, (await stream.body(MAX_BODY_BYTES)).decode(errors="replace"))
        yield b""
        while isinstance(event := await stream.next(), h11.Data):
            yield bytes(event.data)
    except TooLong as error:
        raise HttpError(0, f"the answer to {target} is too long: {error}") from None
    except h11.ProtocolError as error:
        raise HttpError(0, f"what answers at {path} speaks no HTTP: {error}") from None
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def _converse(stream: HttpStream, answers: Answers) -> None:
    """One request after the other, for as long as the client likes."""
    while isinstance(request := await stream.next(), h11.Request):
        headers = []
        try:
            body = await stream.body(MAX_BODY_BYTES)
            answer = await answers(request.target.decode("ascii"), body)
        except TooLong as error:
            # The rest of the request is not read.
            answer = Answer(str(error).encode(), "text/plain", 413)
            headers = [("Connection", "close")]
        headers += [("Content-Type", answer.type), ("Content-Length", str(len(answer.body)))]
        stream.send(
            h11.Response(status_code=answer.status, headers=headers),
            h11.Data(data=answer.body),
            h11.EndOfMessage(),
        )
        await stream.drain()
        if stream.protocol.our_state is not h11.DONE:
            return
        stream.protocol.start_next_cycle()
