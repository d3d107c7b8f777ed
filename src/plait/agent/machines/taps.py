"""The settings of machines' taps that lose packets without an error of their ports.

    an MTU below the network's     corrected: libvirt copies the bridge's, which is the least of its ports
    a MAC that is not the port's   reported: port security drops the frames
    offloads                       reported on the userspace datapath, which completes no checksum
    a network's MTU that is cut    reported: Nova gives guests the MTU that the network asks for
    a tap outside of the bridge    reported: its machine would pass as shut off

A guest switches offloads on when its driver starts, which the switch's database does not show. So a host with
machines checks them at an interval.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from plait.agent.engine import Engine
from plait.agent.machines.matching import other_mac
from plait.agent.part import DevicePart
from plait.model.compose.applications import project_option
from plait.model.entities import Network, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.networks.libvirt import admits, tap_mac
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.net.devices import links
from plait.net.devices.offloads import has_checksum_offload
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Interface
from plait.runtime.tasks import wait_at_most

_EVERY_S = 5.0


class MachineTaps(DevicePart):
    """`is_local`: the switch is on this machine, so its devices can be examined."""

    def __init__(self, engine: Engine, *, is_local: bool) -> None:
        self._engine = engine
        self._is_local = is_local
        self._machines: set[str] = set()
        self._changed: set[str] = set()
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    def _on_dirty(self, dirty: set[Key]) -> None:
        for id in (key.id for key in dirty if key.kind == "port"):
            (self._changed.add if self._engine.view.get(Port, id) else self._changed.discard)(id)
        if self._changed or (
            self._machines and any(key.kind in ("port", "network", "room") for key in dirty)
        ):
            self._wake.set()

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        self._changed.update(devices)
        self._wake.set()

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        await self._engine.gate.opened()
        view = self._engine.view
        while True:
            self._wake.clear()
            ids, self._changed = self._machines | self._changed, set()
            found = [(view.get(Port, id), vswitch.interface_of(id)) for id in sorted(ids)]
            taps = [(port, tap) for port, tap in found if port and tap and _is_of_machine(port, tap)]
            waiting = [port for port, tap in found if port and not tap and port.device is None]
            outside = _outside(waiting, vswitch) if waiting and self._is_local else {}
            self._machines = {port.id for port, _ in taps} | outside.keys()
            faults = [fault for port, tap in taps for fault in _faults(view, port, tap)]
            faults += outside.values()
            if is_userspace and self._is_local:
                faults += (
                    fault_kinds.TAP_OFFLOADS(id=port.id, port=port.name, options=project_option(port.project))
                    for port, tap in taps
                    if _offloads(tap.name)
                )
            self._engine.faults.set("taps", *dict.fromkeys(faults))
            sizes = ((tap, view.device_mtu_bytes(port) or 0) for port, tap in taps if not tap.is_owned)
            if small := {
                tap.name: size for tap, size in sizes if (tap.mtu_request or tap.mtu_bytes or size) < size
            }:
                await vswitch.set_mtus(small)
            await (wait_at_most(self._wake, _EVERY_S) if self._machines else self._wake.wait())


def _is_of_machine(port: Port, interface: Interface) -> bool:
    """libvirt and os-vif write the MAC, `plait port plug` records an owner, and Nova adds metadata."""
    is_marked = interface.attached_mac is not None or port.tap_owner is not None or port.has_metadata
    return is_marked and interface.is_device


def _outside(ports: Iterable[Port], vswitch: Vswitch) -> dict[str, Fault]:
    """Return by port the reports of libvirt's taps that another program has taken out of the bridge."""
    loose, inside = links.loose_taps(), {tap.name for tap in vswitch.taps()}
    return {
        port.id: fault_kinds.TAP_OUTSIDE(id=port.id, port=port.name, device=device)
        for port in ports
        if (device := loose.get(tap_mac(port.mac))) is not None and device not in inside
    }


def _faults(view: View, port: Port, tap: Interface) -> Iterator[Fault]:
    if not admits(port, tap.attached_mac):
        yield other_mac(tap, port, subject=port.id)
    network = view.get(Network, port.network)
    if network and network.mtu_bytes and (carried := view.mtu_bytes(network)) and carried < network.mtu_bytes:
        yield fault_kinds.MACHINE_MTU(network=network.name, asked=network.mtu_bytes, mtu=carried)


def _offloads(device: str) -> bool:
    """Whether the guest at a tap has negotiated checksum offload."""
    with suppress(OSError):  # The machine has just stopped.
        return (
            has_checksum_offload(device) and (link := links.state(device)) is not None and link.kind == "tun"
        )
    return False
