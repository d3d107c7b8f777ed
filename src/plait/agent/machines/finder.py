"""Find the ports of taps by their MACs (`matching.py`), and note them in the switch's database.

    a tap whose id names no port with its MAC --> the store's claims of MACs --> a note beside the tap

`arrivals.py` then moves the port here. The note outlasts the agent, so a restart needs no store. A host
follows the claims only while it has such a tap. Without the store, a new tap finds this host's own ports.
"""

import asyncio
from collections.abc import Mapping
from contextlib import aclosing

from plait.agent.engine import Engine
from plait.agent.machines.matching import Match, is_of_nova, match
from plait.agent.part import DevicePart
from plait.intent.lookup.names import network_of_port
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.networks.libvirt import port_in
from plait.model.view.records import Key
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Interface
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.follow import Changes, Full, Unavailable, follow
from plait.store.reads import read_object

_AGAIN_S = 5.0
"""The interval at which a reported tap is matched again: no event tells of changes to other hosts' ports."""


class PortFinder(DevicePart):
    """Keeps the notes of taps, and reports the taps that have no port."""

    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._has_taps = False
        self._sought: set[str] = set()
        self._claims: dict[str, dict[str, str]] | None = None
        """By MAC, the owner of each claim; None until they are read."""
        self._is_store_down = False
        self._wake = asyncio.Event()
        self._has_matched = asyncio.Event()
        engine.on_dirty(self._on_dirty, "port")

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._has_taps:
            self._wake.set()

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        self._wake.set()

    async def run(self) -> None:
        """Follow the claims while a MAC is sought."""
        while True:
            self._claims, self._is_store_down = None, False
            await self._until(is_seeking=True)
            await until_one_ends(self._follow_claims(), self._until(is_seeking=False))

    async def _until(self, *, is_seeking: bool) -> None:
        while bool(self._sought) != is_seeking:
            self._has_matched.clear()
            await self._has_matched.wait()

    async def _follow_claims(self) -> None:
        claims: dict[str, dict[str, str]] = {}
        async with aclosing(follow(self._store, keys.mac.prefix())) as events:
            async for event in events:
                self._is_store_down = isinstance(event, Unavailable)
                if isinstance(event, Full):
                    self._claims = claims
                if not isinstance(event, Changes):
                    self._wake.set()
                for key, owner in event.items.items() if isinstance(event, Full | Changes) else ():
                    owners = claims.pop(mac := key.rpartition("/")[2], {})
                    owners.pop(key, None)
                    if owner is not None:
                        owners[key] = owner.decode(errors="replace")
                    if owners:
                        claims[mac] = owners
                    if mac in self._sought:
                        self._wake.set()

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            taps = [tap for tap in vswitch.taps() if tap.attached_mac and not is_of_nova(tap)]
            self._has_taps = bool(taps)
            sought, faults = set[str](), list[Fault | None]()
            for tap in filter(self._may_need_mac, taps):
                port, fault = await self._match(tap, sought)
                if port != tap.found_port:
                    await vswitch.note_port(tap, port)
                faults.append(fault or self._twin(vswitch, tap))
            self._sought = sought
            self._has_matched.set()
            self._engine.faults.set("ports of taps", *filter(None, faults))
            await wait_at_most(self._wake, _AGAIN_S if any(faults) else None)

    def _may_need_mac(self, tap: Interface) -> bool:
        """A tap that has a port of this host by its name or plain id does not."""
        return tap.followed_port is not None or self._engine.view.get(Port, tap.port_id or "") is None

    def _twin(self, vswitch: Vswitch, tap: Interface) -> Fault | None:
        port = self._engine.view.get(Port, tap.port_id or "")
        if port is None or vswitch.device_of(port.id) in (None, tap.name):
            return None
        return fault_kinds.MACHINE_TWICE(port=port.name, host=port.host)

    async def _match(self, tap: Interface, sought: set[str]) -> Match:
        """Adds the tap's MAC to `sought` if the match depends on its claims."""
        mac, pasted = tap.attached_mac or "", port_in(tap.foreign_id or "")
        try:
            named = None if pasted is None else await self._port(pasted)
            if named is not None and named.mac == mac:
                return Match()
            sought.add(mac)
            self._sought.add(mac)  # A claim may change while the other taps are matched.
            if self._is_store_down and tap.found_port is None:
                own = [port for port in self._engine.view.all(Port) if port.mac == mac]
                return Match(match(tap, named, own).port)
            if self._claims is None or self._is_store_down:
                return Match(tap.found_port)
            holders = [await self._port(owner) for owner in tuple(self._claims.get(mac, {}).values())]
        except (StoreError, Invalid) as error:
            return Match(tap.found_port, fault_kinds.PORT_NOT_MOVED(port=pasted or mac, error=error))
        return match(tap, named, [port for port in holders if port is not None and port.mac == mac])

    async def _port(self, id: str) -> Port | None:
        """Return None for another owner of a MAC, such as a router. Raises StoreError, Invalid."""
        port, network = self._engine.view.get(Port, id), network_of_port(id)
        if port is None and network is not None:
            port, _ = await read_object(self._store, Port, keys.port(network, id))
        return port
