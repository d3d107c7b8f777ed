"""Uplinks to physical networks: patch ports between our bridge and the one that has the device.

    br-int --pu-out-1f2e3d ... px-out-4c5b6a-- br-out --eth1-- the network
    br-int --pu-out-9a8b7c ... px-out-6d5e4f, VLAN 100 --/

Untagged frames have an uplink, and so has each VLAN. Their far ends are access ports: `br-out` adds and
removes the tags, and flows of our bridge see untagged frames only. That bridge belongs to the operator:
nothing of it is changed but for our ends there. All ends are marked with the bridge and the network that they
join, so that unwanted ones are found. Pure.
"""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from plait.model.messages import Message
from plait.model.numbers import Space, assign
from plait.net.ovs.vswitch.index import UPLINK, SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import Interface, UplinkPort
from plait.wire.ovsdb.operations import Operation, update
from plait.wire.ovsdb.values import NamedUuid, Uuid

FIRST_NUMBER = 64001
"""OpenFlow port number of the first uplink on our bridge: fixed, as those of tunnels are."""
NUMBERS_OF_VLANS = Space(50001, 60000)
"""Those of uplinks into VLANs: beyond those of endpoints, below those that monitor hosts."""


@dataclass(frozen=True, slots=True)
class UplinkPlan:
    """The operations, and by segment the reason why it can't have an uplink."""

    operations: tuple[Operation, ...]
    problems: dict[str, str]


@dataclass(frozen=True, slots=True)
class _End:
    """One end as it should be: `row` is that of its Interface, `vlan` that of its Port."""

    bridge: str
    row: dict[str, Any]
    vlan: int | None = None

    @property
    def name(self) -> str:
        return str(self.row["name"])


def plan_uplinks(
    index: SwitchIndex, bridge: str, uplinks: Sequence[UplinkPort], vlans: Sequence[UplinkPort] | None = ()
) -> UplinkPlan:
    """Make these the uplinks of our `bridge`; one that can't exist is left out, and removed if it existed.

    `vlans`: those into VLANs, which keep their numbers; None: they are not known yet, and existing ones stay.
    """
    if bridge not in index.bridges:
        return UplinkPlan((), {})
    problems: dict[str, str] = {}
    wanted: dict[str, _End] = {}
    numbered = [(uplink, number) for number, uplink in enumerate(uplinks, FIRST_NUMBER)]
    for uplink, number in (*numbered, *_numbered(index, bridge, vlans or ())):
        ends = _ends(bridge, uplink, number)
        reason = _refusal(index, bridge, uplink) or _taken_name(index, ends)
        if reason is not None:
            problems[uplink.segment] = reason
        else:
            wanted.update((end.name, end) for end in ends)
    kept = frozenset() if vlans is not None else frozenset(_of_vlans(index, bridge))
    return UplinkPlan(tuple(_operations(index, bridge, wanted, kept)), problems)


def _numbered(
    index: SwitchIndex, bridge: str, vlans: Sequence[UplinkPort]
) -> Iterator[tuple[UplinkPort, int]]:
    """The uplinks into VLANs with their OpenFlow port numbers; without one if there are too many."""
    current = {
        each.uplink[1]: each.ofport_request
        for each in _ours(index, bridge)
        if each.uplink is not None and each.ofport_request is not None
    }
    numbers = assign(NUMBERS_OF_VLANS, current, [each.segment for each in vlans])
    yield from ((each, numbers[each.segment]) for each in vlans if each.segment in numbers)


def _of_vlans(index: SwitchIndex, bridge: str) -> Iterator[str]:
    """The names of all ends of uplinks into VLANs."""
    for each in _ours(index, bridge):
        if each.uplink is not None and "/" in each.uplink[1]:
            yield each.name


def _operations(
    index: SwitchIndex, bridge: str, wanted: dict[str, _End], kept: frozenset[str]
) -> Iterator[Operation]:
    removed: dict[str, list[Uuid]] = {}
    for interface in _ours(index, bridge):
        if interface.name in kept:
            continue
        end = wanted.get(interface.name)
        if (end is None or end.bridge != interface.bridge) and interface.bridge and interface.port_uuid:
            removed.setdefault(interface.bridge, []).append(interface.port_uuid)
    missing = [end for name, end in wanted.items() if name not in index.interfaces]
    vlans = {end.name: end.vlan for end in missing if end.vlan is not None}
    rows, ports = new_ports([end.row for end in missing], vlans)
    added: dict[str, list[NamedUuid]] = {}
    for end, port in zip(missing, ports, strict=True):
        added.setdefault(end.bridge, []).append(port)
    for name, end in wanted.items():
        existing = index.interfaces.get(name)
        if existing is not None and not _is_right(existing, end):
            yield correction(end.row)
        if existing is not None and existing.vlan != end.vlan:
            yield update("Port", [("name", "==", name)], {"tag": end.vlan})
    yield from rows
    for each in dict.fromkeys((*removed, *added)):
        uuid = index.bridges[each][0]
        yield from moved_ports(uuid, added=added.get(each, []), removed=removed.get(each, []))


def _ours(index: SwitchIndex, bridge: str) -> Iterator[Interface]:
    """All ends of uplinks of our bridge, wherever they are."""
    for name in sorted(index.uplinks):
        interface = index.interfaces[name]
        is_patch = interface.is_owned and not interface.is_device
        if is_patch and interface.uplink is not None and interface.uplink[0] == bridge:
            yield interface


def _ends(bridge: str, uplink: UplinkPort, number: int) -> tuple[_End, _End]:
    near = _name("pu", uplink.segment, bridge)
    far = _name("px", uplink.segment, f"{bridge} {uplink.bridge}")
    ids = {**OWNED_IDS, UPLINK: f"{bridge}/{uplink.segment}"}
    patch = {"type": "patch", "external_ids": ids}
    return (
        _End(bridge, {**patch, "name": near, "options": {"peer": far}, "ofport_request": number}),
        _End(uplink.bridge, {**patch, "name": far, "options": {"peer": near}}, uplink.vlan or 0),
    )


def _name(prefix: str, segment: str, unique: str) -> str:
    """At most 15 characters (IFNAMSIZ); names of interfaces are unique in the whole of an Open vSwitch."""
    digest = hashlib.sha256(f"{unique} {segment}".encode()).hexdigest()
    return f"{prefix}-{segment.partition('/')[0][:5]}-{digest[:6]}"


def _is_right(existing: Interface, end: _End) -> bool:
    return (existing.type, existing.options, existing.ofport_request) == (
        "patch",
        end.row["options"],
        end.row.get("ofport_request"),
    )


def _refusal(index: SwitchIndex, bridge: str, uplink: UplinkPort) -> str | None:
    """Return why there can be no uplink to this bridge; None if there can."""
    if uplink.bridge not in index.bridges:
        return Message(
            f"bridge {uplink.bridge!r} does not exist",
            f"ovs-vsctl add-br {uplink.bridge} and add the "
            "physical network's device, or correct option bridge_mappings",
        )
    ours, theirs = index.datapath_type(bridge), index.datapath_type(uplink.bridge)
    if ours != theirs:
        return Message(
            f"bridge {uplink.bridge!r} is on the {theirs} datapath and {bridge!r} on {ours}, which can't "
            "exchange packets",
            f"ovs-vsctl set bridge {uplink.bridge} datapath_type={ours}",
        )
    return None


def _taken_name(index: SwitchIndex, ends: Sequence[_End]) -> str | None:
    for end in ends:
        existing = index.interfaces.get(end.name)
        if existing is None or (existing.is_owned and existing.bridge == end.bridge):
            continue
        if existing.is_owned:
            return f"{end.name!r} is on bridge {existing.bridge!r} and is taken from there"
        return Message(
            f"{end.name!r} on bridge {existing.bridge!r} was not created by Plait",
            f"ovs-vsctl del-port {existing.bridge} {end.name}",
        )
    return None
