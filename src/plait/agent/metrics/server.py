"""The HTTP server that Prometheus scrapes.

Rule 1: a connection carries one request, within a bounded time, and only a few connections are open at once.
Rule 2: a port that can't be opened is a problem of this component alone: the agent keeps running, and
retries.
"""

import asyncio
import hmac
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

import h11

from plait.agent.metrics.exposition import CONTENT_TYPE, Sample, text
from plait.net.http_stream import HttpStream
from plait.retry import Retry
from plait.store.api import StoreError

MAX_CONNECTIONS = 16
ASKS_WITHIN_S = 5.0
ENDS_WITHIN_S = 60.0

Collect = Callable[[], Awaitable[Iterable[Sample]]]


class MetricsServer:
    """Serves `pages`, by path, at an IP address and port. `on_state` gets "ok" or the problem."""

    def __init__(
        self,
        address: tuple[str, int],
        pages: Mapping[str, Collect],
        *,
        token: str | None,
        on_state: Callable[[str], None],
    ) -> None:
        self._address = address
        self._pages = pages
        self._token = token
        self._on_state = on_state
        self._connections = 0

    async def run(self) -> None:
        """Run for ever."""
        host, port = self._address
        async for _ in Retry():
            try:
                server = await asyncio.start_server(self._serve, host, port)
                break
            except OSError as error:
                reason = os.strerror(error.errno) if error.errno else str(error)
                self._on_state(
                    f"port {port} of {host} can't be opened ({reason}): change option metrics_listen"
                )
        self._on_state("ok")
        try:
            await asyncio.Event().wait()
        finally:
            server.close()  # Not `async with server`: since Python 3.12.1 that waits for clients that stay.

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            # A client's failure is not the agent's problem, and asyncio logs a cancelled handler as an error.
            with suppress(OSError, TimeoutError, h11.ProtocolError, asyncio.CancelledError):
                if self._connections <= MAX_CONNECTIONS:
                    async with asyncio.timeout(ENDS_WITHIN_S):
                        await self._exchange(HttpStream(h11.SERVER, reader, writer))
                        writer.close()
                        await writer.wait_closed()
        finally:
            self._connections -= 1
            writer.transport.abort()

    async def _exchange(self, stream: HttpStream) -> None:
        async with asyncio.timeout(ASKS_WITHIN_S):
            request = await stream.next()
        if not isinstance(request, h11.Request):
            return
        status, answer = await self._answer(request)
        body = answer.encode()
        headers = [
            ("Content-Type", CONTENT_TYPE),
            ("Content-Length", str(len(body))),
            ("Connection", "close"),
        ]
        headers += {401: [("WWW-Authenticate", "Bearer")], 405: [("Allow", "GET, HEAD")]}.get(status, [])
        data = [] if request.method == b"HEAD" else [h11.Data(data=body)]
        stream.send(h11.Response(status_code=status, headers=headers), *data, h11.EndOfMessage())

    async def _answer(self, request: h11.Request) -> tuple[int, str]:
        if not self._admits(dict(request.headers).get(b"authorization", b"")):
            return 401, "send the agent's metrics_token, as 'Authorization: Bearer TOKEN'\n"
        if request.method not in (b"GET", b"HEAD"):
            return 405, "metrics can only be read\n"
        collect = self._pages.get(request.target.partition(b"?")[0].decode("latin-1").rstrip("/"))
        if collect is None:
            return 404, f"request {' or '.join(self._pages)}\n"
        try:
            return 200, text(await collect())
        except StoreError:
            return 503, "the store does not answer: see 'plait status'\n"

    def _admits(self, authorization: bytes) -> bool:
        scheme, _, sent = authorization.partition(b" ")
        return self._token is None or (
            scheme.lower() == b"bearer" and hmac.compare_digest(sent.strip(), self._token.encode())
        )
