"""Move a port to this host when its machine runs here (docs/design/guests.md).

    a tap with a port's UUID or MAC (`finder.py`) --+--> Arrival: the host reads the port's networks and
    a port whose `migration` names this host -------+    security groups, and plugs its device in
    the machine's announcement --> the port's new host in the store --> flows --> reach

Rule 1: the store decides where a port is. Until then, no frame of the tap is forwarded.
Rule 2: only the announcement that ends a migration takes a port that is up on a live host. So a copy of a
machine that was started by mistake takes nothing.
Rule 3: the port of such a tap also follows without an announcement, once it is of no use on its host.
Neutron moves its own ports in that case.
Rule 4: a tap moves no port that refuses its MAC, because a clone keeps its original's UUID.
"""

import asyncio
from collections.abc import Mapping
from contextlib import aclosing

import structlog

from plait.agent.engine import Engine
from plait.agent.machines.matching import without_port
from plait.agent.part import DevicePart
from plait.agent.punts.dispatch import Punted, PuntService
from plait.flows.punt import Punt
from plait.intent import Intent, IntentError
from plait.intent.lookup.names import network_of_port
from plait.intent.ports.port_status import port_statuses
from plait.model.checks import Invalid
from plait.model.entities import NO_INTERFACE, LiveHost, Port, PortState
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.networks.libvirt import admits
from plait.model.view.records import Arrival, Change, Key
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Interface
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.follow import Changes, Full, follow
from plait.store.reads import read_object, reported

log = structlog.get_logger("plait.machines")

_RARP = b"\x80\x35"
"""The Ethernet type by which QEMU announces a machine after a migration (QEMU, net/announce.c)."""
_AGAIN_S = 1.0
"""The interval at which a port is read while its tap waits here."""


class Arrivals(DevicePart):
    """Keeps the view's `Arrival` records, and moves their ports."""

    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._migrating: dict[str, Port] = {}
        self._taps: dict[str, list[Interface]] = {}
        """The taps that ports follow, by port id."""
        self._sending: set[str] = set()
        self._announced: set[str] = set()
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, "port")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.ARRIVAL: self._note_frame}

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        gone = {id for id, device in devices.items() if device is None}
        self._sending -= gone
        self._announced -= gone
        self._wake.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._taps or self._migrating:
            changed = (key.id for key in dirty if key.kind == "port")
            if any(id in self._taps or id in self._migrating for id in changed):
                self._wake.set()

    def _note_frame(self, punted: Punted) -> None:
        seen = self._announced if punted.frame[12:14] == _RARP else self._sending
        if (id := self._engine.view.port_at(punted.ofport)) is not None and id not in seen:
            seen.add(id)
            self._wake.set()

    async def run(self) -> None:
        """Follow the ports that migrate from or to this host."""
        prefix = keys.migrating.prefix(self._engine.view.host)
        async with aclosing(follow(self._store, prefix)) as events:
            async for event in events:
                for key, value in event.items.items() if isinstance(event, Full | Changes) else ():
                    self._migrating.pop(id := key.removeprefix(prefix), None)
                    if port := reported(Port, key, value):  # The port's own host reports an unreadable one.
                        self._migrating[id] = port
                    self._wake.set()

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            self._read_taps(vswitch)
            is_waiting = await self._settle_all()
            await (wait_at_most(self._wake, _AGAIN_S) if is_waiting else self._wake.wait())

    def _read_taps(self, vswitch: Vswitch) -> None:
        self._taps = {}
        for tap in vswitch.taps():
            if (id := tap.followed_port) is not None:
                self._taps.setdefault(id, []).append(tap)

    async def _settle_all(self) -> bool:
        """Return whether a port has to be read again."""
        view, faults = self._engine.view, []
        absent = {id for id in (*self._taps, *self._migrating) if view.get(Port, id) is None}
        self._sending &= absent
        self._announced &= absent
        ended = set(view.ids(Arrival)) - absent - self._migrating.keys()
        self._expect({**dict.fromkeys(ended), **self._migrating})
        waiting = [*self._announced, *(absent & self._taps.keys()) - self._announced]
        for id in waiting:
            try:
                faults.append(await self._settle(id))
            except (IntentError, Invalid, StoreError) as error:
                faults.append(fault_kinds.PORT_NOT_MOVED(port=id, error=error))
        self._engine.faults.set("arrivals", *filter(None, faults))
        return bool(waiting)

    def _expect(self, ports: Mapping[str, Port | None]) -> None:
        changes = (Change(Arrival, id, port and Arrival(port)) for id, port in ports.items())
        self._engine.change(
            change for change in changes if self._engine.view.get(Arrival, change.id) != change.value
        )

    async def _settle(self, id: str) -> Fault | None:
        """Move a port if that is due. Raises IntentError, Invalid, StoreError."""
        here = self._engine.view.host
        port, unchanged = await read_object(self._store, Port, keys.port(network_of_port(id) or "", id))
        if port is None or (
            port.device or port.has_patch_ports if id in self._taps else here not in port.migration
        ):
            self._expect({id: None})
            reason = f"names port {id}, which is deleted or has another device"
            return without_port(self._taps[id][0], reason) if id in self._taps else None
        if id in self._taps and not any(admits(port, tap.attached_mac) for tap in self._taps[id]):
            self._expect({id: self._migrating.get(id)})
            return None
        self._expect({id: port})
        if port.host == here:
            return None
        if id in self._announced or await self._is_abandoned(port):
            await Intent(self._store, project=port.project).ports.set(id, unchanged, host=here)
            log.info("port follows its machine", port=port.name, former_host=port.host)
        elif id in self._sending:
            return fault_kinds.MACHINE_TWICE(port=port.name, host=port.host)
        return None

    async def _is_abandoned(self, port: Port) -> bool:
        """Whether the port's host lacks the machine, or can't serve it while the machine runs here."""
        if port.host is None:
            return True
        status = (await port_statuses(self._store, [port])).get(port.id)
        if status is not None and status.reason.startswith(NO_INTERFACE):
            return True
        is_dead = self._engine.view.get(LiveHost, port.host) is None
        return port.id in self._sending and (
            is_dead or (status is not None and status.state is PortState.ERROR)
        )
