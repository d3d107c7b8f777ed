"""Wires: the fast path's devices towards other hosts and physical networks; see bpf/.

    the underlay, the UDP port of tunnels, uplinks --> their devices get the programs
                                                   --> the switch's sockets of them get a filter

Rule 1: traffic that the fast path can't forward passes the switch, and `problem` has the reason.
"""

import socket
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from typing import TYPE_CHECKING

import structlog

from plait.agent.engine import Engine
from plait.agent.switch.datapath import SwitchSockets
from plait.features.fastpath.bpf.veth import ensure_cutter
from plait.model.entities import LiveHost, Network
from plait.model.view.records import DirectHere, Key
from plait.net.devices.links import LinkUnusable
from plait.net.ovs.vswitch.types import Underlay

if TYPE_CHECKING:
    from plait.features.fastpath.bpf.programs import Programs

log = structlog.get_logger("plait.fastpath")


class Wires:
    """The wires of this host.

    `on_changed` is called when learned entries may point to a deleted device.
    """

    def __init__(self, engine: Engine, sockets: SwitchSockets, *, on_changed: Callable[[], None]) -> None:
        self.problem = self._logged = ""
        self._filters: dict[str, int] = {}
        self._engine = engine
        self._sockets = sockets
        sockets.filters.append(self._socket_filters)
        self._on_changed = on_changed
        self._programs: Programs | None = None
        self._underlay: Underlay | None = None
        self._uplinks: Mapping[str, int] = {}
        self._repeated: object = None
        engine.on_dirty(self._on_dirty, "host", "network", "room")

    def use(self, programs: "Programs", underlay: Underlay) -> None:
        """Start, or continue with another underlay."""
        self._programs, self._underlay = programs, underlay
        self.problem = _reason_against(underlay)
        self._note_mtus()
        self._repeat()

    def _socket_filters(self) -> dict[str, int]:
        """Return the filters for the switch's sockets of these devices, and attach the devices' programs."""
        self._repeat()  # A device may have been recreated.
        return self._filters

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        """Use the fast path for egress to physical networks through these devices (with their MTUs)."""
        self._uplinks = devices
        self._repeat()

    def links_changed(self, names: Set[str]) -> None:
        """Follow a wire that was recreated, or that the switch has opened again and made promiscuous."""
        if not self._filters.keys().isdisjoint(names):
            self._repeat()
            self._sockets.check()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if Key("host", self._engine.view.host) in dirty:
            self._repeat()
        if any(key.kind in ("network", "room") for key in dirty):
            self._note_mtus()

    def _note_mtus(self) -> None:
        view = self._engine.view
        if self._programs is not None:
            with suppress(OSError):  # Packets to networks without an MTU there pass the switch.
                for network in view.all(Network):
                    # The switch chooses between the tunnel and the direct path for each packet.
                    is_direct = network.is_direct and view.get(DirectHere, "") is not None
                    self._programs.set_mtu(network.vni, 0 if is_direct else view.mtu_bytes(network) or 0)

    def _repeat(self) -> None:
        """Follow the devices, once the UDP port is known by which tunnels arrive here."""
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        programs, underlay = self._programs, self._underlay
        if programs is None or underlay is None or here is None:
            return
        try:
            indexes = {name: socket.if_nametoindex(name) for name in (*self._uplinks, *underlay.links)}
            wanted = (underlay, here.vxlan_port, dict(self._uplinks), indexes)
            if wanted == self._repeated:
                return
            programs.use_cutter(*ensure_cutter(max(underlay.mtu_bytes, *self._uplinks.values(), 0)))
            devices = set()
            for device, mtu_bytes in self._uplinks.items():
                programs.use_uplink(indexes[device], mtu_bytes)
                devices.add(device)
            self.problem = _reason_against(underlay)
            if not self.problem:
                programs.use_underlay(indexes[underlay.links[0]], underlay.address, here.vxlan_port)
                devices.add(underlay.links[0])
            self._filters = dict.fromkeys(devices, programs.for_switch)
            self._repeated = wanted
            self._on_changed()
            self._sockets.check()
        except (OSError, LinkUnusable) as error:
            self.problem = str(error)
        if self.problem != self._logged:
            self._logged = self.problem
            if self.problem:
                log.warning("no fast path to other hosts", reason=self.problem)


def _reason_against(underlay: Underlay) -> str:
    """Return why tunnels can't use the fast path; "" if they can."""
    if underlay.version != 4:
        return "the underlay has IPv6"
    if len(underlay.links) != 1:
        return f"tunnels leave by {len(underlay.links)} devices that packet sockets read"
    return ""
