"""Announce external addresses that are new at this host out of the uplink, as their owner would.

    SNAT addresses, floating IPs of own endpoints, own endpoints' addresses on physical networks and those
    that are routed as they are, and the addresses and floating IPs of routers whose first living gateway
    host this is
        --> new here, and not withheld --> gratuitous ARP, unsolicited advertisement; then repeated

Physical switches and routers send packets to the place where they saw an address last. Without the
announcement, packets for an endpoint that has moved would go to its old host until they ask again.
Source: RFC 5227, section 3; RFC 4861, section 7.2.6.
"""

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Iterable, Iterator
from time import monotonic
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.router_advertisements import Send
from plait.apps.egress import local_uplink
from plait.apps.floating_ips import is_responder
from plait.apps.gateway_hosts import is_active_gateway_host
from plait.apps.ingress import egress_gateways, ingress_target
from plait.model.entities import Network
from plait.model.routing.external import FloatingAddress, HostSnatAddresses
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Key, Uplinks
from plait.model.view.view import View
from plait.runtime.tasks import wait_at_most
from plait.wire.announcement import Announcement, encode_announcement
from plait.wire.openflow.actions import output

DELAYS_S = (0.0, 1.0)
"""When an address is announced. RFC 5227, section 1.1, asks for two announcements."""
FAILOVER_DELAYS_S = (*DELAYS_S, 2.0, 4.0, 8.0)
"""The same for an address that gateway hosts can serve. A standby also sends with its MAC until all BFD
sessions with the active host are up, and a switch may have seen that frame last."""
PORTION = 16
"""Owners checked, or frames sent, in one turn."""


class AddressBinding(NamedTuple):
    """An address on an external network (its id), and the MAC that has it."""

    network: str
    address: str
    mac: str


class UplinkAnnouncements(Part):
    """Sends the announcements. The first one waits for `ready`, by default for the view."""

    def __init__(
        self,
        engine: Engine,
        send: Send,
        *,
        clock: Callable[[], float] = monotonic,
        ready: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._ready = ready or engine.gate.opened
        self._engine = engine
        self._send = send
        self._clock = clock
        self._here: dict[Key, frozenset[AddressBinding]] = {}
        self._readers: Readers[Key] = Readers()
        self._dirty: dict[Key, None] = {}
        self._due: list[tuple[float, AddressBinding]] = []
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty)

    def announce(self, network: str, address: str, mac: str, delays_s: Iterable[float] = DELAYS_S) -> None:
        """Announce that `mac` has the address after each of the delays, unless that has changed by then."""
        for delay_s in delays_s:
            heapq.heappush(self._due, (self._clock() + delay_s, AddressBinding(network, address, mac)))
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        await self._ready()
        self._dirty |= dict.fromkeys(address_owners(self._engine.view))
        while True:
            self._wake.clear()
            await self._announce_new()
            await self._send_due()
            if not self._dirty:
                await wait_at_most(
                    self._wake, max(0.0, self._due[0][0] - self._clock()) if self._due else None
                )

    def _on_dirty(self, dirty: set[Key]) -> None:
        if not self._engine.gate.is_open:
            return
        for key in dirty:
            if key.kind in ("exit", "floating", "router") or (key.kind == "station" and self._is_own(key)):
                self._dirty[key] = None
        self._dirty.update(dict.fromkeys(self._readers.of(dirty)))
        if self._dirty:
            self._wake.set()

    def _is_own(self, key: Key) -> bool:
        return key in self._readers or self._engine.view.get(Attachment, key.id) is not None

    async def _announce_new(self) -> None:
        dirty, self._dirty = self._dirty, {}
        for count, owner in enumerate(dirty):
            if count % PORTION == PORTION - 1:
                await asyncio.sleep(0)
            before = self._here.get(owner, frozenset())
            after = self._bindings_of(owner)
            for binding in sorted(after - before):
                self.announce(
                    *binding, FAILOVER_DELAYS_S if owner.kind in ("router", "floating") else DELAYS_S
                )
            if after:
                self._here[owner] = after
            else:
                self._here.pop(owner, None)

    def _bindings_of(self, owner: Key) -> frozenset[AddressBinding]:
        """Return an owner's addresses here now, and note the records that they depend on."""
        lens = Lens(self._engine.view)
        bindings = _OWNERS[owner.kind](lens, owner.id)
        usable = frozenset(
            binding for binding in bindings if not lens.withheld(f"{binding.network}/{binding.address}")
        )
        # Note nothing for a removed owner: it becomes dirty itself when it returns.
        self._readers.remember(owner, lens.reads - {owner} if self._engine.view.is_owner(owner) else ())
        return usable

    async def _send_due(self) -> None:
        count = 0
        while self._due and self._due[0][0] <= self._clock():
            _, binding = heapq.heappop(self._due)
            uplink = uplink_to(self._engine.view, binding.network)
            if uplink is not None and any(binding in bindings for bindings in self._here.values()):
                frame = encode_announcement(Announcement(binding.mac, binding.address))
                await self._send(frame, output(uplink))
            count += 1
            if count % PORTION == 0:
                await asyncio.sleep(0)


def address_owners(view: View) -> Iterator[Key]:
    """Yield the keys of all that may have an address on an external network here."""
    yield from (Key("exit", snat.id) for snat in view.all(HostSnatAddresses))
    yield from (Key("floating", floating.id) for floating in view.all(FloatingAddress))
    yield from (Key("router", router.id) for router in view.all(Router))
    yield from (Key("station", attachment.port) for attachment in view.all(Attachment))


def uplink_to(view: View, network: str) -> int | None:
    """Return the switch's port to an external network (its id), if this host has one."""
    known, uplinks = view.get(Network, network), view.get(Uplinks, "")
    return None if known is None or uplinks is None else uplinks.to(known)


def _snat_bindings(lens: Lens, id: str) -> Iterator[AddressBinding]:
    network = id.partition("/")[0]
    here = local_uplink(lens, network)
    if here is not None and here.exit.id == id:
        yield from (AddressBinding(network, snat.address, here.exit.mac) for snat in here.exit.addresses)


def _floating_bindings(lens: Lens, id: str) -> Iterator[AddressBinding]:
    floating = lens.floating(id)
    if floating is not None and is_responder(lens, floating):
        yield AddressBinding(floating.network, floating.address, floating.mac)


def _endpoint_bindings(lens: Lens, id: str) -> Iterator[AddressBinding]:
    """Its addresses on a physical network, and those that are routed untranslated: its host answers there."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    network = lens.network(endpoint.network)
    if network is not None and lens.uplink(network) is not None and not endpoint.is_bare_metal:
        yield from (AddressBinding(network.id, address, endpoint.mac_of(address)) for address in endpoint.ips)
    for interface, _, gateway in egress_gateways(lens, endpoint.network):
        is_routed = interface.version == 6 and gateway.is_routed(interface.prefix)
        here = local_uplink(lens, gateway.network) if is_routed else None
        if here is None:
            continue
        for address in endpoint.ips:
            is_own = span(interface.prefix).covers(span(address))
            if is_own and ingress_target(lens, endpoint, address, here.network) is not None:
                yield AddressBinding(here.network.id, address, here.exit.mac)


def _router_bindings(lens: Lens, id: str) -> Iterator[AddressBinding]:
    """Its own addresses, where this host is the first of its gateway hosts that lives."""
    router = lens.router(id)
    gateway = None if router is None else router.gateway
    external = None if gateway is None else lens.network(gateway.network)
    if (
        gateway is None
        or external is None
        or gateway.mac is None
        or not is_active_gateway_host(lens, gateway, external)
    ):
        return
    yield from (AddressBinding(external.id, assigned.address, gateway.mac) for assigned in gateway.addresses)


_OWNERS = {
    "exit": _snat_bindings,
    "floating": _floating_bindings,
    "router": _router_bindings,
    "station": _endpoint_bindings,
}
