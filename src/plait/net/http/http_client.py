"""The HTTP client for URLs, on httpx2. It takes 8 MB, so import this module only to send a request.

Rule 1: a request has its own connection, and goes out as given. It passes only the library's transport, which
reads no proxy or .netrc, follows no redirection, keeps no cookie, and logs no URL.
Rule 2: a body is never decompressed, so its limit bounds the memory.
Rule 3: the caller sets one timeout around the whole exchange.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from urllib.parse import SplitResult

import httpcore2
import httpx2

# Its debug lines have the head of each response, which may quote a secret URL.
logging.getLogger(httpcore2.__name__).setLevel(logging.INFO)


class InvalidResponse(Exception):
    """The server's response is missing, malformed, cut off or too long. The text may quote it."""


class Response:
    """A response whose head has arrived. Names of `headers` are in lower case."""

    def __init__(self, response: httpx2.Response) -> None:
        self.status = response.status_code
        self.headers = {name.lower(): value for name, value in response.headers.raw}
        self._response = response

    async def body(self, most_bytes: int) -> bytes:
        """Return the whole body. Raises OSError, InvalidResponse."""
        body = bytearray()
        with _plain_errors():
            async with aclosing(self._response.aiter_raw()) as portions:
                async for portion in portions:
                    body += portion
                    if len(body) > most_bytes:
                        raise InvalidResponse(f"it has more than {most_bytes} bytes")
        return bytes(body)


@asynccontextmanager
async def request(
    method: str,
    server: SplitResult,
    *,
    target: bytes,
    headers: Mapping[str, str],
    body: bytes,
    addresses: Sequence[str] = (),
) -> AsyncIterator[Response]:
    """Send a request, and yield its response. Raises OSError, InvalidResponse.

    `server` has a scheme, a host in ASCII and perhaps a port. `addresses` replace the lookup of that host.
    """
    headers = {"Host": server.netloc, "Connection": "close", **headers}
    extensions = {"target": target, "sni_hostname": server.hostname}

    async def send(host: str) -> httpx2.Response:
        url = httpx2.URL(scheme=server.scheme, host=host, port=server.port)
        message = httpx2.Request(method, url, headers=headers, content=body, extensions=extensions)
        message.method = method  # The constructor changes it to upper case.
        return await transport.handle_async_request(message)

    async def send_to_first_reachable() -> httpx2.Response:
        *others, last = addresses or [server.hostname or ""]
        for address in others:
            with suppress(httpx2.ConnectError):
                return await send(address)
        return await send(last)

    tls = await asyncio.to_thread(ssl.create_default_context) if server.scheme == "https" else None
    async with httpx2.AsyncHTTPTransport(verify=tls or False) as transport:
        with _plain_errors():
            response = await send_to_first_reachable()
        yield Response(response)


@contextmanager
def _plain_errors() -> Iterator[None]:
    try:
        yield
    except httpx2.InvalidURL:
        raise socket.gaierror(socket.EAI_NONAME, "the host's name is invalid") from None
    except httpx2.ProtocolError as error:
        raise InvalidResponse(str(error)) from None
    except httpx2.TransportError as error:
        raise _system_error(error) from None


def _system_error(error: BaseException | None) -> OSError:
    """Return the error of the socket or of TLS, which the library has wrapped several times."""
    match error:
        case None:
            return OSError("the connection has failed")
        case OSError(errno=int()):
            return error
        case ExceptionGroup():
            return _system_error(error.exceptions[-1])
    return _system_error(error.__cause__ or error.__context__)
