"""Plans the OVSDB operations from the actual to the desired state. Pure; without a difference there is none.

Rule 1: interfaces without `external_ids:plait=owned` are never changed or removed, except by
`stale_taps.py`.
Rule 2: a batch is one transaction, for ovs-vswitchd goes through all its ports for every change it sees.

A port is removed and added again when its device has another `ifindex`, because `ovs-vswitchd` 3.1 goes on
reading a deleted veth of the same name without an error. One transaction for both would change nothing.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from plait.flows.zones import LAST_PORT
from plait.model import checks
from plait.model.numbers import Space
from plait.net.ovs.vswitch.index import FOUND_PORT, OWNED, RECORDED_IFINDEX, SwitchIndex, is_owned, ovn_zones
from plait.net.ovs.vswitch.subports import is_made, pair, subport_rows
from plait.net.ovs.vswitch.types import (
    AFXDP_MTU_BYTES,
    Interface,
    PlugFailure,
    PlugRequest,
    PortIo,
    SwitchConfig,
    SwitchMisconfigured,
)
from plait.wire.ovsdb.operations import Operation, insert, is_row, mutate, require, update
from plait.wire.ovsdb.replica import Row
from plait.wire.ovsdb.values import NamedUuid, Uuid, as_map, as_set, optional

PORT_NUMBERS = Space(1, LAST_PORT)
"""OpenFlow port numbers of endpoints. Open vSwitch allows requests up to 65279 (0xfeff)."""

OWNED_IDS = dict([OWNED])
"""The external_ids of all rows that Plait makes."""

_OPENFLOW = "OpenFlow14"


@dataclass(frozen=True, slots=True)
class PlugPlan:
    """The transaction for those requests that can be carried out, and why the others can't."""

    operations: tuple[Operation, ...]
    failures: tuple[PlugFailure, ...]


def plan_bridge(
    index: SwitchIndex, config: SwitchConfig, *, datapath_type: str, hwaddr: str
) -> list[Operation]:
    """Make the bridge as `config` wants it, on this type of datapath.

    A new bridge gets `hwaddr`: without a fixed address its datapath id changes whenever a port with a lower
    address joins. Raises SwitchMisconfigured.
    """
    if config.bridge not in index.bridges:
        _refuse_taken_name(index, config.bridge)
        return _new_bridge(index, config, datapath_type=datapath_type, hwaddr=hwaddr)
    uuid, row = index.bridges[config.bridge]
    refuse_foreign_bridge(index, config, row)
    return list(_bridge_corrections(uuid, row, datapath_type))


def plan_plug(index: SwitchIndex, bridge: str, requests: Sequence[PlugRequest]) -> PlugPlan:
    """Attach devices to the bridge, with the lowest port numbers that no interface has or requests.

    For a device that is attached already as that port, only the MTU and `io` are corrected; a new `io` opens
    the device again, under the same port number.
    """
    uuid = index.bridges[bridge][0]
    taken = index.taken_ofports(bridge)
    corrections: list[Operation] = []
    added: list[dict[str, Any]] = []
    removed: list[Uuid] = []
    failures: list[PlugFailure] = []
    number: int | None = None
    last: int | None = None
    seen: set[str] = set()
    for request in requests:
        reason = _refusal(index, bridge, request, seen)
        device = index.interfaces.get(request.device)
        if request.is_subport and reason is None and not is_made(index, request.port_id):
            removed += _port_uuids(list(pair(index, request.port_id)))
            device = None
        if reason is None and device is None:
            number = PORT_NUMBERS.after(last, taken)
            if number is None:
                reason = f"all {PORT_NUMBERS.size} OpenFlow port numbers of bridge {bridge!r} are in use"
        if reason is not None:
            failures.append(PlugFailure(request.port_id, request.device, reason))
            continue
        seen |= {request.device, request.port_id}
        if device is not None:
            corrections += _device_correction(device, request)
            continue
        last = number
        if request.is_subport and number is not None:
            added += subport_rows(request.port_id, number, OWNED_IDS)
            continue
        added.append(_endpoint_row(request, number))
        removed += _port_uuids(index.with_port_id(request.port_id, bridge))
    rows, ports = new_ports(added, indexes={request.device: request.ifindex for request in requests})
    moved = moved_ports(uuid, added=ports, removed=removed)
    return PlugPlan((*corrections, *rows, *moved), tuple(failures))


def plan_unplug(index: SwitchIndex, bridge: str, port_ids: Sequence[str]) -> list[Operation]:
    """Remove the interfaces that Plait made for these ports; foreign and unknown ones stay."""
    ours = {
        interface.name: interface
        for port_id in port_ids
        for interface in (*index.with_port_id(port_id, bridge), *pair(index, port_id))
        if interface.is_owned
    }
    if not ours:
        return []
    return moved_ports(index.bridges[bridge][0], added=[], removed=list(_port_uuids(list(ours.values()))))


def plan_records(interfaces: Sequence[Interface]) -> list[Operation]:
    """Record beside each port the index of its device, to detect later whether a new device took its name."""
    return [
        mutate("Port", is_row(interface.port_uuid), _record(interface))
        for interface in interfaces
        if interface.port_uuid is not None and interface.is_unrecorded
    ]


def plan_note(tap: Interface, port_id: str | None) -> list[Operation]:
    """Return the operation that notes the port which a tap's MAC has given it; None removes the note."""
    note = {} if port_id is None else {FOUND_PORT: f"{port_id} {tap.attached_mac} {tap.foreign_id}"}
    changes = ("external_ids", "delete", [FOUND_PORT]), ("external_ids", "insert", note)
    return [] if tap.port_uuid is None else [mutate("Port", is_row(tap.port_uuid), changes)]


def _record(interface: Interface) -> list[tuple[str, str, Any]]:
    return [
        ("external_ids", "delete", [RECORDED_IFINDEX]),
        ("external_ids", "insert", {RECORDED_IFINDEX: str(interface.ifindex)}),
    ]


def _refusal(index: SwitchIndex, bridge: str, request: PlugRequest, seen: set[str]) -> str | None:
    """Why this request can't be carried out; None if it can."""
    try:
        checks.device(request.device)
    except checks.Invalid as error:
        return str(error)
    if request.device in seen or request.port_id in seen:
        return f"device {request.device!r} or port {request.port_id!r} is in this batch twice"
    device = index.interfaces.get(request.device)
    if device is not None and not device.is_owned:
        return _refusal_of_interface(bridge, request, device)
    if request.io is PortIo.AFXDP and (request.mtu_bytes or 0) > AFXDP_MTU_BYTES:
        return (
            f"its MTU of {request.mtu_bytes} bytes is too large for AF_XDP, which carries {AFXDP_MTU_BYTES}: "
            f"choose port_io = packet, or a lower MTU of the underlay"
        )
    if device is not None:
        return _refusal_of_interface(bridge, request, device)
    other = index.bridge_of_port(request.device)
    if other is not None:
        return f"bridge {other!r} has a port (a bond?) named {request.device!r}: choose another device"
    for interface in index.with_port_id(request.port_id, bridge):
        if not interface.is_owned:
            return f"interface {interface.name!r}, not added by Plait, is this port already: remove it first"
    return None


def _refusal_of_interface(bridge: str, request: PlugRequest, device: Interface) -> str | None:
    name = device.name
    if device.bridge != bridge:
        bridge = str(device.bridge)
        return f"device {name!r} is on bridge {bridge!r}: remove it with ovs-vsctl del-port {bridge} {name}"
    if device.port_id == request.port_id:
        return None
    if not device.is_owned:
        return f"device {name!r} is on {bridge!r} for something else: ovs-vsctl del-port {bridge} {name}"
    return f"device {name!r} is port {device.port_id!r}: unplug that first"


def _refuse_taken_name(index: SwitchIndex, bridge: str) -> None:
    if bridge in index.interfaces or index.bridge_of_port(bridge) is not None:
        owner = index.bridge_of_port(bridge)
        raise SwitchMisconfigured(
            f"bridge {owner!r} has a port named {bridge!r}", "choose another bridge name"
        )


def refuse_foreign_bridge(index: SwitchIndex, config: SwitchConfig, row: Row) -> None:
    """Refuse a bridge that has another controller: each would remove the other's flows."""
    bridge = config.bridge
    if as_set(row.get("controller")) and not config.calls_pool:
        raise SwitchMisconfigured(
            f"bridge {bridge!r} has a controller, which would undo Plait's changes",
            f"ovs-vsctl del-controller {bridge}, or choose another bridge",
        )
    if ovn_zones(row):
        raise SwitchMisconfigured(
            f"bridge {bridge!r} is OVN's, which would undo Plait's changes",
            "choose another one (option "
            f"bridge); if OVN has been removed, ovs-vsctl clear bridge {bridge} external_ids",
        )
    tunnels = [each.name for each in index.on_bridge(bridge) if each.tunnel and not each.is_owned]
    if tunnels and not is_owned(row):
        raise SwitchMisconfigured(
            f"bridge {bridge!r} has tunnels of another network ({tunnels[0]})",
            f"choose another one (option bridge), or ovs-vsctl del-port {bridge} {tunnels[0]}",
        )


def _new_bridge(
    index: SwitchIndex, config: SwitchConfig, *, datapath_type: str, hwaddr: str
) -> list[Operation]:
    rows, ports = new_ports([{"name": config.bridge, "type": "internal"}])
    bridge = {
        "name": config.bridge,
        "datapath_type": datapath_type,
        "fail_mode": "secure",
        "ports": ports,
        "other_config": {"disable-in-band": "true", "hwaddr": hwaddr},
        "external_ids": OWNED_IDS,
    }
    created = [*rows, insert("Bridge", bridge, named="bridge")]
    if index.root is None:
        # As `ovs-vsctl init` does; `require` keeps two clients that do so at once from making two.
        root = {"bridges": [NamedUuid("bridge")]}
        return [require("Open_vSwitch", [], []), *created, insert("Open_vSwitch", root)]
    return [*created, mutate("Open_vSwitch", [], [("bridges", "insert", [NamedUuid("bridge")])])]


def _bridge_corrections(uuid: Uuid, row: Row, datapath_type: str) -> Iterator[Operation]:
    columns: dict[str, Any] = {}
    if (row.get("datapath_type") or "system") != datapath_type:
        columns["datapath_type"] = datapath_type
    if optional(row.get("fail_mode")) != "secure":
        columns["fail_mode"] = "secure"
    protocols = as_set(row.get("protocols"))
    if protocols and _OPENFLOW not in protocols:
        columns["protocols"] = protocols | {_OPENFLOW}
    other_config = as_map(row.get("other_config"))
    if other_config.get("disable-in-band") != "true":
        columns["other_config"] = {**other_config, "disable-in-band": "true"}
    if columns:
        yield update("Bridge", is_row(uuid), columns)


def _endpoint_row(request: PlugRequest, number: int | None) -> dict[str, Any]:
    row: dict[str, Any] = {
        "name": request.device,
        "ofport_request": number,
        "external_ids": {**OWNED_IDS, "iface-id": request.port_id},
    }
    if request.io.interface_type:
        row["type"] = request.io.interface_type
    return row if request.mtu_bytes is None else {**row, "mtu_request": request.mtu_bytes}


def _device_correction(interface: Interface, request: PlugRequest) -> Iterator[Operation]:
    if not interface.is_owned:
        return
    columns: dict[str, Any] = {}
    if interface.is_device and interface.io is not request.io:
        columns["type"] = request.io.interface_type
    if request.mtu_bytes is not None and interface.mtu_request != request.mtu_bytes:
        columns["mtu_request"] = request.mtu_bytes
    if columns:
        yield update("Interface", [("name", "==", interface.name)], columns)


def correction(row: dict[str, Any]) -> Operation:
    """Correct the Interface of that name to this row. A name itself is immutable."""
    columns = {column: value for column, value in row.items() if column != "name"}
    return update("Interface", [("name", "==", row["name"])], columns)


def new_ports(
    interfaces: Sequence[dict[str, Any]],
    vlans: Mapping[str, int] | None = None,
    *,
    indexes: Mapping[str, int | None] | None = None,
) -> tuple[list[Operation], list[NamedUuid]]:
    """Rows for ports of one interface each, and the ports' names within the transaction.

    `vlans`: those of access ports, by name. `indexes`: those of devices, see `plan_records`.
    """
    operations: list[Operation] = []
    for number, row in enumerate(interfaces):
        operations.append(insert("Interface", row, named=f"interface{number}"))
        port = {"name": row["name"], "interfaces": NamedUuid(f"interface{number}")}
        if vlans and row["name"] in vlans:
            port["tag"] = vlans[row["name"]]
        recorded = (
            {RECORDED_IFINDEX: str(indexes[row["name"]])} if indexes and indexes.get(row["name"]) else {}
        )
        operations.append(
            insert("Port", {**port, "external_ids": {**OWNED_IDS, **recorded}}, named=f"port{number}")
        )
    return operations, [NamedUuid(f"port{number}") for number in range(len(interfaces))]


def moved_ports(bridge: Uuid, *, added: Sequence[NamedUuid], removed: Sequence[Uuid]) -> list[Operation]:
    """Move ports into the bridge and out of it; ovsdb-server removes a port that is in no bridge."""
    changes: list[tuple[str, Sequence[str]]] = [("delete", removed), ("insert", added)]
    mutations = [("ports", mutator, ports) for mutator, ports in changes if ports]
    return [mutate("Bridge", is_row(bridge), mutations)] if mutations else []


def _port_uuids(interfaces: Sequence[Interface]) -> Iterator[Uuid]:
    return (interface.port_uuid for interface in interfaces if interface.port_uuid is not None)
