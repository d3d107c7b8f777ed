"""Plans the ports to the host itself, at fixed numbers: the host uplink, and the host's services. Pure."""

from collections.abc import Sequence
from typing import Any

from plait.flows.alias import SERVICES_OFPORT
from plait.model.routing.host_uplink import PHYSICAL
from plait.net.ovs.vswitch.index import UPLINK, SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import Interface
from plait.wire.ovsdb.operations import Operation

OFPORT = 64000
"""The number below those of the uplinks to physical networks."""


def host_uplink_ports(index: SwitchIndex, bridge: str) -> list[Interface]:
    """Return the bridge's ports of the host uplink: one, or none."""
    ends = (index.interfaces[name] for name in sorted(index.uplinks))
    return [each for each in ends if each.is_owned and each.uplink == (bridge, PHYSICAL)]


def plan_host_uplink(index: SwitchIndex, bridge: str, device: str | None) -> Sequence[Operation]:
    """Make `device` the port of the host uplink; None: there is to be none."""
    if bridge not in index.bridges:
        return ()
    ports = host_uplink_ports(index, bridge)
    removed = [each.port_uuid for each in ports if each.name != device and each.port_uuid is not None]
    row = {
        "name": device,
        "ofport_request": OFPORT,
        "external_ids": {**OWNED_IDS, UPLINK: f"{bridge}/{PHYSICAL}"},
    }
    rows, added = new_ports([] if device is None or device in index.interfaces else [row])
    return [*rows, *moved_ports(index.bridges[bridge][0], added=added, removed=removed)]


def plan_services(index: SwitchIndex, bridge: str, device: str | None) -> Sequence[Operation]:
    """Make `device` the bridge's port to the host's services, and no other; None: there is to be none.

    A device that another program has plugged in elsewhere stays there.
    """
    if bridge not in index.bridges:
        return ()
    existing = None if device is None else index.interfaces.get(device)
    removed = [
        interface.port_uuid
        for interface in index.owned(index.services, bridge)
        if interface.name != device and interface.port_uuid is not None
    ]
    added = [_row(device)] if device is not None and existing is None else []
    rows, ports = new_ports(added)
    operations = [*rows, *moved_ports(index.bridges[bridge][0], added=ports, removed=removed)]
    if device is None or existing is None or not existing.is_owned or existing.bridge != bridge:
        return operations
    if existing.ofport_request != SERVICES_OFPORT:
        operations.append(correction(_row(device)))
    return operations


def services_ofport(index: SwitchIndex, bridge: str, device: str | None) -> int | None:
    """Return the port's number; None while there is no port, or its device is gone."""
    found = None if device is None else index.interfaces.get(device)
    is_there = found is not None and found.bridge == bridge and found.is_owned and found.is_attached
    return found.ofport if found is not None and is_there else None


def _row(device: str) -> dict[str, Any]:
    ids = {**OWNED_IDS, "plait-role": "host services"}
    return {"name": device, "ofport_request": SERVICES_OFPORT, "external_ids": ids}
