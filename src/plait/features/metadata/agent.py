"""The HTTP server from which guests read their metadata, in the namespace of the host's own services.

Rule 1: a connection carries one request. So the meters on the path limit requests as well as packets.
Rule 2: a guest has a few connections, each for a bounded time. One that sends or reads slowly uses up only
its own connections.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Protocol, TypeVar

import structlog

from plait.agent.driver import Driver
from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.agent.switch.host_services import HostServicesPlace
from plait.features.metadata.documents import find
from plait.features.metadata.flows import HTTP_PORT
from plait.features.metadata.guests import Guests
from plait.features.metadata.nova import Instance, Nova
from plait.features.metadata.options import MetadataOptions
from plait.features.metadata.view import MetadataAddresses
from plait.flows.alias import port_of
from plait.model.view.records import Change
from plait.net.http_server import TEXT, HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.retry import Retry

log = structlog.get_logger("plait.metadata")

T = TypeVar("T")

MAX_CONNECTIONS = 256
MAX_OF_GUEST = 8
MAX_BODY_BYTES = 1 << 16
ASKS_WITHIN_S = 10.0
READS_WITHIN_S = 30.0
_BACKLOG = 256


class Place(Protocol):
    """The namespace of the host's own services. `next_repair` is set when it is recreated or repaired."""

    next_repair: asyncio.Event

    async def inside(self, work: Callable[[], T]) -> T: ...


class MetadataServer(Part):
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
        limits = HttpLimits(
            body_bytes=MAX_BODY_BYTES,
            connections=MAX_CONNECTIONS,
            client_connections=MAX_OF_GUEST,
            request_s=asks_within_s,
            response_s=reads_within_s,
            explains_refusals=True,
        )
        self._http = HttpServer(self._respond, limits, client_of=lambda alias: port_of(alias or "::"))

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
                    server = await asyncio.start_server(self._http.serve, sock=each)
                    # Not `async with server`: since Python 3.12.1 that waits for guests that stay.
                    servers.callback(server.close)
                await repaired.wait()

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        asker = await self._guests.asking(request.peer)
        if asker is None:
            return HttpResponse(404, b"this port has no metadata")
        if not request.target.startswith(b"/"):
            return HttpResponse(400, b"ask for a path, like /latest/meta-data/")
        metadata = asker.metadata
        if self._nova is not None and metadata.instance is not None and metadata.tenant is not None:
            instance = Instance(metadata.instance, metadata.tenant, asker.address)
            return await self._nova.ask(request.method, request.target, request.body, instance)
        if request.method not in (b"GET", b"HEAD"):
            return HttpResponse(405, b"metadata can only be read")
        document = find(self._guests.of(asker), request.path)
        if document is None:
            return HttpResponse(404, b"there is no such document")
        return HttpResponse(200, document, "application/json" if request.path.endswith(".json") else TEXT)


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the server, if the host has a namespace for its own services."""
    engine, options, place = (
        driver.engine,
        driver.config.of(MetadataOptions),
        driver.parts.find(HostServicesPlace),
    )
    if place is None:
        return
    engine.change([Change(MetadataAddresses, "", MetadataAddresses(options.metadata_addresses))])
    url, secret = options.metadata_proxy, options.metadata_proxy_secret or ""
    nova = None if url is None else Nova(url, secret, partial(engine.components.set, "metadata"))
    yield MetadataServer(Guests(engine), place, nova, faults=engine.faults)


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
