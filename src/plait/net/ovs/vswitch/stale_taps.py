"""Removes the rows that libvirt has left behind, as it does at a power cut. Pure.

libvirt marks its rows as transient, but Debian's units of Open vSwitch don't delete those at a boot. The next
guest gets the same tap name, even in another network, and the switch would attach that tap.

Rule 1: a row of libvirt's is stale if its tap is gone, or is another machine's. libvirt creates a tap and
sets its MAC before it writes the row, so the row of a running machine never is.
Rule 2: a stale row binds no port, even before it is removed (`index.py`).
Rule 3: libvirt uses an existing row again, whose error stays until ovs-vswitchd has applied that change. So
no row is removed while a change is pending, and the removal fails if one has been made meanwhile.
"""

from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.plan import moved_ports
from plait.wire.ovsdb.operations import Operation, is_row, require

_JUDGED_BY = ("external_ids", "ofport", "ifindex", "mac_in_use", "error")


def plan_stale_taps(index: SwitchIndex, bridge: str) -> list[Operation]:
    """Return the transaction that removes the bridge's stale rows."""
    root = {} if index.root is None else index.root[1]
    if (applied := root.get("cur_cfg", 0)) != root.get("next_cfg", 0):
        return []
    unchanged, removed = [require("Open_vSwitch", [], [{"next_cfg": applied}])], []
    for uuid, row in index.stale_rows():
        tap = index.interfaces[str(row["name"])]
        if tap.bridge == bridge and tap.port_uuid is not None:
            columns = {column: row.get(column, frozenset()) for column in _JUDGED_BY}
            unchanged.append(require("Interface", is_row(uuid), [columns]))
            removed.append(tap.port_uuid)
    return [*unchanged, *moved_ports(index.bridges[bridge][0], added=[], removed=removed)] if removed else []
