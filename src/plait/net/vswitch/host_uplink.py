"""Plans the switch's port of the host uplink: a device on our own bridge, at a fixed number. Pure."""

from collections.abc import Sequence

from plait.model.host_uplink import PHYSICAL
from plait.net.vswitch.index import UPLINK, SwitchIndex
from plait.net.vswitch.plan import OWNED_IDS, moved_ports, new_ports
from plait.net.vswitch.types import Interface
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
