"""Hints, which let the receiver's host look up a sender while the sender's host is still compiling.

    a packet waits for an endpoint in groups --that is read--> a hint with the sender's port, to its host
    a hint from a tunnel --> the port is followed

A hint is a frame to a reserved MAC (`flows.py`), with a port's id. Only the port's record in
`reach/` decides, so a hint that is lost costs time, and a forged one a watch.

A hint with the whole record would save a read. But tunnels are not authenticated, so any machine on the
underlay could then forge an endpoint's location.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, Service
from plait.features.on_demand.flows import HINT_HEADER, hint_to
from plait.features.on_demand.locations import Locations
from plait.flows.punt import Punt
from plait.intent.lookup import names
from plait.model.entities import Endpoint, LiveHost, Network
from plait.reach.api import Place
from plait.wire.errors import MalformedMessage

MAX_UNFOUND = 64
"""Hinted ports without an endpoint that are followed at a time; further hints are ignored."""


class Hints(Part):
    """Sends and receives hints. `senders_to` returns the ports whose packets wait for an endpoint."""

    def __init__(
        self,
        engine: Engine,
        locations: Locations,
        put_out: Callable[[bytes, bytes], Awaitable[None]],
    ) -> None:
        self._view = engine.view
        self._locations = locations
        self.senders_to: Callable[[Endpoint], Iterable[str]] = lambda receiver: ()
        self._put_out = put_out
        self._due: asyncio.Queue[tuple[bytes, bytes]] = asyncio.Queue()
        self._unfound: set[Place] = set()
        locations.on_found = self._found

    def punts(self) -> Mapping[Punt, Service]:
        return {Punt.HINT: self.receive}

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await self._put_out(*await self._due.get())

    def receive(self, punted: Punted) -> None:
        """Follow the port of a hint. Raises MalformedMessage."""
        port = punted.frame[len(HINT_HEADER) :].rstrip(b"\0").decode(errors="replace")
        network = names.network_of_port(port)
        if network is None:
            raise MalformedMessage("hint", len(HINT_HEADER), "not a port id")
        followed = self._unfound & self._locations.used_at.keys()
        self._unfound = {place for place in followed if self._view.get(Endpoint, place[1]) is None}
        if len(self._unfound) < MAX_UNFOUND and self._locations.owns(network):
            self._unfound |= self._locations.use([(network, port)])

    async def followed(self) -> None:
        """Return when the hinted ports are read, so that their packets need no lookup."""
        await self._locations.read(self._unfound)

    def _found(self, receiver: Endpoint) -> None:
        network, host = self._view.get(Network, receiver.network), self._view.get(LiveHost, receiver.host)
        if receiver.groups and network is not None and host is not None and host.name != self._view.host:
            for sender in self.senders_to(receiver):
                self._due.put_nowait((HINT_HEADER + sender.encode(), hint_to(network.vni, host.vtep)))
