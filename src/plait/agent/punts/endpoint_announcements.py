"""Announce an address that has a new MAC to this host's endpoints in its network.

They may have the old MAC in their caches. Gratuitous ARP and unsolicited advertisements of other endpoints
don't reach them, because the switch forwards no broadcast. So each host announces the change to its own
ports, wherever the address was before and is now.

    an endpoint gets one more address       another one had it: announced
    an endpoint, a service or a router's    announced if the last one that had the address had another MAC: a
    interface is new                        container that was replaced, a router that was made again

The changes of the old holder and of the new one may arrive in either order. An agent that has just started
beside running endpoints does not know the earlier holders, so it announces each address that is new to it.
"""

import asyncio
from collections.abc import Callable, Mapping
from time import monotonic
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.router_advertisements import Send, outputs
from plait.model.entities import Endpoint, Port
from plait.model.recent import Recent
from plait.model.routing.routers import RouterInterface
from plait.model.services import Service
from plait.model.view.records import Key, KeyKind, ResolvedEndpoint
from plait.model.view.view import View
from plait.wire.announcement import Announcement, encode_announcement

PAUSE_S = 0.05
"""Between two rounds: an address that goes to and fro is announced once in a round."""
CACHED_S = 60.0
"""Linux trusts a neighbour's entry for up to 45 s. Later it probes, and the host's answer corrects it."""


class AddressHolder(NamedTuple):
    """Something that has addresses in a network; `macs`: address -> MAC."""

    network: str
    macs: Mapping[str, str]


class EndpointAnnouncements(Part):
    """Sends the announcements of addresses whose MAC has changed, or may have in `cached_s` after a start."""

    def __init__(self, engine: Engine, send: Send, *, cached_s: float) -> None:
        self._cached_s = cached_s
        self._doubts_until = 0.0
        self._engine = engine
        self._send = send
        self._gained: set[tuple[Key, str]] = set()
        self._lost: Recent[tuple[str, str], str] = Recent(self._count_addresses)
        """The MAC of each address whose last holder has gone."""
        self._taken: Recent[tuple[str, str], Key] = Recent(self._count_addresses)
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty)

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            gained, self._gained = self._gained, set()
            for owner, address in sorted(gained):
                await self._announce(owner, address)
                await asyncio.sleep(0)
            await asyncio.sleep(PAUSE_S)

    def _count_addresses(self) -> int:
        """Return about how many addresses the view has: one of each IP version for each holder."""
        count = self._engine.view.count
        return 2 * (count(Port) + count(Endpoint) + count(Service) + count(RouterInterface))

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in dirty:
            if key.kind == "gained":
                endpoint, _, address = key.id.partition("/")
                self._queue_announcement(Key("station", endpoint), address)
            elif key.kind == "lost":
                network, address, mac = key.id.split("/")
                self._note_lost_address((network, address), mac)
        if self._engine.gate.is_open:
            for key in dirty:
                if key.kind in _HOLDERS:
                    self._update_holder(key)
        elif any(key.kind == "plugged in" for key in dirty):
            self._doubts_until = monotonic() + self._cached_s

    def _note_lost_address(self, where: tuple[str, str], mac: str) -> None:
        """An address has lost its holder; the next one may be known already."""
        # An endpoint here may have taken it before the last holder's announcement arrived.
        here = self._engine.view.holder(*where)
        owner = self._taken.get(where) if here is None else Key("station", here.id)
        holder = None if owner is None else _HOLDERS[owner.kind](self._engine.view, owner.id)
        if owner is not None and holder is not None and where[1] in holder.macs:
            if holder.macs[where[1]] != mac:
                self._queue_announcement(owner, where[1])
            return
        self._lost.put(where, mac)

    def _update_holder(self, owner: Key) -> None:
        """A holder is new, or changed in some way."""
        holder = _HOLDERS[owner.kind](self._engine.view, owner.id)
        if holder is None or not self._engine.view.members("ports of network", holder.network):
            return
        for address, mac in holder.macs.items():
            where = (holder.network, address)
            is_unknown = where not in self._lost and where not in self._taken
            if self._lost.pop(where) not in (None, mac) or (is_unknown and monotonic() < self._doubts_until):
                self._queue_announcement(owner, address)
            self._taken.put(where, owner)

    def _queue_announcement(self, owner: Key, address: str) -> None:
        self._gained.add((owner, address))
        self._wake.set()

    async def _announce(self, owner: Key, address: str) -> None:
        view = self._engine.view
        holder = _HOLDERS[owner.kind](view, owner.id)
        if holder is None or address not in holder.macs:
            return
        frame = encode_announcement(Announcement(holder.macs[address], address))
        neighbours = view.members_of(ResolvedEndpoint, "plugged in", holder.network)
        ofports = [each.ofport for each in neighbours if each.ofport is not None and each.id != owner.id]
        for actions in outputs(ofports):
            await self._send(frame, actions)


def holder_of(view: View, key: Key) -> AddressHolder | None:
    """Return whatever has addresses and this key in the view; None: it is gone, or of another kind."""
    find = _HOLDERS.get(key.kind)
    return None if find is None else find(view, key.id)


def _endpoint_holder(view: View, id: str) -> AddressHolder | None:
    endpoint = view.endpoint(id)
    if endpoint is None:
        return None
    return AddressHolder(endpoint.network, {address: endpoint.mac_of(address) for address in endpoint.ips})


def _service_holder(view: View, id: str) -> AddressHolder | None:
    service = view.get(Service, id)
    return (
        None if service is None else AddressHolder(service.network, dict.fromkeys(service.ips, service.mac))
    )


def _interface_holder(view: View, id: str) -> AddressHolder | None:
    interface = view.get(RouterInterface, id)
    return None if interface is None else AddressHolder(interface.network, {interface.address: interface.mac})


_HOLDERS: dict[KeyKind, Callable[[View, str], AddressHolder | None]] = {
    "station": _endpoint_holder,
    "service": _service_holder,
    "interface": _interface_holder,
}
"""By the kind of their keys."""
