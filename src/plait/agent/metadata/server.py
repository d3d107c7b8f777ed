"""The HTTP server from which guests read their metadata, in the namespace of the host's own services.

Rule 1: a connection carries one request. So the meters on the path limit requests as well as packets.
Rule 2: a guest has a few connections, each for a bounded time. One that sends or reads slowly uses up only
its own connections.
"""

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Protocol, TypeVar

import h11
import structlog

from plait.agent.faults import Faults
from plait.agent.metadata.guests import Guests
from plait.agent.metadata.nova import TEXT, Answer, Instance, Nova
from plait.apps.metadata import HTTP_PORT
from plait.flows.alias import port_of
from plait.net.http_stream import HttpStream, TooLong
from plait.protocols.metadata import find
from plait.retry import Retry

log = structlog.get_logger("plait.metadata")

T = TypeVar("T")

MAX_CONNECTIONS = 256
MAX_OF_GUEST = 8
MAX_BODY_BYTES = 1 << 16
ASKS_WITHIN_S = 10.0
READS_WITHIN_S = 30.0
_BUSY = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
_BACKLOG = 256


class Place(Protocol):
    """The namespace of the host's own services. `next_repair` is set when it is recreated or repaired."""

    next_repair: asyncio.Event

    async def inside(self, work: Callable[[], T]) -> T: ...


class MetadataServer:
    """The metadata server. `nova` answers for guests that have an id there; if None, this host answers."""

    def __init__(
        self,
        guests: Guests,
        place: Place,
        nova: Nova | None,
        *,
        port: int = HTTP_PORT,
        asks_within_s: float = ASKS_WITHIN_S,
        reads_within_s: float = READS_WITHIN_S,
        faults: Faults | None = None,
    ) -> None:
        self._faults = faults or Faults("")
        self._guests = guests
        self._place = place
        self._nova = nova
        self._port = port
        self._asks_within_s = asks_within_s
        self._reads_within_s = reads_within_s
        self._of_guest: Counter[int] = Counter()

    async def run(self) -> None:
        """Run for ever: listen, and again after the namespace was repaired."""
        while True:
            async for retry in Retry():
                repaired = self._place.next_repair
                try:
                    opened = await self._place.inside(lambda: _open(self._port))
                    break
                except OSError as error:
                    log.log(retry.level, "metadata can't be served, trying again", reason=str(error))
                    self._faults.set("metadata", f"metadata can't be served ({error}): restart the agent")
            self._faults.clear("metadata")
            async with AsyncExitStack() as servers:
                for each in opened:
                    server = await asyncio.start_server(self._serve, sock=each)
                    # Not `async with server`: since Python 3.12.1 that waits for guests that stay.
                    servers.callback(server.close)
                await repaired.wait()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """One connection."""
        alias = (writer.get_extra_info("peername") or ("::",))[0]
        ofport = port_of(alias)
        if ofport is None or not self._admits(ofport):
            writer.write(_BUSY)
            writer.close()
            return
        self._of_guest[ofport] += 1
        try:
            await self._exchange(HttpStream(h11.SERVER, reader, writer), alias)
            async with asyncio.timeout(self._reads_within_s):
                writer.close()
                await writer.wait_closed()
        except (OSError, TimeoutError, h11.ProtocolError):
            pass  # The guest has disconnected or timed out.
        except asyncio.CancelledError:
            pass  # The agent ends; asyncio logs a cancelled handler as an error.
        finally:
            self._of_guest[ofport] -= 1
            if not self._of_guest[ofport]:
                del self._of_guest[ofport]
            # Not `close`, which would wait for ever for a guest that reads nothing.
            writer.transport.abort()

    def _admits(self, ofport: int) -> bool:
        return self._of_guest[ofport] < MAX_OF_GUEST and self._of_guest.total() < MAX_CONNECTIONS

    async def _exchange(self, stream: HttpStream, alias: str) -> None:
        """Answer the connection's request, if there is one. Raises OSError, ProtocolError."""
        try:
            async with asyncio.timeout(self._asks_within_s):
                request = await stream.next()
                if not isinstance(request, h11.Request):
                    return
                body = await stream.body(MAX_BODY_BYTES)
        except TimeoutError:
            _send(stream, Answer(408, b"the request takes too long"))
        except TooLong as error:
            _send(stream, Answer(413, str(error).encode()))
        except h11.RemoteProtocolError as error:
            _send(stream, Answer(error.error_status_hint, b"this is no HTTP request that can be answered"))
        else:
            answer = await self._answer(request, body, alias)
            _send(stream, answer, has_body=request.method != b"HEAD")

    async def _answer(self, request: h11.Request, body: bytes, alias: str) -> Answer:
        asker = await self._guests.asking(alias)
        if asker is None:
            return Answer(404, b"this port has no metadata")
        if not request.target.startswith(b"/"):
            return Answer(400, b"ask for a path, like /latest/meta-data/")
        metadata = asker.metadata
        if self._nova is not None and metadata.instance is not None and metadata.tenant is not None:
            instance = Instance(metadata.instance, metadata.tenant, asker.address)
            return await self._nova.ask(request.method, request.target, body, instance)
        if request.method not in (b"GET", b"HEAD"):
            return Answer(405, b"metadata can only be read")
        path = request.target.partition(b"?")[0].decode("latin-1")
        document = find(self._guests.of(asker), path)
        if document is None:
            return Answer(404, b"there is no such document")
        return Answer(200, document, "application/json" if path.endswith(".json") else TEXT)


def _send(stream: HttpStream, answer: Answer, *, has_body: bool = True) -> None:
    size = str(len(answer.body))
    headers = [("Content-Type", answer.type), ("Content-Length", size), ("Connection", "close")]
    body = [h11.Data(data=answer.body)] if has_body and answer.body else []
    stream.send(h11.Response(status_code=answer.status, headers=headers), *body, h11.EndOfMessage())


def _open(port: int) -> list[socket.socket]:
    """Listen at every address of the calling thread's namespace. Raises OSError."""
    opened = [socket.create_server(("0.0.0.0", port), backlog=_BACKLOG)]
    try:
        opened.append(socket.create_server(("::", port), family=socket.AF_INET6, backlog=_BACKLOG))
    except OSError as error:
        if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            opened[0].close()
            raise
    return opened
