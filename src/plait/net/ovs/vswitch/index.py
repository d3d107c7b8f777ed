"""The switch's rows, indexed: interfaces by name, port and bridge. Pure, incremental.

Fed with every row change; a change costs what it touches, not what the switch has. Rows of one transaction
come in any order, so first all changes are taken, then the interfaces they touch are rebuilt.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from plait.flows.alias import SERVICES_OFPORT
from plait.model.entities import Port
from plait.model.networks.libvirt import admits, is_tap_of_other, port_in
from plait.net.ovs.vswitch.types import KERNEL, BridgeInfo, Interface, PortIo
from plait.wire.ovsdb.replica import Row, RowChange
from plait.wire.ovsdb.values import Uuid, Value, as_map, as_set, optional

RECORDED_IFINDEX = "plait-ifindex"
"""The key in a Port's external_ids that holds the index of the device that was attached.

ovs-vswitchd wakes up for the external_ids of an Interface only, so writing this costs it nothing.
"""

FOUND_PORT = "plait-port"
"""The key in a Port's external_ids that holds "PORT MAC IFACE-ID" for a tap whose port was found by its MAC.

The note counts only for that MAC and iface-id, because the next machine may get the same row after a crash.
"""

OWNED = ("plait", "owned")
"""The pair of external_ids that marks rows that Plait made and may remove."""

UPLINK = "plait-uplink"
"""The key in an Interface's external_ids that names the uplink it belongs to: "bridge/physical network"."""

PEER = "plait-peer"
"""The key in an Interface's external_ids that names the host that it monitors (BFD)."""

COLLECTOR = "plait-collector"
"""The key in an Interface's external_ids that names the collector that it sends to."""

SUBPORT = "plait-subport"
"""The key in an Interface's external_ids that names the subport whose trunk end it is."""

NO_DEVICE, _HAS_MASTER = "No such device", "Device or resource busy"
"""The kernel's errors in an Interface's `error`. The kernel's datapath can't take a Linux bridge's port."""

MONITORED: Mapping[str, Sequence[str]] = {
    "Open_vSwitch": ("bridges", "cur_cfg", "next_cfg", "datapath_types", "iface_types"),
    "Bridge": (
        "name", "ports", "datapath_type", "datapath_id", "fail_mode", "protocols", "controller",
        "other_config", "external_ids",
    ),
    "Port": ("name", "interfaces", "external_ids", "other_config", "tag"),
    "Interface": (
        "name", "type", "options", "ofport", "ofport_request", "external_ids", "error",
        "mtu", "mtu_request", "admin_state", "link_state", "ifindex", "mac_in_use", "bfd", "bfd_status",
    ),
}  # fmt: skip

Member = TypeVar("Member")
Difference = tuple[Interface | None, Interface | None]
"""An interface before and after a change; None: there was, or is, none."""


KnownPort = Callable[[str], Port | None]


class SwitchIndex:
    """All interfaces of the switch, current as of the last `apply`.

    `port_of` returns the id of the port that another program means by an iface-id, and `known` the port of
    an id, if this host has or expects it.
    """

    def __init__(self, port_of: Callable[[str], str] = str, known: KnownPort | None = None) -> None:
        self._known = known
        self._port_of = port_of
        self.bridges: dict[str, tuple[Uuid, Row]] = {}
        self.interfaces: dict[str, Interface] = {}
        self.uplinks: set[str] = set()
        self.peers: set[str] = set()
        self.tunnels: set[str] = set()
        self.collectors: set[str] = set()
        self.services: set[str] = set()
        self.unowned: set[str] = set()
        self.root: tuple[Uuid, Row] | None = None
        self._controllers: dict[Uuid, Row] = {}
        self._bridge_names: dict[Uuid, str] = {}
        self._bridge_of: dict[Uuid, Uuid] = {}
        self._ports: dict[Uuid, Row] = {}
        self._holder_of: dict[Uuid, Uuid] = {}
        self._port_names: dict[str, Uuid] = {}
        self._rows: dict[Uuid, Row] = {}
        self._on_bridge: dict[str, set[str]] = {}
        self._by_port_id: dict[str, set[str]] = {}
        self._by_iface_id: dict[str, set[Uuid]] = {}
        """Rows of other programs' interfaces."""

    def apply(self, changes: Sequence[RowChange]) -> list[Difference]:
        """Take row changes; returns the interfaces that differ, before and after."""
        touched: set[Uuid] = set()
        for change in changes:
            match change.table:
                case "Open_vSwitch":
                    self.root = None if change.new is None else (change.uuid, change.new)
                case "Bridge":
                    touched.update(self._take_bridge(change))
                case "Controller":
                    _put(self._controllers, change.uuid, change.new)
                case "Port":
                    touched.update(self._take_port(change))
                case "Interface":
                    _put(self._rows, change.uuid, change.new)
                    self._index_iface_id(change)
                    touched.add(change.uuid)
        olds = {name for change in changes if change.table == "Interface" for name in _names(change.old)}
        uuids = {str(self._rows[uuid].get("name", "")): uuid for uuid in touched if uuid in self._rows}
        return list(self._renew(olds | uuids.keys(), uuids))

    def ask_again(self, iface_ids: Iterable[str]) -> list[Difference]:
        """Ask `port_of` about these again; returns the interfaces that differ, before and after."""
        rows = (uuid for iface_id in iface_ids for uuid in self._by_iface_id.get(iface_id, ()))
        uuids = {str(self._rows[uuid].get("name", "")): uuid for uuid in rows}
        return list(self._renew(set(uuids), uuids))

    def foreign(self) -> Iterator[Interface]:
        """Yield the interfaces to which other programs have given an iface-id or a MAC."""
        rows = (self._rows[uuid] for uuids in self._by_iface_id.values() for uuid in uuids)
        return (self.interfaces[str(row.get("name", ""))] for row in rows)

    def stale_rows(self) -> Iterator[tuple[Uuid, Row]]:
        """Yield the rows of the interfaces that are stale."""
        rows = ((uuid, self._rows[uuid]) for uuids in self._by_iface_id.values() for uuid in uuids)
        return ((uuid, row) for uuid, row in rows if self.interfaces[str(row.get("name", ""))].is_stale)

    def foreign_rows(self, bridge: str) -> Iterator[tuple[Row, Row]]:
        """Yield the rows of port and interface for each of a bridge's `foreign` interfaces."""
        for uuid in (uuid for uuids in self._by_iface_id.values() for uuid in uuids):
            port = self._holder_of.get(uuid)
            if port is not None and self._bridge_name_of(port) == bridge:
                yield self._ports[port], self._rows[uuid]

    def controllers_of(self, bridge: str) -> list[Row]:
        """Return the rows of a bridge's controllers; none unless the table Controller is monitored."""
        uuids = _refs(self.bridges[bridge][1], "controller")
        return [self._controllers[uuid] for uuid in uuids if uuid in self._controllers]

    def on_bridge(self, bridge: str) -> Iterator[Interface]:
        """The bridge's interfaces."""
        return map(self.interfaces.__getitem__, self._on_bridge.get(bridge, ()))

    def taken_ofports(self, bridge: str) -> set[int]:
        """Return the OpenFlow port numbers that the bridge's interfaces have or request."""
        return {
            number
            for port in self.on_bridge(bridge)
            for number in (port.ofport, port.ofport_request)
            if number
        }

    def owned(self, names: Iterable[str], bridge: str) -> Iterator[Interface]:
        """Yield those of these interfaces that Plait has created on the bridge, sorted by name."""
        found = (self.interfaces[name] for name in sorted(names))
        return (each for each in found if each.is_owned and each.bridge == bridge)

    def with_port_id(self, port_id: str, bridge: str) -> list[Interface]:
        """Return the bridge's interfaces with this port id: one, unless an operator gave it to two.

        The first one counts: it connects to the endpoint itself, has a port number, or Plait plugged it in.
        Of machines' taps, it has the port's MAC, has its id, or is the oldest. Else it has the lowest name.
        """
        found = [self.interfaces[name] for name in self._by_port_id.get(port_id, ())]
        return sorted(
            (interface for interface in found if interface.bridge == bridge),
            key=lambda each: (
                (each.is_hybrid, not each.is_attached, not each.is_owned),
                (
                    each.has_other_mac,
                    each.found_port is not None,
                    each.ifindex or 0 if each.attached_mac else 0,
                ),
                each.name,
            ),
        )

    def bridge_of_port(self, name: str) -> str | None:
        """The bridge that has a Port of this name; None if there is none."""
        uuid = self._port_names.get(name)
        return None if uuid is None else self._bridge_name_of(uuid)

    def bridge_info(self, bridge: str) -> BridgeInfo | None:
        """The bridge as it runs; None if it does not: no datapath, or no local port in it."""
        if bridge not in self.bridges:
            return None
        row = self.bridges[bridge][1]
        datapath_id, local = optional(row.get("datapath_id")), self.interfaces.get(bridge)
        if datapath_id is None or local is None or not local.is_attached:
            return None
        return BridgeInfo(bridge, self.datapath_type(bridge), str(datapath_id))

    def datapath_type(self, bridge: str) -> str:
        """Return "system" (kernel) or "netdev" (userspace)."""
        return str(self.bridges[bridge][1].get("datapath_type") or KERNEL)

    def can_read_by(self, io: PortIo) -> bool:
        """Whether ovs-vswitchd was built with support for `io`; it reports that when it starts."""
        row = {} if self.root is None else self.root[1]
        return not io.interface_type or io.interface_type in as_set(row.get("iface_types"))

    def _index_iface_id(self, change: RowChange) -> None:
        if (before := _foreign_iface_id(change.old)) is not None:
            _discard(self._by_iface_id, before, change.uuid)
        if (after := _foreign_iface_id(change.new)) is not None:
            self._by_iface_id.setdefault(after, set()).add(change.uuid)

    def _take_bridge(self, change: RowChange) -> Iterator[Uuid]:
        old, new = _refs(change.old, "ports"), _refs(change.new, "ports")
        for name in _names(change.old):
            self.bridges.pop(name, None)
        for name in _names(change.new):
            assert change.new is not None
            self.bridges[name] = change.uuid, change.new
            self._bridge_names[change.uuid] = name
        for port in old - new:
            if self._bridge_of.get(port) == change.uuid:
                del self._bridge_of[port]
        for port in new - old:
            self._bridge_of[port] = change.uuid
        if change.new is None:
            self._bridge_names.pop(change.uuid, None)
        for port in old ^ new:
            yield from _refs(self._ports.get(port), "interfaces")

    def _take_port(self, change: RowChange) -> Iterator[Uuid]:
        old, new = _refs(change.old, "interfaces"), _refs(change.new, "interfaces")
        _put(self._ports, change.uuid, change.new)
        for name in _names(change.old):
            if self._port_names.get(name) == change.uuid:
                del self._port_names[name]
        for name in _names(change.new):
            self._port_names[name] = change.uuid
        for interface in old - new:
            if self._holder_of.get(interface) == change.uuid:
                del self._holder_of[interface]
        for interface in new - old:
            self._holder_of[interface] = change.uuid
        yield from old | new

    def _renew(self, names: set[str], uuids: Mapping[str, Uuid]) -> Iterator[Difference]:
        for name in names:
            before = self.interfaces.get(name)
            uuid = uuids.get(name)
            after = None if uuid is None else self._interface(uuid)
            if before == after:
                continue
            self._forget(before)
            self._remember(after)
            yield before, after

    def _forget(self, interface: Interface | None) -> None:
        if interface is None:
            return
        del self.interfaces[interface.name]
        self.uplinks.discard(interface.name)
        self.peers.discard(interface.name)
        self.tunnels.discard(interface.name)
        self.collectors.discard(interface.name)
        self.services.discard(interface.name)
        self.unowned.discard(interface.name)
        if interface.bridge is not None:
            _discard(self._on_bridge, interface.bridge, interface.name)
        if interface.port_id is not None:
            _discard(self._by_port_id, interface.port_id, interface.name)

    def _remember(self, interface: Interface | None) -> None:
        if interface is None:
            return
        self.interfaces[interface.name] = interface
        if interface.uplink is not None:
            self.uplinks.add(interface.name)
        if interface.peer is not None:
            self.peers.add(interface.name)
        if interface.tunnel is not None:
            self.tunnels.add(interface.name)
        if interface.collector is not None:
            self.collectors.add(interface.name)
        if interface.ofport_request == SERVICES_OFPORT:
            self.services.add(interface.name)
        if not interface.is_owned:
            self.unowned.add(interface.name)
        if interface.bridge is not None:
            self._on_bridge.setdefault(interface.bridge, set()).add(interface.name)
        if interface.port_id is not None:
            self._by_port_id.setdefault(interface.port_id, set()).add(interface.name)

    def _bridge_name_of(self, port: Uuid) -> str | None:
        return self._bridge_names.get(self._bridge_of.get(port, Uuid()))

    def _interface(self, uuid: Uuid) -> Interface:
        row, port = self._rows[uuid], self._holder_of.get(uuid)
        external_ids = as_map(row.get("external_ids"))
        port_id = external_ids.get("iface-id")
        mac = str(external_ids.get("attached-mac", "")).lower() or None
        holder = None if port is None else self._ports.get(port)
        found, has_other_mac, foreign = None, False, _foreign_iface_id(row)
        if is_stale := foreign is not None and _is_stale(row, holder, mac):
            port_id = None
        elif foreign is not None:
            found = _found_port(holder, mac, foreign)
            port_id, has_other_mac = self._port_of_tap(foreign, mac, found)
        states = optional(row.get("admin_state")), optional(row.get("link_state"))
        return Interface(
            name=str(row.get("name", "")),
            type=str(row.get("type", "")),
            bridge=None if port is None else self._bridge_name_of(port),
            port_uuid=port,
            ofport=_int(row.get("ofport")),
            ofport_request=_int(row.get("ofport_request")),
            port_id=None if port_id is None else str(port_id),
            uplink=_uplink(external_ids.get(UPLINK)),
            peer=None if (peer := external_ids.get(PEER)) is None else str(peer),
            collector=None if (collector := external_ids.get(COLLECTOR)) is None else str(collector),
            subport=None if (subport := external_ids.get(SUBPORT)) is None else str(subport),
            bfd=_texts(row.get("bfd")),
            is_forwarding=_texts(row.get("bfd_status")).get("forwarding") == "true",
            has_met_peer=_has_met_peer(_texts(row.get("bfd_status"))),
            is_owned=is_owned(row),
            options=_texts(row.get("options")),
            error=None if (error := optional(row.get("error"))) is None else str(error),
            mtu_bytes=_int(row.get("mtu")),
            mtu_request=_int(row.get("mtu_request")),
            is_admin_up=states[0] == "up",
            is_up=states == ("up", "up"),
            ifindex=_int(row.get("ifindex")),
            recorded_ifindex=_recorded_ifindex(holder),
            vlan=_int(None if port is None else self._ports.get(port, {}).get("tag")),
            foreign_id=foreign,
            attached_mac=mac,
            machine=str(external_ids.get("vm-id", "")) or None,
            found_port=found,
            has_other_mac=has_other_mac,
            is_stale=is_stale,
        )

    def _port_of_tap(self, iface_id: str, mac: str | None, found: str | None) -> tuple[str, bool]:
        """Return the port's id, and whether the port has another MAC. A clone keeps its bare iface-id."""
        id = found or self._port_of(iface_id)
        port = None if self._known is None else self._known(id)
        if port is None or mac in (None, port.mac):
            return id, False
        is_clone = (found or port_in(iface_id)) and not admits(port, mac)
        return iface_id if is_clone else id, True


def ovn_zones(bridge: Row) -> frozenset[int]:
    """Return the zones of the connection tracker that OVN notes for its own bridge (ovn-controller(8))."""
    ids = as_map(bridge.get("external_ids"))
    zones = (str(value) for key, value in ids.items() if str(key).startswith("ct-zone-"))
    return frozenset(int(zone) for zone in zones if zone.isdecimal())


def is_owned(row: Row) -> bool:
    """Whether Plait made this row."""
    key, value = OWNED
    return as_map(row.get("external_ids")).get(key) == value


def _foreign_iface_id(row: Row | None) -> str | None:
    """Return the iface-id that another program wrote, or else its MAC; Plait's own are ids of ports."""
    if row is None or is_owned(row):
        return None
    ids = as_map(row.get("external_ids"))
    found = ids.get("iface-id", ids.get("attached-mac"))
    return None if found is None else str(found)


def _is_stale(row: Row, port: Row | None, mac: str | None) -> bool:
    """Whether a row is libvirt's, and its tap is gone or another machine's: see `stale_taps.py`."""
    if mac is None or as_map((port or {}).get("other_config")).get("transient") != "true":
        return False
    error = str(optional(row.get("error")) or "")
    if _int(row.get("ifindex")) == 0 or NO_DEVICE in error or _HAS_MASTER in error:
        return True
    return is_tap_of_other(str(optional(row.get("mac_in_use")) or ""), mac)


def _found_port(port: Row | None, mac: str | None, iface_id: str) -> str | None:
    id, _, tap = str(as_map((port or {}).get("external_ids")).get(FOUND_PORT, "")).partition(" ")
    return id if tap == f"{mac} {iface_id}" else None


def _recorded_ifindex(port: Row | None) -> int | None:
    text = str(as_map((port or {}).get("external_ids")).get(RECORDED_IFINDEX, ""))
    return int(text) if text.isdecimal() else None


def _has_met_peer(bfd_status: dict[str, str]) -> bool:
    """`flap_count` counts the changes of `forwarding`, which stays false for a peer with `cpath_down`."""
    return bfd_status.get("state") == "up" or bfd_status.get("flap_count", "0") != "0"


def _texts(value: Value | None) -> dict[str, str]:
    return {str(key): str(value) for key, value in as_map(value).items()}


def _uplink(value: object) -> tuple[str, str] | None:
    bridge, separator, physical = str(value or "").partition("/")
    return (bridge, physical) if separator else None


def _names(row: Row | None) -> Iterator[str]:
    if row is not None and "name" in row:
        yield str(row["name"])


def _refs(row: Row | None, column: str) -> frozenset[Any]:
    return as_set(None if row is None else row.get(column))


def _int(value: Value | None) -> int | None:
    found = optional(value)
    return found if isinstance(found, int) else None


def _put(rows: dict[Uuid, Row], uuid: Uuid, row: Row | None) -> None:
    if row is None:
        rows.pop(uuid, None)
    else:
        rows[uuid] = row


def _discard(groups: dict[str, set[Member]], key: str, member: Member) -> None:
    groups[key].discard(member)
    if not groups[key]:
        del groups[key]
