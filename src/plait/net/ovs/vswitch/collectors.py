"""Ports for the tunnels to collectors, one for each address and key. Pure.

No flow takes packets from them. Their key is fixed, so they take none from the tunnels of networks either.
"""

import hashlib
from collections.abc import Collection
from typing import Any

from plait.model.numbers import Space
from plait.model.underlay.collectors import Collector, Encapsulation
from plait.net.ovs.vswitch.index import COLLECTOR, SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import Interface
from plait.wire.ovsdb.operations import Operation

COLLECTOR_NUMBERS = Space(49001, 50000)
"""Their OpenFlow port numbers: beyond those of endpoints, below those of VLANs."""


def plan_collectors(index: SwitchIndex, bridge: str, collectors: Collection[Collector]) -> list[Operation]:
    """Make these the bridge's ports to collectors; an existing one keeps its number."""
    if not (collectors or index.collectors):
        return []
    existing = {each.name: each for each in index.owned(index.collectors, bridge)}
    wanted = {str(row["name"]): row for row in map(_row, sorted(collectors))}
    taken = index.taken_ofports(bridge)
    operations: list[Operation] = []
    missing: list[dict[str, Any]] = []
    for name, row in wanted.items():
        if name in existing and (existing[name].type, existing[name].options) != (
            row["type"],
            row["options"],
        ):
            operations.append(correction(row))
        elif name not in index.interfaces and (number := COLLECTOR_NUMBERS.after(None, taken)) is not None:
            missing.append({**row, "ofport_request": number})
            taken.add(number)
    rows, added = new_ports(missing)
    removed = [each.port_uuid for name, each in existing.items() if name not in wanted and each.port_uuid]
    return [*operations, *rows, *moved_ports(index.bridges[bridge][0], added=added, removed=removed)]


def collector_ports(index: SwitchIndex, bridge: str) -> dict[str, Interface]:
    """Return the bridge's ports to collectors, by `Collector.id`."""
    return {each.collector or "": each for each in index.owned(index.collectors, bridge)}


def _row(collector: Collector) -> dict[str, Any]:
    """Source: ovs-vswitchd.conf.db(5), Tunnel Options."""
    kind, address, port, key = collector
    options = {"remote_ip": address, "key": str(key)}
    if kind is Encapsulation.ERSPAN:
        options |= {"erspan_ver": "1", "erspan_idx": "0"}
    elif kind is Encapsulation.VXLAN:
        options |= {"dst_port": str(port)}
    return {
        "name": f"pc-{hashlib.sha256(collector.id.encode()).hexdigest()[:10]}",
        "type": f"ip6{kind}" if ":" in address and kind is not Encapsulation.VXLAN else str(kind),
        "options": options,
        "external_ids": {**OWNED_IDS, COLLECTOR: collector.id},
    }
