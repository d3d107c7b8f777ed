"""The HTTP server from which guests read their metadata, in the namespace of the host's own services.

Rule 1: a connection carries one request. So the meters on the path limit requests as well as packets.
Rule 2: a guest has a few connections, each for a bounded time. One that sends or reads slowly uses up only
its own connections.

The requesting guest and its metadata. Flows give the guest's packets an alias, which identifies it.

The server runs in the agent, because another process would cost 30 MB on each host for a few requests in a
guest's life. While the agent restarts, flows drop the kernel's resets, so the guest's TCP retries; some
images ask only once.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

import msgspec
import structlog

from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.faults import Faults
from plait.agent.part import Part
from plait.agent.switch.host_services import HostServicesPlace
from plait.apps.host_services import aliases
from plait.features.metadata.flows import HTTP_PORT
from plait.features.metadata.model import Metadata
from plait.features.metadata.options import MetadataOptions
from plait.features.metadata.view import METADATA_KEY, MetadataAddresses
from plait.flows.alias import ofport_of_alias
from plait.model.entities import Port
from plait.model.health.faults import FaultKind
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change, Key
from plait.net.http.http_server import TEXT, HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.protocols.lease import offers_default_route, router_of
from plait.protocols.subnets import with_resolvers
from plait.runtime.retry import Retry

if TYPE_CHECKING:
    from plait.features.metadata.documents import Guest, GuestInterface
    from plait.features.metadata.nova import Nova

ARRIVES_WITHIN_S = 5.0
"""The port and its metadata are two records: a guest may ask before the second one is here."""
log = structlog.get_logger("plait.metadata")

T = TypeVar("T")

MAX_CONNECTIONS = 256
MAX_OF_GUEST = 8
MAX_BODY_BYTES = 1 << 16
ASKS_WITHIN_S = 10.0
READS_WITHIN_S = 30.0
_BACKLOG = 256

UNSERVED = FaultKind(
    "metadata-unserved",
    "metadata can't be served ({error})",
    "restart the agent",
    explained_by=("host-services",),
)


class Requester(msgspec.Struct, frozen=True):
    """A port, its metadata, and the port's address from which the guest asks."""

    port: Port
    metadata: Metadata
    address: str


class Guests:
    """The guests of this host. `arrives_within_s`: how long a request waits for its port's metadata."""

    def __init__(self, engine: Engine, *, arrives_within_s: float = ARRIVES_WITHIN_S) -> None:
        self._engine = engine
        self._arrives_within_s = arrives_within_s
        self._arrival = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def asking(self, alias: str) -> Requester | None:
        """Return the guest with this alias; None if there is no such port, or it has no metadata."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._arrives_within_s):
                while (port := self._port(alias)) is not None and port.has_metadata:
                    metadata = self._engine.view.get(Metadata, port.id)
                    if metadata is not None:
                        return Requester(port, metadata, self._address(port, alias))
                    await self._arrival.wait()
        return None

    def of(self, asker: Requester) -> "Guest":
        """Return the metadata that the guest may read."""
        from plait.features.metadata.documents import Guest

        port, metadata = asker.port, asker.metadata
        lens = Lens(self._engine.view)
        return Guest(
            instance=metadata.instance or port.id,
            hostname=port.hostname or port.name,
            project=metadata.tenant or port.project,
            ssh_keys=metadata.ssh_keys,
            user_data=metadata.user_data,
            interfaces=tuple(_interface(lens, each) for each in (port, *self._beside(asker))),
        )

    def _port(self, alias: str) -> Port | None:
        ofport = ofport_of_alias(alias)
        id = None if ofport is None else self._engine.view.port_at(ofport)
        return None if id is None else self._engine.view.get(Port, id)

    def _address(self, port: Port, alias: str) -> str:
        """The address behind the alias, or the port's first one behind that of a link-local address."""
        endpoint = self._engine.view.endpoint(port.id)
        own = () if endpoint is None else aliases(endpoint)
        return next((address for address, each in own if each == alias), next(iter(port.ips), ""))

    def _beside(self, asker: Requester) -> Iterator[Port]:
        """The other ports that are plugged in for the same guest: those whose metadata names its instance."""
        view = self._engine.view
        if asker.metadata.instance is None:
            return
        for metadata in view.all(Metadata):
            port = view.get(Port, metadata.port)
            if port is None or port.id == asker.port.id or view.get(Attachment, port.id) is None:
                continue
            if (metadata.instance, port.project) == (asker.metadata.instance, asker.port.project):
                yield port

    def _on_dirty(self, dirty: Iterable[Key]) -> None:
        if any(key.kind == METADATA_KEY for key in dirty):
            self._arrival.set()
            self._arrival = asyncio.Event()


def _interface(lens: Lens, port: Port) -> "GuestInterface":
    from plait.features.metadata.documents import GuestInterface

    network = lens.network(port.network)
    if network is None:
        return GuestInterface(port.id, port.mac, None, ())
    subnets = {subnet.id: subnet for subnet in with_resolvers(lens, network)}
    routers = lens.interfaces_on(network.id)
    addresses = (
        (
            fixed.address,
            subnet,
            router_of(port, subnet, routers) if offers_default_route(network, subnet) else None,
        )
        for fixed in port.addresses
        if (subnet := subnets.get(fixed.subnet)) is not None
    )
    return GuestInterface(port.id, port.mac, lens.mtu_bytes(network), tuple(addresses))


class ServicesNamespace(Protocol):
    """The namespace of the host's own services. `next_repair` is set when it is recreated or repaired."""

    next_repair: asyncio.Event

    async def inside(self, work: Callable[[], T]) -> T: ...


class MetadataServer(Part):
    """The metadata server. `nova` answers for guests that have an id there; if None, this host answers."""

    def __init__(
        self,
        guests: Guests,
        place: ServicesNamespace,
        nova: "Nova | None",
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
        self._http = HttpServer(self._respond, limits, client_of=lambda alias: ofport_of_alias(alias or "::"))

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
                    self._faults.set("metadata", UNSERVED(error=error))
            self._faults.clear("metadata")
            async with AsyncExitStack() as servers:
                for each in opened:
                    server = await asyncio.start_server(self._http.serve, sock=each)
                    # Not `async with server`: since Python 3.12.1 that waits for guests that stay.
                    servers.callback(server.close)
                await repaired.wait()

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        from plait.features.metadata.documents import find

        asker = await self._guests.asking(request.peer)
        if asker is None:
            return HttpResponse(404, b"this port has no metadata")
        if not request.target.startswith(b"/"):
            return HttpResponse(400, b"ask for a path, like /latest/meta-data/")
        metadata = asker.metadata
        if self._nova is not None and metadata.instance is not None and metadata.tenant is not None:
            from plait.features.metadata.nova import NovaInstance

            instance = NovaInstance(metadata.instance, metadata.tenant, asker.address)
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
    nova = None
    if (url := options.metadata_proxy) is not None:
        from plait.features.metadata.nova import Nova

        nova = Nova(url, options.metadata_proxy_secret or "", partial(engine.faults.set_state, "metadata"))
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
