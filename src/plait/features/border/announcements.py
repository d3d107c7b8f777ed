"""Gratuitous ARP and unsolicited advertisements across the border, because no route changes an ARP cache.

this host announces a new route of an address --> the foreign VTEPs, twice (RFC 5227, section 2.3)
a foreign machine announces itself --> the guards in BORDER --> the agent --> this host's endpoints
BGP gives a foreign address another MAC --> the same, from BORDER on
an address moves into the cluster, or out of it --> this host's endpoints
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Iterable, Mapping, Sequence
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.endpoint_announcements import holder_of
from plait.agent.punts.router_advertisements import Send, outputs
from plait.features.border.flows import foreign_flood_actions
from plait.features.border.model import Border
from plait.features.border.moves import foreign_owner
from plait.features.border.view import (
    HOLDERS,
    foreign_holders,
    network_with_vni,
    own_addresses,
    shared_network,
)
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.model.routing.route_targets import RETURNED, has_private_target
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.runtime.tasks import wait_until
from plait.wire.announcement import Announcement, decode_announcement, encode_announcement
from plait.wire.errors import MalformedMessage
from plait.wire.openflow.actions import resubmit

_REPEAT_AFTER_S = 1.0
_REMEMBERED = 20_000
"""The addresses whose last MAC is kept, and the packets that may wait."""


class BorderAnnouncements(Part):
    """Sends the announcements of both directions."""

    def __init__(self, engine: Engine, send: Send) -> None:
        self._engine = engine
        self._send = send
        self._packets: deque[tuple[bytes, bytes]] = deque(maxlen=_REMEMBERED)
        self._repeats: deque[tuple[float, int, set[str]]] = deque()
        self._last_macs: OrderedDict[str, str] = OrderedDict()
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, HOLDERS, "station", "service")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.FOREIGN_CLAIM: self._pass_inward}

    def announce(self, vni: int, addresses: set[str]) -> None:
        """Announce addresses of this host to the foreign machines of a network."""
        self._send_outward(vni, addresses)
        self._repeats.append((monotonic() + _REPEAT_AFTER_S, vni, addresses))
        self._wake.set()

    async def run(self) -> None:
        self._follow_bgp(self._engine.view.sets(HOLDERS))
        while True:
            self._wake.clear()
            while self._repeats and self._repeats[0][0] <= monotonic():
                self._send_outward(*self._repeats.popleft()[1:])
            while self._packets:
                await self._send(*self._packets.popleft())
                await asyncio.sleep(0)
            await wait_until(self._wake, self._repeats[0][0] if self._repeats else None)

    def _send_outward(self, vni: int, addresses: set[str]) -> None:
        view = self._engine.view
        lens, network = Lens(view), network_with_vni(view, vni)
        if network is None or not (copies := foreign_flood_actions(lens, network.id)):
            return
        for own in own_addresses(view, network.id):
            rivals = foreign_holders(lens, network.id, own.ip)
            if own.ip in addresses and all(has_private_target(rival.targets) for rival in rivals):
                self._queue(encode_announcement(Announcement(own.mac, own.ip)), copies)

    def _pass_inward(self, punted: Punted) -> None:
        try:
            announced = decode_announcement(punted.frame)
        except MalformedMessage:
            return  # The switch can't tell an ordinary request from an announcement.
        lens, network = Lens(self._engine.view), network_with_vni(self._engine.view, punted.vni)
        if network is None or punted.table != Table.BORDER:
            return
        address = announced.address
        owner = foreign_owner(lens, network.id, address)
        if (
            owner is not None
            and owner.mac != announced.mac
            and announced.mac in _returned(lens, network.id, address)
        ):
            return
        if any(span(subnet.prefix).covers(span(address)) for subnet in lens.subnets(network.id)):
            self._send_inward(punted.frame, lens.ofports_on(network.id))

    def _send_inward(self, frame: bytes, ofports: Sequence[int]) -> None:
        for actions in outputs(ofports):
            self._queue(frame, actions)

    def _on_dirty(self, dirty: set[Key]) -> None:
        self._follow_bgp(key.id for key in dirty if key.kind == HOLDERS)
        border = self._engine.view.get(Border, "")
        if border is None or border.is_of_plane:  # There, foreign machines are endpoints like all others.
            return
        for key in dirty:
            if key.kind == "lost":
                self._follow_departure(*key.id.split("/"))
        for key in dirty:
            self._follow_arrival(key)

    def _follow_departure(self, network: str, address: str, mac: str) -> None:
        """Announce the foreign owner of an address that the cluster has lost, now or once BGP has one."""
        view = self._engine.view
        lens = Lens(view)
        if shared_network(lens, network) is None or view.endpoint_at(network, address) is not None:
            return
        owner = foreign_owner(lens, network, address)
        if owner is not None and owner.mac != mac:
            # Not by BORDER, whose guard for this address may still be in the switch.
            self._send_inward(encode_announcement(Announcement(owner.mac, address)), lens.ofports_on(network))
        self._remember(f"{network}/{address}", mac if owner is None else owner.mac)

    def _follow_arrival(self, key: Key) -> None:
        """Announce the addresses of an endpoint or a service that last had another MAC."""
        view = self._engine.view
        if (holder := holder_of(view, key)) is None:
            return
        for address, mac in holder.macs.items():
            if self._last_macs.pop(f"{holder.network}/{address}", mac) != mac:
                others = [at for at in Lens(view).ofports_on(holder.network) if view.port_at(at) != key.id]
                self._send_inward(encode_announcement(Announcement(mac, address)), others)

    def _follow_bgp(self, places: Iterable[str]) -> None:
        lens = Lens(self._engine.view)
        for place in places:
            id, address = place.split("/")
            if (owner := foreign_owner(lens, id, address)) is None:
                continue
            mac = owner.mac
            # A returned port may have announced itself before its route came.
            is_stale = self._last_macs.pop(place, mac) != mac or bool(_returned(lens, id, address) - {mac})
            if is_stale and (network := lens.network(id)) is not None:
                as_foreign = NETWORK.set(network.vni) + resubmit(Table.BORDER)
                self._queue(encode_announcement(Announcement(mac, address)), as_foreign)
            self._remember(place, mac)

    def _remember(self, place: str, mac: str) -> None:
        self._last_macs[place] = mac
        if len(self._last_macs) > _REMEMBERED:
            self._last_macs.popitem(last=False)

    def _queue(self, frame: bytes, actions: bytes) -> None:
        self._packets.append((frame, actions))
        self._wake.set()


def _returned(lens: Lens, network: str, address: str) -> set[str]:
    """Return the MACs of the foreign ports with an address that came with their hosts' boot."""
    return {machine.mac for machine in foreign_holders(lens, network, address) if RETURNED in machine.targets}
