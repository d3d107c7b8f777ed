"""Keep the switch's database as the view demands: bridge, tunnels, and the devices of this host's ports.

    view: own ports with a device --> wanted --> plug, unplug, MTU --> ovsdb
    ovsdb: port numbers, problems --> attachments, tunnels --> engine

Interfaces that another program attached (a hypervisor, say) are used as they are. Their external_ids:iface-id
is the port's id, its UUID (`networks/libvirt.py`), or its name: Nova writes the id that Neutron gave the
port. For any other tap, `machines/finder.py` finds the port by its MAC.
"""

import asyncio
import dataclasses
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

import structlog

from plait.agent.engine import Engine
from plait.agent.faults import Faults
from plait.agent.options.config import Config
from plait.agent.options.switch import Datapath
from plait.agent.part import ConnectionPart, DevicePart, Part, Parts, UnderlayPart
from plait.agent.switch.access import SwitchAccess, SwitchLink
from plait.agent.switch.host_services import HostServicesPlace
from plait.agent.switch.peers import Peers
from plait.agent.switch.tunnel_ports import TunnelPorts
from plait.agent.switch.vlans import Vlans
from plait.agent.switch.zones import Zones
from plait.flows.alias import SERVICES_MAC
from plait.flows.zones import SPARE_ZONES
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.messages import Message
from plait.model.networks.libvirt import port_in
from plait.model.view.records import Arrival, Attachment, Change, HostServices, Key, Uplinks
from plait.net.devices import endpoint_mtu
from plait.net.devices.isolation import is_sealed, seal
from plait.net.ovs.ovsdb import ConnectionLost
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.subports import subport_device
from plait.net.ovs.vswitch.types import (
    USERSPACE,
    BridgeInfo,
    InterfaceProblem,
    PlugFailure,
    PlugRequest,
    PortIo,
    SwitchChange,
    SwitchConfig,
    SwitchMisconfigured,
    SwitchNotResponding,
    Underlay,
    UplinkPort,
)
from plait.net.transport.stream import Unreachable
from plait.runtime.retry import Reconnect, Retry
from plait.runtime.tasks import until_one_ends
from plait.wire.ovsdb.operations import OvsdbError

log = structlog.get_logger("plait.switch")

COMPONENT = "switch database"
SOURCE = "ports of the switch"
LAST_PLUG_RETRY_S = 10.0

SwitchTrouble = (Unreachable, ConnectionLost, OvsdbError, SwitchMisconfigured, SwitchNotResponding)


class SwitchDatabase(Part):
    """Keeps the database as desired, through its restarts, and lets `parts` keep their own ports in it.

    `tunnels`: the ports to other hosts, which leave from `address`. `on_bridge` gets the underlay and the
    bridge after each connection.
    """

    is_vital = True

    def __init__(
        self,
        engine: Engine,
        parts: Parts,
        switch: SwitchLink,
        access: SwitchAccess,
        *,
        config: Config,
        address: str,
        tunnels: TunnelPorts,
        on_bridge: Callable[[Underlay, BridgeInfo], None],
    ) -> None:
        uplinks = tuple(UplinkPort(mapping.physical, mapping.bridge) for mapping in config.bridge_mappings)
        datapath = None if config.datapath is Datapath.AUTO else config.datapath
        self._engine = engine
        self._parts = parts
        self._access = access
        self._underlay_address = address
        self._config = SwitchConfig(config.bridge, datapath, uplinks, calls_pool=not access.is_local)
        self._tunnels = tunnels
        self._peers = Peers(engine, interval_ms=config.bfd_interval_ms)
        self.subparts = (
            tunnels,
            self._peers,
            Vlans(engine, {uplink.physical: uplink.bridge for uplink in uplinks}),
        )
        self._has_names = config.dns
        self._zone = config.dns_zone
        self._configured_io = config.port_io
        self._io = PortIo.PACKET
        self._on_bridge = on_bridge
        self._vswitch: Vswitch | None = None
        self._wake = asyncio.Event()
        self._dirty: set[str] = set()
        self._all_dirty = True
        self._requested: dict[str, PlugRequest] = {}
        self._expected: dict[str, str] = {}
        """The ids of the ports of `Arrival`, by name."""
        self._is_report_due = False
        """Whether an iface-id has come to mean another port since the last report began."""
        self._refused: dict[str, str] = {}
        self._unsealed: set[str] = set()
        self._exposed: set[str] = set()
        """The devices that could not be isolated."""
        self._has_failed = asyncio.Event()
        """Set by each new refusal, and by each new device of `_exposed`."""
        self._is_userspace = False
        self._broken: dict[str, InterfaceProblem] = {}
        self._zones = Zones(engine, access, switch)
        self._unflushed: dict[str, Attachment] = {}
        self._flush_problems: dict[str, str] = {}
        self._has_unflushed = asyncio.Event()
        engine.gate.wait_for(SOURCE)
        engine.on_dirty(self._on_dirty, endpoints=False)

    def _on_dirty(self, dirty: set[Key]) -> None:
        self._dirty.update(key.id for key in dirty if key.kind in ("port", "subports", "arrival"))
        self._all_dirty |= any(key.kind in ("network", "room") for key in dirty)
        if self._dirty or self._all_dirty:
            self._wake.set()
        named = [key.id for key in dirty if key.kind in ("port", "ports by name")]
        if Key("arrivals", "") in dirty:
            expected = {arrival.port.name: arrival.port.id for arrival in self._engine.view.all(Arrival)}
            named += (*self._expected, *expected)
            self._expected = expected
        if self._vswitch is not None and (
            ids := {key.id for key in dirty if key.kind in ("port", "arrival")}
        ):
            taps = self._vswitch.taps()
            named += (tap.foreign_id or "" for tap in taps if (tap.followed_port or tap.port_id) in ids)
        if self._vswitch is not None and self._vswitch.ask_again(named):
            self._is_report_due = True
            self._engine.gate.wait_again(SOURCE)

    def _port_of(self, iface_id: str) -> str:
        """Return the id of the port that an iface-id names; the iface-id itself if that is unclear."""
        view = self._engine.view
        named = view.members("ports by name", iface_id)
        if view.get(Port, iface_id) is not None or len(named) > 1:
            return iface_id
        return port_in(iface_id) or next(iter(named), None) or self._expected.get(iface_id, iface_id)

    def _known_port(self, id: str) -> Port | None:
        """Return a port that this host has or expects."""
        arrival = self._engine.view.get(Arrival, id)
        return self._engine.view.get(Port, id) or (None if arrival is None else arrival.port)

    def problem(self, port: Port) -> str | None:
        """Return why the port's device could not be attached; None if there is no problem."""
        # Another program chose the device of a port that names none.
        devices = self._devices_of(port.id, port.device) if port.device and self._broken else self._broken
        for broken in filter(None, map(self._broken.get, devices)):
            if broken.port_id == port.id:
                return f"device {port.device or broken.device}: {broken.reason}"
        return self._refused.get(port.id) or self._flush_problems.get(port.id) or self._ambiguity(port)

    def _devices_of(self, port: str, own: str) -> Iterable[str]:
        """Return the devices by which the switch may have a port."""
        return (
            own,
            subport_device(port),
            *(device for part in self._parts.of(DevicePart) for device in part.devices_for(own)),
        )

    def _ambiguity(self, port: Port) -> str | None:
        """Return why an interface that names this port is not plugged in: it names another one, too."""
        view = self._engine.view
        named = list(view.members_of(Port, "ports by name", port.name))
        if port.device is not None or len(named) < 2 or view.get(Attachment, port.name) is None:
            return None
        projects = ", ".join(sorted(port.project for port in named))
        return (
            f"external_ids:iface-id={port.name} matches {len(named)} ports of this host (projects "
            f"{projects}): write this port's id there, {port.id}"
        )

    async def run(self) -> None:
        """Run for ever: connect, report the switch's state, and carry out the view's demands."""
        async for reconnect in Reconnect():
            try:
                vswitch = await Vswitch.over(
                    await self._access.database(), port_of=self._port_of, known=self._known_port
                )
                self._vswitch = vswitch
                try:
                    await self._serve(vswitch, reconnect)
                finally:
                    self._vswitch = None
                    await vswitch.close()
                reason = vswitch.lost_reason or "closed"
            except SwitchTrouble as error:
                reason = str(error)
                if isinstance(error, SwitchMisconfigured):
                    for part in self._parts.of(ConnectionPart):
                        part.stuck(reason)
            self._engine.faults.set_state(COMPONENT, reason)
            if reconnect.is_new(reason):
                log.warning("switch unavailable, traffic goes on, trying again", reason=reason)

    async def _serve(self, vswitch: Vswitch, reconnect: Reconnect) -> None:
        namespace = self._parts.find(HostServicesPlace)
        services = None if namespace is None else await namespace.ensure()
        bridge = await vswitch.ensure_bridge(dataclasses.replace(self._config, services=services))
        self._unsealed |= set() if services is None else {services}
        self._is_userspace = bridge.datapath_type == USERSPACE
        for part in self._parts.of(UnderlayPart):
            await part.set_up_underlay(vswitch, is_userspace=self._is_userspace)
        self._on_bridge(self._access.underlay(vswitch, self._underlay_address), bridge)
        _warn_of_shared_zones(vswitch, self._engine.faults)
        self._engine.faults.set_state(COMPONENT, self._choose_io(vswitch))
        reconnect.connected()
        self._drop_stale(vswitch)
        # Request everything again: devices that are plugged in already cost nothing.
        self._all_dirty = True
        self._wake.set()
        self._unflushed.clear()
        keepers = self._parts.overriding(DevicePart, DevicePart.keep_devices)
        await until_one_ends(
            self._receive_changes(vswitch),
            self._reconcile_ports(vswitch),
            self._retry_flushes(),
            self._retry_failures(),
            self._connect_services(vswitch, namespace),
            *(part.keep_devices(vswitch, is_userspace=self._is_userspace) for part in keepers),
        )

    async def _connect_services(self, vswitch: Vswitch, namespace: HostServicesPlace | None) -> None:
        """Retry until the services' device is created, if that failed at first."""
        if namespace is not None:
            device = await namespace.device()
            self._unsealed.add(device)
            self._wake.set()
            vswitch.lead_to_services(device)
        await asyncio.Event().wait()

    def _choose_io(self, vswitch: Vswitch) -> str:
        """Choose how the switch reads devices: as configured, if possible. Return the state to report."""
        self._io = PortIo.PACKET
        if self._configured_io is PortIo.PACKET:
            return "ok"
        if not self._is_userspace:
            log.warning(
                "option port_io is ignored, because the switch uses the kernel's datapath",
                port_io=self._configured_io,
            )
            return "ok"
        if not vswitch.can_read_by(self._configured_io):
            missing = self._configured_io.interface_type
            return (
                f"port_io = {self._configured_io} is not possible, devices are read by packet sockets: this "
                f"Open vSwitch was built without interfaces of type {missing} (ovs-vsctl get open_vswitch . "
                "iface_types): choose port_io = packet, or install one with them"
            )
        self._io = self._configured_io
        return "ok"

    async def _receive_changes(self, vswitch: Vswitch) -> None:
        """Take in changes until the connection or the bridge is lost."""
        async for change in vswitch.changes():
            await self._report_ports(vswitch, change)
            if (change.peer_ofports, change.peers_up, change.leads_out) != (None, None, None):
                self._engine.change(self._peers.update(vswitch))
            if change.is_bridge_lost:
                log.warning("bridge is gone, making it again", bridge=self._config.bridge)
                return

    def _drop_stale(self, vswitch: Vswitch) -> None:
        """Remove attachments and problems that ended while we were not connected."""
        self._judge_again(self._broken.values())
        self._broken = {problem.device: problem for problem in vswitch.problems()}
        here = vswitch.attachments().keys()
        gone = [a.port for a in self._engine.view.all(Attachment) if a.port not in here]
        self._use_ports(dict.fromkeys(gone))
        changes = [Change(Attachment, port, None) for port in gone]
        if self._config.uplinks or self._engine.view.get(Uplinks, "") is not None:
            changes.append(self._uplinks_change(vswitch.uplink_ofports()))
        if self._config.uplinks:
            self._report_uplinks(vswitch.uplink_problems())
        changes.append(self._host_services(vswitch.services_ofport()))
        changes += self._peers.update(vswitch)
        self._engine.change(changes)

    def _use_ports(self, devices: Mapping[str, str | None]) -> None:
        self._parts.notify(DevicePart, lambda part: part.use_ports(devices))

    def _host_services(self, ofport: int | None) -> Change:
        if not self._access.is_local:
            return Change(HostServices, "", HostServices(0, SERVICES_MAC, zone=self._zone))
        services = None if ofport is None else HostServices(ofport, SERVICES_MAC, self._has_names, self._zone)
        return Change(HostServices, "", services)

    def _uplinks_change(self, ofports: Mapping[str, int]) -> Change:
        physicals = tuple(uplink.physical for uplink in self._config.uplinks)
        return Change(Uplinks, "", Uplinks(tuple(sorted(ofports.items())), physicals))

    def _report_uplinks(self, problems: Mapping[str, str]) -> None:
        wrong = [
            Message.quoting(problems[physical], after=f"no uplink to {physical!r}: ")
            for physical in sorted(problems)
        ]
        for message in wrong:
            log.warning("physical network can't be reached from here", reason=message)
        self._engine.faults.set_component("uplinks", wrong)

    async def _report_ports(self, vswitch: Vswitch, change: SwitchChange) -> None:
        """Report changes to the engine. A port whose number was another's waits until its zone is flushed."""
        self._is_report_due = False
        self._use_ports(dict.fromkeys(change.detached) | {a.port_id: a.device for a in change.attached})
        changes = [Change(Attachment, id, None) for id in change.detached]
        for id in change.detached:
            self._unflushed.pop(id, None)
            self._flush_problems.pop(id, None)
            # Plug the port in again if another program removed it: `_requested` lacks those that the agent
            # unplugged. If only its device is missing, `vswitch` opens the next one by itself.
            if not vswitch.has_device_port(id) and self._requested.pop(id, None) is not None:
                self._dirty.add(id)
                self._wake.set()
        held = self._zones.are_held(Attachment(a.port_id, a.ofport, a.machine) for a in change.attached)
        changes += [Change(Attachment, a.port, a) for a, is_own in held.items() if is_own]
        unflushed = {a.port: a for a, is_own in held.items() if not is_own}
        renumbered = (id for id in unflushed if self._engine.view.get(Attachment, id) is not None)
        changes += [Change(Attachment, id, None) for id in renumbered if id not in change.detached]
        self._unflushed |= unflushed
        if change.attached:
            self._unsealed.update(a.device for a in change.attached)
            self._wake.set()
        if change.tunnel_ofports is not None:
            changes += self._tunnels.update(change.tunnel_ofports)
        if change.uplink_ofports is not None:
            changes.append(self._uplinks_change(change.uplink_ofports))
        if (devices := change.uplink_devices) is not None:
            self._parts.notify(UnderlayPart, lambda part: part.use_uplinks(devices))
        if change.services_ofport is not None:
            changes.append(self._host_services(change.services_ofport or None))
        if change.uplink_problems is not None:
            self._report_uplinks(change.uplink_problems)
        if change.released and self._refused:
            self._request_again()  # The device or number that a refused port lacked may be free now.
        solved = [self._broken.pop(device) for device in change.solved if device in self._broken]
        self._judge_again((*solved, *change.problems))
        self._isolate_again((*change.detached, *(a.port for a in held), *(p.port_id for p in solved)))
        for problem in change.problems:
            self._broken[problem.device] = problem
            log.warning(
                "device can't be used", device=problem.device, port=problem.port_id, reason=problem.reason
            )
        self._engine.change(changes)
        await self._zones.release(set(change.detached) - {attachment.port for attachment in held})
        await self._attach_flushed()
        self._judge_namesakes({*change.detached, *(attachment.port_id for attachment in change.attached)})
        if not self._is_report_due:
            self._engine.gate.mark_complete(SOURCE)

    def _isolate_again(self, ports: Iterable[str | None]) -> None:
        """Isolate these ports' own devices soon, because they may have been replaced."""
        if devices := {self._requested[id].device for id in ports if id in self._requested}:
            self._unsealed |= devices
            self._wake.set()

    def _judge_again(self, problems: Iterable[InterfaceProblem]) -> None:
        """Re-evaluate the ports whose problems begin or end, because the view shows neither."""
        self._engine.notify_watchers(
            {Key("port", problem.port_id) for problem in problems if problem.port_id}
        )

    def _judge_namesakes(self, iface_ids: Iterable[str]) -> None:
        """Re-evaluate the ports that share the name of an interface that was added or removed."""
        named = (id for iface_id in iface_ids for id in self._engine.view.members("ports by name", iface_id))
        self._engine.notify_watchers({Key("port", id) for id in named})

    async def _retry_failures(self) -> None:
        """Run for ever: plug in refused ports and isolate exposed devices, because no event may follow."""
        retry = Retry(last_s=LAST_PLUG_RETRY_S, wake=self._has_failed)
        while True:
            if not (self._refused or self._exposed):
                await self._has_failed.wait()
            if self._has_failed.is_set():
                self._has_failed.clear()
                retry.succeeded()
            await retry.pause()
            self._unsealed |= self._exposed
            self._request_again()

    def _request_again(self) -> None:
        self._dirty |= self._refused.keys()
        for id in self._refused:
            self._requested.pop(id, None)
        self._wake.set()

    async def _retry_flushes(self) -> None:
        """Run for ever: retry flushes that failed or were postponed."""
        while True:
            await self._has_unflushed.wait()
            reconnect = Reconnect()
            while self._unflushed:
                await reconnect.pause()
                await self._attach_flushed()

    async def _attach_flushed(self) -> None:
        """Attach ports with a number, once the connections that another port left there are flushed."""
        self._has_unflushed.clear()
        if not self._unflushed:
            return
        problems, changes = await self._zones.take_over(self._unflushed.values())
        for attachment, problem in problems.items():
            port = attachment.port
            if self._unflushed.get(port) != attachment:
                continue  # It left meanwhile, or has another number.
            if problem is not None:
                self._flush_problems[port] = problem
                self._engine.notify_watchers({Key("port", port)})
                continue
            del self._unflushed[port]
            self._flush_problems.pop(port, None)
            changes.append(Change(Attachment, port, attachment))
        self._engine.change(changes)
        if self._unflushed:
            self._has_unflushed.set()

    async def _reconcile_ports(self, vswitch: Vswitch) -> None:
        """After every change, request the difference between wanted and requested ports: one transaction a
        kind."""
        await self._engine.gate.opened()
        requested = self._requested = {}
        while True:
            await self._wake.wait()
            self._wake.clear()
            everything, self._all_dirty = self._all_dirty, False
            to_check, self._dirty = self._dirty, set()
            if everything:
                view = self._engine.view
                to_check = {*view.ids(Port), *view.ids(Arrival), *vswitch.owned_port_ids(), *requested}
            wanted = {id: request for id in to_check if (request := self._wanted_request(id)) is not None}
            gone = sorted(to_check - wanted.keys())
            for id in gone:
                requested.pop(id, None)
                self._engine.faults.clear(f"mtu of {id}")
                self._refused.pop(id, None)
            if gone:
                await vswitch.unplug(gone)
                for part in self._parts.of(DevicePart):
                    await part.unplugged(gone)
            # A new port may wait for its network, and its device is sealed meanwhile.
            self._unsealed.update(request.device for id, request in wanted.items() if id not in requested)
            await self._isolate_devices()
            await self._plug(vswitch, wanted, requested)

    async def _plug(
        self, vswitch: Vswitch, wanted: Mapping[str, PlugRequest], requested: dict[str, PlugRequest]
    ) -> None:
        # A port whose MTU is not known yet waits: to change it later is another reconfiguration of the
        # switch, which loses packets of a port that was up for a moment.
        fresh = [
            request
            for id, request in wanted.items()
            if requested.get(id) != request
            and (request.mtu_bytes is not None or request.is_subport or id in requested)
        ]
        if not fresh:
            return
        requested.update((request.port_id, request) for request in fresh)
        self._unsealed.update(request.device for request in fresh)
        await self._isolate_devices()
        led, failures = await self._substitute_devices(vswitch, await self._set_mtus(vswitch, fresh))
        if self._is_userspace and self._access.is_local:
            led = list(map(_with_index, led))
        failures += await vswitch.plug(led)
        before = {request.port_id: self._refused.pop(request.port_id, None) for request in fresh}
        for failure in failures:
            id = failure.port_id
            self._refused[id] = f"device {failure.device}: {failure.reason}"
            if self._refused[id] != before[id]:
                log.warning("port can't be plugged in", port=id, device=failure.device, reason=failure.reason)
            if before[id] is None:
                self._has_failed.set()
        self._engine.notify_watchers(
            {Key("port", id) for id in before if before[id] != self._refused.get(id)}
        )

    async def _set_mtus(self, vswitch: Vswitch, requests: list[PlugRequest]) -> list[PlugRequest]:
        """Give running endpoints their MTUs, and return the requests with room for those that stay larger."""
        running = [request for request in requests if vswitch.device_of(request.port_id)]
        if not (running and self._access.is_local):
            return requests
        owned = vswitch.owned_port_ids()
        wanted = {
            request.device: request.mtu_bytes
            for request in running
            if request.mtu_bytes and request.port_id in owned
        }
        larger = await asyncio.to_thread(endpoint_mtu.follow, wanted)
        for request in requests:
            self._engine.faults.clear(source := f"mtu of {request.port_id}")
            if request.device in larger and (port := self._engine.view.get(Port, request.port_id)):
                fault = fault_kinds.MTU_KEPT(
                    port=port.name, mtu=larger[request.device], new_mtu=request.mtu_bytes
                )
                self._engine.faults.set(source, fault)
        return [
            dataclasses.replace(request, mtu_bytes=larger.get(request.device, request.mtu_bytes))
            for request in requests
        ]

    async def _substitute_devices(
        self, vswitch: Vswitch, requests: Sequence[PlugRequest]
    ) -> tuple[list[PlugRequest], list[PlugFailure]]:
        """Return the requests with the devices that the switch is to have, and those that can't be met."""
        led = [request for request in requests if not request.is_subport]
        failures: list[PlugFailure] = []
        for part in self._parts.overriding(DevicePart, DevicePart.replace_devices):
            outcomes = await part.replace_devices(led, vswitch.device_of)
            led = [outcome for outcome in outcomes if isinstance(outcome, PlugRequest)]
            failures += (outcome for outcome in outcomes if isinstance(outcome, PlugFailure))
        return [*led, *(request for request in requests if request.is_subport)], failures

    async def _isolate_devices(self) -> None:
        """Isolate a device from the host's kernel, before it is plugged in or when it appears by itself."""
        devices, self._unsealed = self._unsealed, set()
        if not (devices and self._is_userspace and self._access.is_local):
            return
        before, self._exposed = self._exposed, self._exposed - devices
        with suppress(OSError):  # Reading takes no lock of the kernel, and costs less than a thread.
            if all(map(is_sealed, devices)):
                return
        for device, reason in (await asyncio.to_thread(seal, devices)).items():
            self._exposed.add(device)
            if device in before:
                continue
            self._has_failed.set()
            log.error(
                "device can't be isolated from the host's kernel, its endpoint may reach this host",
                device=device,
                reason=reason,
            )

    def _wanted_request(self, id: str) -> PlugRequest | None:
        """An own or expected port that names a device, whose MTU waits for its network; or a subport."""
        view, port = self._engine.view, self._known_port(id)
        if port is not None and port.has_patch_ports:
            return PlugRequest(id, subport_device(id), is_subport=True)
        if port is None or port.device is None:
            return None
        return PlugRequest(id, port.device, view.device_mtu_bytes(port), self._io)


def _with_index(request: PlugRequest) -> PlugRequest:
    try:
        return dataclasses.replace(request, ifindex=socket.if_nametoindex(request.device))
    except OSError:  # The device may appear later.
        return request


def _warn_of_shared_zones(vswitch: Vswitch, faults: Faults) -> None:
    shared = [name for name, zones in vswitch.zones_of_others().items() if not zones <= {*SPARE_ZONES}]
    if not shared:
        faults.clear("zones")
        return
    remedy = (
        f"ovs-vsctl set open_vswitch . external_ids:ct-zone-range={SPARE_ZONES[0]}-{SPARE_ZONES[-1]}, and "
        "restart ovn-controller"
    )
    log.warning(
        "OVN has the same zones of the connection tracker: connections may be lost or mixed up",
        bridge=shared[0],
        way_out=remedy,
    )
    faults.set("zones", fault_kinds.SHARED_ZONES(bridge=shared[0], remedy=remedy))
