"""Compares the state of a switch with the last report to its owner: the difference is the next report. Pure.

Changes are collected by key and compared when they are taken, so a port that came and went is no change.
"""

from collections.abc import Sequence
from typing import Generic, TypeVar

from plait.flows.zones import LAST_PORT
from plait.model.underlay.tunnels import Tunnel
from plait.net.ovs.vswitch.collectors import collector_ports
from plait.net.ovs.vswitch.host_ports import host_uplink_ports, services_ofport
from plait.net.ovs.vswitch.index import NO_DEVICE, SwitchIndex
from plait.net.ovs.vswitch.peers import peer_ofports, peers_up
from plait.net.ovs.vswitch.subports import is_whole, number_taken
from plait.net.ovs.vswitch.tunnels import tunnel_ofports
from plait.net.ovs.vswitch.types import (
    USERSPACE,
    Attachment,
    BridgeInfo,
    Interface,
    InterfaceProblem,
    PortIo,
    SwitchChange,
)

Key = TypeVar("Key")
Value = TypeVar("Value")

_DELETED = "the device was deleted: create it again and set it up, or unplug the port"
_HYBRID = (
    "the machine is behind a Linux bridge, whose filter would stay in force: plug it in again, without "
    "'ovs_hybrid_plug'"
)


class ReportedValues(Generic[Key, Value]):
    """Values by key, and for each the value that was last reported."""

    def __init__(self) -> None:
        self.current: dict[Key, Value] = {}
        self._reported: dict[Key, Value] = {}
        self._dirty: dict[Key, None] = {}

    def put(self, key: Key, value: Value | None) -> None:
        """Set the current value; None: there is none."""
        if value is not None:
            self.current[key] = value
        else:
            self.current.pop(key, None)
        if value is None and key not in self._reported:  # came and went unreported
            self._dirty.pop(key, None)
        else:
            self._dirty[key] = None

    def take(self) -> tuple[tuple[Value, ...], tuple[Key, ...]]:
        """Return values that are new or different, and keys that are gone, since the last call."""
        dirty, self._dirty = self._dirty, {}
        changed: list[Value] = []
        gone: list[Key] = []
        for key in dirty:
            before, now = self._reported.get(key), self.current.get(key)
            if before == now:
                continue
            if now is None:
                gone.append(key)
                del self._reported[key]
            else:
                changed.append(now)
                self._reported[key] = now
        return tuple(changed), tuple(gone)


class Report:
    """The state of one bridge for its owner: attachments, tunnels and problems."""

    def __init__(self, index: SwitchIndex, bridge: str) -> None:
        self.bridge = bridge
        self.attachments: ReportedValues[str, Attachment] = ReportedValues()
        self.problems: ReportedValues[str, InterfaceProblem] = ReportedValues()
        self._index = index
        self._released: set[str] = set()
        self._reported_tunnels: dict[Tunnel, int] = {}
        self._reported_collectors: dict[str, Interface] = {}
        self.uplink_problems: dict[str, str] = {}
        self._reported_uplinks: tuple[dict[str, int], dict[str, str]] = {}, {}
        self.services: str | None = None
        self._reported_services = 0
        self._reported_peers: tuple[dict[str, tuple[int, int]], frozenset[str]] = {}, frozenset()
        self._reported_leads_out = True
        self._reported_uplink_devices: dict[str, int] = {}
        self._reported_bridge: BridgeInfo | None = None
        self.take_all()

    def take_all(self) -> None:
        """Evaluate all interfaces of the bridge, as is needed after a change of its datapath."""
        self.take([(None, interface) for interface in self._index.on_bridge(self.bridge)])

    def take(self, changes: Sequence[tuple[Interface | None, Interface | None]]) -> None:
        """Update everything that depends on the changed interfaces."""
        self._released.update(
            before.name
            for before, after in changes
            if before is not None and (after is None or after.bridge != before.bridge)
        )
        here = [
            interface
            for change in changes
            for interface in change
            if interface is not None and interface.bridge == self.bridge
        ]
        devices = dict.fromkeys(interface.name for interface in here)
        port_ids = dict.fromkeys(interface.port_id or interface.subport for interface in here)
        for port_id in port_ids:
            if port_id is None:
                continue
            self._take_port(port_id)
            # Whether an interface is a problem depends on the other interfaces with the same port id.
            rivals = self._index.with_port_id(port_id, self.bridge)
            devices.update(dict.fromkeys(rival.name for rival in rivals))
        for name in devices:
            self.problems.put(name, self._problem_of(name))

    @property
    def uplink_ofports(self) -> dict[str, int]:
        """Physical network -> OpenFlow port number of its uplink."""
        ends = (self._index.interfaces[name] for name in sorted(self._index.uplinks))
        return {
            end.uplink[1]: end.ofport
            for end in ends
            if end.uplink is not None and end.ofport is not None
            # The other end has the same mark.
            if end.bridge == self.bridge == end.uplink[0] and end.is_owned and end.is_attached
        }

    @property
    def uplink_devices(self) -> dict[str, int]:
        """The devices of uplinks that packet sockets read, with their MTUs."""
        return {
            each.name: each.mtu_bytes
            for each in (*self._devices_of_uplinks(), *host_uplink_ports(self._index, self.bridge))
            if each.io is PortIo.PACKET and each.mtu_bytes is not None
        }

    @property
    def leads_out(self) -> bool:
        """Whether a device of an uplink has a carrier; True if uplinks have no device."""
        devices = self._devices_of_uplinks()
        return not devices or any(each.is_up for each in devices)

    def _devices_of_uplinks(self) -> list[Interface]:
        ends = (self._index.interfaces[name] for name in self._index.uplinks)
        bridges = {end.bridge for end in ends if end.uplink is not None and end.uplink[0] == self.bridge}
        return [
            each
            for bridge in sorted(str(each) for each in bridges - {None, self.bridge})
            for each in self._index.on_bridge(bridge)
            if each.is_device
        ]

    def next_change(self) -> SwitchChange | None:
        """Return the difference from the last report; None if there is none."""
        attached, detached = self.attachments.take()
        problems, solved = self.problems.take()
        bridge = self._index.bridge_info(self.bridge)
        tunnels = tunnel_ofports(self._index, self.bridge)
        collectors = collector_ports(self._index, self.bridge)
        are_tunnels_same = (tunnels, collectors) == (self._reported_tunnels, self._reported_collectors)
        uplinks, uplink_problems = self.uplink_ofports, dict(self.uplink_problems)
        services = services_ofport(self._index, self.bridge, self.services) or 0
        peers = peer_ofports(self._index, self.bridge), peers_up(self._index, self.bridge)
        leads_out, uplink_devices = self.leads_out, self.uplink_devices
        change = SwitchChange(
            attached=attached,
            detached=detached,
            problems=problems,
            solved=solved,
            released=tuple(sorted(self._released)),
            tunnel_ofports=None if are_tunnels_same else tunnels,
            uplink_ofports=None if uplinks == self._reported_uplinks[0] else uplinks,
            uplink_problems=None if uplink_problems == self._reported_uplinks[1] else uplink_problems,
            uplink_devices=None if uplink_devices == self._reported_uplink_devices else uplink_devices,
            services_ofport=None if services == self._reported_services else services,
            peer_ofports=None if peers[0] == self._reported_peers[0] else peers[0],
            peers_up=None if peers[1] == self._reported_peers[1] else peers[1],
            leads_out=None if leads_out == self._reported_leads_out else leads_out,
            bridge=None if bridge == self._reported_bridge else bridge,
            is_bridge_lost=bridge is None and self._reported_bridge is not None,
        )
        self._released.clear()
        self._reported_uplink_devices, self._reported_collectors = uplink_devices, collectors
        self._reported_peers, self._reported_leads_out = peers, leads_out
        self._reported_tunnels, self._reported_bridge = tunnels, bridge
        self._reported_uplinks, self._reported_services = (uplinks, uplink_problems), services
        return None if change == SwitchChange() else change

    def _take_port(self, port_id: str) -> None:
        first = next(iter(self._index.with_port_id(port_id, self.bridge)), None)
        is_cut_off = first is not None and first.is_subport and not is_whole(self._index, first)
        if (
            first is None
            or first.ofport is None
            or not first.is_attached
            or first.ofport > LAST_PORT
            or first.is_hybrid
            or is_cut_off
            # The switch still reads the deleted device, until `Vswitch` has recreated the port.
            or (first.is_exchanged and self._index.datapath_type(self.bridge) == USERSPACE)
        ):
            self.attachments.put(port_id, None)
        else:
            self.attachments.put(port_id, Attachment(port_id, first.name, first.ofport, first.machine))

    def _problem_of(self, name: str) -> InterfaceProblem | None:
        interface = self._index.interfaces.get(name)
        if interface is None or interface.bridge != self.bridge or interface.tunnel is not None:
            return None  # Tunnels have their own report: `tunnel_problems`.
        if interface.port_id is None and not interface.is_owned:
            return None
        if interface.error is not None:
            return InterfaceProblem(interface.port_id, name, interface.error)
        if interface.is_gone:
            return InterfaceProblem(interface.port_id, name, _DELETED)
        if interface.port_id is not None:
            first = self._index.with_port_id(interface.port_id, self.bridge)[0]
            if first.name != name:
                reason = f"{first.name!r} is port {interface.port_id!r} already: remove one of the two"
                return InterfaceProblem(interface.port_id, name, reason)
            if interface.is_hybrid:
                return InterfaceProblem(interface.port_id, name, _HYBRID)
            if interface.ofport is not None and interface.ofport > LAST_PORT:
                return InterfaceProblem(interface.port_id, name, _number_too_large(name, interface.ofport))
            if interface.is_subport and (taken := number_taken(self._index, interface)) is not None:
                return InterfaceProblem(interface.port_id, name, taken)
        return None


def _number_too_large(name: str, ofport: int) -> str:
    return (
        f"OpenFlow port number {ofport} is too large for an endpoint: choose a free one up to {LAST_PORT}, "
        f"ovs-vsctl set interface {name} ofport_request=NUMBER"
    )


def is_missing_device(reason: str) -> bool:
    """Whether an interface's problem is that its device does not exist. Open vSwitch quotes ENODEV."""
    return _DELETED in reason or NO_DEVICE in reason
