"""The part that runs the fast path beside the kernel's datapath.

    flows were confirmed, or a device has changed --> all that was learned is forgotten at once
    every second: the datapath's cache follows the flows --> devices get the programs, which learn again
                  busy connections are admitted, and slow ones handed back
    the mesh offers its device --> tunnel packets skip the host's IP stack, until it withdraws that

Rule 1: a port learns nothing while a part has a reason against it (`SwitchOnly`).
Rule 2: an agent that stops leaves neither programs nor pinned entries, so any version can follow it.
Rule 3: if the kernel refuses anything, packets pass the switch, and `state` has the reason.
"""

import asyncio
import socket
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import structlog

from plait.agent.driver import Driver
from plait.agent.part import CachePart, ConnectionPart, DevicePart, MeshEntry, Turn
from plait.features.fastpath.bpf import removals, veth
from plait.features.fastpath.bpf.entries import WIRE, Flow
from plait.features.fastpath.kernel.connections import Connection
from plait.features.fastpath.kernel.programs import KernelPrograms, remove_all
from plait.features.fastpath.kernel.reviews import Reviews
from plait.features.fastpath.kernel.tunnels import TunnelShortcut, remove_shortcut
from plait.flows.zones import nat_zone
from plait.model.entities import LiveHost, Network, Port, Transport
from plait.model.view.records import Attachment, DirectHere, Tunnels
from plait.model.view.view import SHARED_ZONE
from plait.net.devices import links
from plait.net.ovs.appctl import AppctlError, revalidated
from plait.net.transport.stream import Unreachable
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.fastpath")

TICK_S = 1.0
_TUNNEL_DEVICES = {
    Transport.VXLAN: "vxlan_sys_{}",
    Transport.GENEVE: "genev_sys_{}",
    Transport.GRE: "gre_sys",
}


class KernelFastPath(CachePart, ConnectionPart, DevicePart):
    """Idle until `start`. The file `marker` exists while devices may have the programs."""

    turn = Turn.DATAPATH

    def __init__(self, driver: Driver, marker: Path) -> None:
        self.programs: KernelPrograms | None = None
        self.ports: Mapping[int, str] = {}
        """The ports (ids) by the index of their device."""
        self.state = ""
        self._driver, self._view = driver, driver.engine.view
        self._marker = marker
        self._devices: dict[str, str] = {}
        self._attached: dict[str, int] = {}
        self._current: dict[str, str] = {}
        """The devices that have not changed since they got the programs, or refused them for this reason."""
        self._shortcut = TunnelShortcut()
        self._sent = 0
        self._is_behind = True
        self._has_started = asyncio.Event()

    def start(self) -> None:
        """Remove an earlier agent's programs, and load new ones if the options ask for them."""
        self._remove_programs()
        config = self._driver.config
        if self.state or not config.has_kernel_fast_path:
            return
        if config.offload:
            self.state = "off: option offload leaves the devices' filters to Open vSwitch"
            return
        try:
            self._marker.touch()
            self.programs, self.state = KernelPrograms(), "on"
            self._has_started.set()
            log.info("fast path started")
        except OSError as error:
            self._give_up(error)

    async def leave(self, *, for_good: bool) -> None:
        self._remove_programs()

    def _remove_programs(self) -> None:
        self._shortcut.close()
        try:
            if self.programs is not None:  # Its devices may be gone.
                self.programs.connections.hand_back_all()
            if self._marker.exists():
                remove_shortcut()
                remove_all()
                self._marker.unlink()
                log.info("fast path removed, its connections pass the switch")
        except OSError as error:
            self.state = f"off: its connections can't be handed back ({error.strerror or error})"
            log.warning(
                "fast path can't hand its connections back, so their conntrack entries may remain",
                reason=str(error),
            )

    def _give_up(self, error: OSError) -> None:
        self.state = f"off: {error.strerror or error}"
        log.warning("no fast path, all packets pass the switch", reason=self.state)
        self._remove_programs()
        self.programs = None

    def counters(self, port: str) -> dict[str, int] | None:
        """Return what a port has sent and received past the switch; None if it can't."""
        device = self._attached.get(self._devices.get(port, ""))
        return None if self.programs is None or device is None else self.programs.counters(device)

    # -- forgetting

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        present = {port: device for port, device in {**self._devices, **devices}.items() if device}
        if present != self._devices:
            self._devices = present
            self._forget()

    def confirmed(self) -> None:
        if self._sent != self._driver.switch.sent:
            self._sent = self._driver.switch.sent
            self._forget()

    def switch_connected(self) -> None:
        self._current.clear()  # A new switch may have replaced the devices' qdiscs.
        self._shortcut.devices_changed(None)
        self._forget()

    def use_mesh(self, mesh: MeshEntry | None) -> None:
        self._shortcut.use_mesh(mesh)

    def connections_deleted(self) -> None:
        self._forget()

    def _forget(self) -> None:
        self._is_behind = True
        if self.programs is not None:
            self.programs.forget(learns=False)

    def _read_notices(self, of_links: socket.socket, of_filters: socket.socket) -> None:
        try:
            changed = links.changed_names(of_links) | removals.affected_devices(of_filters, self._has_refused)
        except OSError:  # The kernel has dropped notices.
            changed = set(self._current)
            self._shortcut.devices_changed(None)
        self._shortcut.devices_changed(changed)
        for device in changed & self._current.keys():
            del self._current[device]
            self._forget()

    def _has_refused(self, device: str) -> bool:
        """The cache doesn't know WireGuard's device, so the shortcut's refusal counts for that."""
        return bool(self._current.get(device, self._shortcut.refusal))

    # -- learning

    async def run(self) -> None:
        await self._has_started.wait()
        await self._driver.engine.gate.opened()
        if self.programs is None:
            return
        reviews = Reviews(self.programs, self._zones)
        with links.subscribe() as of_links, removals.subscribe() as of_filters:
            while (programs := self.programs) is not None:
                state = self.state
                try:
                    self._read_notices(of_links, of_filters)
                    if self._is_behind and self._is_in_step():
                        await self._learn_again(programs)
                    await self._shortcut.follow(self._own_vxlan())
                    # No thread sweeps, because packets would be held while it waits for the interpreter.
                    for _ in reviews.sweep():
                        await asyncio.sleep(0)
                    self.state = self._describe(programs)
                except OSError as error:
                    self._give_up(error)
                if self.state != state:
                    self._driver.appear_again()
                await asyncio.sleep(TICK_S)

    def _is_in_step(self) -> bool:
        return self._driver.switch.connection is not None and self._driver.engine.is_in_step

    async def _learn_again(self, programs: KernelPrograms) -> None:
        self._is_behind = False
        await self._follow_devices(programs)
        try:
            await revalidated(self._driver.config.ovs_rundir)
        except (AppctlError, Unreachable):
            self._is_behind = True
        self._is_behind |= not self._is_in_step()
        if self._is_behind:
            return
        for device, id in self.ports.items():
            port = self._view.get(Port, id)
            network = None if port is None else self._view.get(Network, port.network)
            if port is None or network is None:
                programs.change_device(device, learns=False)
                continue
            is_free = not any(each.applies(self._view, port) for each in self._driver.parts.switch_only)
            programs.change_device(device, vni=network.vni, learns=is_free)
        # With the direct transport, the switch chooses between that and the tunnel for each packet.
        has_direct = self._view.get(DirectHere, "") is not None
        for name, transport in self._tunnels().items():
            if name in self._attached:
                programs.change_device(
                    self._attached[name], learns=transport is Transport.VXLAN and not has_direct
                )
        programs.forget(learns=True)

    async def _follow_devices(self, programs: KernelPrograms) -> None:
        wanted = dict.fromkeys(self._devices.values(), "port") | dict.fromkeys(self._tunnels(), "tunnel")
        self._current = {device: reason for device, reason in self._current.items() if device in wanted}
        for device in self._attached.keys() - wanted.keys():
            await to_its_end(partial(programs.detach, self._attached.pop(device)))
        for device in wanted.keys() - self._current.keys():
            self._current[device] = await to_its_end(partial(self._attach, programs, device, wanted[device]))
        attached = self._attached
        self.ports = {attached[device]: id for id, device in self._devices.items() if device in attached}

    def _describe(self, programs: KernelPrograms) -> str:
        if refusal := programs.connections.refusal:
            return f"on, but a connection may have lost its entry in the tracker: {refusal}"
        if refusals := [f"device {device}: {reason}" for device, reason in self._current.items() if reason]:
            return f"on, but not at {min(refusals)}"
        if refusal := self._shortcut.refusal:
            return f"on, but tunnels pass the host's IP stack: {refusal}"
        return "on"

    def _attach(self, programs: KernelPrograms, device: str, kind: str) -> str:
        """Give a device the programs; return why it has refused them, or "". Blocks."""
        state, former = links.state(device), self._attached.pop(device, None)
        if former is not None and (state is None or state.index != former):
            programs.detach(former)
        if state is None or (kind == "port" and state.kind not in veth.KINDS):
            return ""
        try:
            programs.attach(state.index, kind)
            programs.change_device(state.index, is_near=not state.leads_away)
        except OSError as error:
            programs.detach(state.index)
            return error.strerror or str(error) if links.exists(device) else ""
        self._attached[device] = state.index
        return ""

    def _tunnels(self) -> dict[str, Transport]:
        """Return the datapath's devices of all tunnels, because a disguised reset may leave by any."""
        here, tunnels = self._view.get(LiveHost, self._view.host), self._view.get(Tunnels, "") or Tunnels()
        ports = (
            [] if here is None else [(transport, here.port(transport)) for transport, _ in tunnels.ofports]
        )
        ports += [(transport, port) for transport, port, ofport in tunnels.others if ofport]
        return {_TUNNEL_DEVICES[transport].format(port): transport for transport, port in ports}

    def _own_vxlan(self) -> tuple[str, int] | None:
        """Return the datapath's device and the UDP port at which this host receives VXLAN."""
        here = self._view.get(LiveHost, self._view.host)
        if here is None:
            return None
        port = here.port(Transport.VXLAN)
        return _TUNNEL_DEVICES[Transport.VXLAN].format(port), port

    def _zones(self, connection: Connection) -> tuple[list[int], list[int]]:
        """Return the zones of a connection's ports, or none if a port has gone; and the shared zones."""
        zones = []
        for flow in map(Flow.unpack, connection.streams):
            if flow.at & WIRE:
                continue
            if (attachment := self._view.get(Attachment, self.ports.get(flow.at, ""))) is None:
                return [], []
            zones += [attachment.ofport, nat_zone(attachment.ofport)]
        return zones, [zone.number for zone in self._view.numbers(SHARED_ZONE)]
