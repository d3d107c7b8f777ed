"""Router advertisements: sent on solicitation, to new endpoints, to all after a change, and periodically.

An advertisement is for one endpoint, or for all with addresses of the same subnets, which need the same
content. It leaves the switch by their ports only, and never for another host.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from time import monotonic

from plait.agent.engine import Engine, ViewCache
from plait.agent.part import ConnectionPart
from plait.agent.punts.dispatch import Punted
from plait.model.entities import Network, Port
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key, ResolvedEndpoint
from plait.protocols.router_advertisements import Schedule, advertisements_of, answer_destination, withdrawals
from plait.protocols.subnets import as_offered
from plait.runtime.tasks import wait_until
from plait.store.reads import portions
from plait.wire.openflow.actions import output
from plait.wire.router_advertisement import (
    ALL_NODES,
    Advertisement,
    decode_solicitation,
    encode_advertisement,
)

PORTS_AT_ONCE = 100
"""Ports that one message to the switch puts a packet out of."""

PORTION = 16
"""Solicitations answered, and networks checked, in one turn."""

Own = frozenset[str]
Send = Callable[[bytes, bytes], Awaitable[None]]
"""Puts a frame out by actions; does nothing while there is no switch."""


class RouterAdvertisements(ConnectionPart):
    """Schedules and sends the router advertisements of this host's endpoints."""

    def __init__(self, engine: Engine, send: Send) -> None:
        self._engine = engine
        self._send = send
        self._advertisements = ViewCache(engine, _advertisements)
        self._last: dict[str, dict[Own, tuple[Advertisement, ...]]] = {}
        self._schedules: dict[str, Schedule] = {}
        self._touched: set[str] = set()
        self._solicitors: dict[int, bytes | None] = {}
        """By the switch's port: the source address of its solicitation, if it has sent one."""
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, "network", "subnets", "interfaces of network", "room", "station")

    def answer(self, punted: Punted) -> None:
        """Answer a solicitation in the next turn; several from one port in a turn get one answer."""
        self._solicitors[punted.ofport] = decode_solicitation(punted.frame).source
        self._wake.set()

    def switch_connected(self) -> None:
        """Send all advertisements to all ports, because the switch has connected."""
        self._last.clear()
        self._touched.update(network.id for network in self._engine.view.all(Network))
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await self._answer_solicitations()
            for network in await self._due_networks():
                await self._advertise(network, monotonic())
                await asyncio.sleep(0)
            if not self._solicitors and not self._touched:
                await wait_until(
                    self._wake, min((schedule.due for schedule in self._schedules.values()), default=None)
                )
            self._wake.clear()

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in dirty:
            match key.kind:
                case "network" | "subnets" | "interfaces of network":
                    self._touched.add(key.id)
                case "room":
                    self._touched.update(network.id for network in self._engine.view.all(Network))
                case "station":
                    attachment = self._engine.view.get(Attachment, key.id)
                    if attachment is not None:
                        self._solicitors.setdefault(attachment.ofport, None)
                        self._wake.set()
        if self._touched:
            self._wake.set()

    async def _answer_solicitations(self) -> None:
        solicitors, self._solicitors = self._solicitors, {}
        for count, (ofport, source) in enumerate(solicitors.items()):
            if count % PORTION == PORTION - 1:
                await asyncio.sleep(0)
            id = self._engine.view.port_at(ofport)
            port = None if id is None else self._engine.view.get(Port, id)
            # The port may be disabled: then it is plugged in, and no endpoint.
            if (
                port is None
                or not (subnets := _ipv6_subnets_of(port))
                or self._engine.view.endpoint(port.id) is None
            ):
                continue
            advertisements = self._current_advertisements(port.network, subnets)
            if advertisements:
                # The network's first endpoint gets changes from now on.
                self._last.setdefault(port.network, {}).setdefault(subnets, advertisements)
                self._schedules.setdefault(port.network, _started_schedule())
            await self._send_advertisements(advertisements, [ofport], to=answer_destination(port, source))

    async def _due_networks(self) -> list[str]:
        """Return the networks whose advertisement has changed, and those whose periodic one is due."""
        touched, self._touched = self._touched, set()
        for count, network in enumerate(touched):
            if count % PORTION == PORTION - 1:
                await asyncio.sleep(0)
            if self._has_changed(network):
                self._schedules.setdefault(network, Schedule()).changed(monotonic())
        now = monotonic()
        return [network for network, schedule in self._schedules.items() if schedule.due <= now]

    def _current_advertisements(self, network: str, subnets: Own) -> tuple[Advertisement, ...]:
        """Return the present advertisements. A removed network has none, and gets no cache entry."""
        is_gone = self._engine.view.get(Network, network) is None
        return () if is_gone else self._advertisements.of((network, subnets))

    def _has_changed(self, network: str) -> bool:
        last = self._last.get(network, {})
        return {
            subnets: self._current_advertisements(network, subnets)
            for subnets in self._audiences(network).keys() | last
        } != last

    async def _advertise(self, network: str, now: float) -> None:
        audiences = self._audiences(network)
        last = self._last.get(network, {})
        advertisements = {subnets: self._current_advertisements(network, subnets) for subnets in audiences}
        for subnets, ofports in audiences.items():
            await self._send_advertisements(
                withdrawals(last.get(subnets, ()), advertisements[subnets]), ofports
            )
            await self._send_advertisements(advertisements[subnets], ofports)
        if any(advertisements.values()):
            self._last[network] = advertisements
            self._schedules[network].sent(now, random.random())
        else:
            self._last.pop(network, None)
            del self._schedules[network]

    def _audiences(self, network: str) -> Mapping[Own, list[int]]:
        """The switch's ports of own endpoints that speak IPv6, by the subnets of their addresses."""
        audiences: dict[Own, list[int]] = {}
        view = self._engine.view
        for endpoint in view.members_of(ResolvedEndpoint, "plugged in", network):
            port, ofport = view.get(Port, endpoint.id), endpoint.ofport
            if port is not None and ofport is not None and (subnets := _ipv6_subnets_of(port)):
                audiences.setdefault(subnets, []).append(ofport)
        return audiences

    async def _send_advertisements(
        self, advertisements: tuple[Advertisement, ...], ofports: list[int], *, to: bytes = ALL_NODES
    ) -> None:
        for advertisement in advertisements:
            frame = encode_advertisement(advertisement, to=to)
            for actions in outputs(ofports):
                await self._send(frame, actions)


def outputs(ofports: Sequence[int]) -> Iterator[bytes]:
    """Yield the actions that send a frame to these ports, for `PORTS_AT_ONCE` in each packet-out."""
    return (b"".join(map(output, portion)) for portion in portions(ofports, PORTS_AT_ONCE))


def _started_schedule() -> Schedule:
    """Return the schedule of a network whose first endpoint has its advertisement already."""
    schedule = Schedule()
    schedule.sent(monotonic(), random.random())
    return schedule


def _ipv6_subnets_of(port: Port) -> Own:
    """Return the subnets of a port's IPv6 addresses; none for a container, whose engine sets its routes.

    Docker fails to start a container that has taken a default route from an advertisement before.
    """
    if port.namespace is not None:
        return frozenset()
    return frozenset(fixed.subnet for fixed in port.addresses if ":" in fixed.address)


def _advertisements(lens: Lens, audience: tuple[str, Own]) -> tuple[Advertisement, ...]:
    id, subnets = audience
    network = lens.network(id)
    if network is None:
        return ()
    return advertisements_of(
        network, as_offered(lens, network), lens.interfaces_on(id), lens.mtu_bytes(network), own=subnets
    )
