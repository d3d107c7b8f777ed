"""The requesting guest and its metadata. Flows give the guest's packets an alias, which identifies it."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress

import msgspec

from plait.agent.engine import Engine
from plait.apps.host_services import aliases
from plait.features.metadata.documents import Guest, Interface
from plait.features.metadata.model import Metadata
from plait.features.metadata.view import METADATA_KEY
from plait.flows.alias import port_of
from plait.model.entities import Port
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key
from plait.protocols.lease import default_router
from plait.protocols.subnets import with_resolvers

ARRIVES_WITHIN_S = 5.0
"""The port and its metadata are two records: a guest may ask before the second one is here."""


class Asker(msgspec.Struct, frozen=True):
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

    async def asking(self, alias: str) -> Asker | None:
        """Return the guest with this alias; None if there is no such port, or it has no metadata."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._arrives_within_s):
                while (port := self._port(alias)) is not None and port.has_metadata:
                    metadata = self._engine.view.get(Metadata, port.id)
                    if metadata is not None:
                        return Asker(port, metadata, self._address(port, alias))
                    await self._arrival.wait()
        return None

    def of(self, asker: Asker) -> Guest:
        """Return the metadata that the guest may read."""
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
        ofport = port_of(alias)
        id = None if ofport is None else self._engine.view.port_at(ofport)
        return None if id is None else self._engine.view.get(Port, id)

    def _address(self, port: Port, alias: str) -> str:
        """The address behind the alias, or the port's first one behind that of a link-local address."""
        endpoint = self._engine.view.endpoint(port.id)
        own = () if endpoint is None else aliases(endpoint)
        return next((address for address, each in own if each == alias), next(iter(port.ips), ""))

    def _beside(self, asker: Asker) -> Iterator[Port]:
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


def _interface(lens: Lens, port: Port) -> Interface:
    network = lens.network(port.network)
    if network is None:
        return Interface(port.id, port.mac, None, ())
    subnets = {subnet.id: subnet for subnet in with_resolvers(lens, network)}
    routers = lens.interfaces_on(network.id)
    addresses = (
        (fixed.address, subnet, default_router(subnet, routers))
        for fixed in port.addresses
        if (subnet := subnets.get(fixed.subnet)) is not None
    )
    return Interface(port.id, port.mac, lens.mtu_bytes(network), tuple(addresses))
