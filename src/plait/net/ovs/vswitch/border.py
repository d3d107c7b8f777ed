"""The tunnel port for plain VXLAN to racks and other clusters. Pure."""

from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import BORDER_PORT
from plait.wire.ovsdb.operations import Operation

BORDER_OFPORT = 65004
"""No tunnel of the cluster ever has this number, so none of their flows admits a packet from the border."""


def plan_border(index: SwitchIndex, bridge: str, address: str | None) -> list[Operation]:
    """Give the bridge the port, at a local address; None removes it."""
    existing, uuid = index.interfaces.get(BORDER_PORT), index.bridges[bridge][0]
    if address is None:
        if existing is None or existing.bridge != bridge or existing.port_uuid is None:
            return []
        return [*moved_ports(uuid, added=[], removed=[existing.port_uuid])]
    options = {"remote_ip": "flow", "key": "flow", "local_ip": address}
    row = {"name": BORDER_PORT, "type": "vxlan", "options": options}
    if existing is None:
        rows, added = new_ports([{**row, "external_ids": OWNED_IDS, "ofport_request": BORDER_OFPORT}])
        return [*rows, *moved_ports(uuid, added=added, removed=[])]
    return [] if (existing.type, existing.options) == ("vxlan", options) else [correction(row)]
