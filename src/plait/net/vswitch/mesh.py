"""Plans the bridge by which the userspace datapath's tunnels leave into the mesh. Pure."""

from collections.abc import Sequence

from plait.net.vswitch.index import SwitchIndex, is_owned
from plait.net.vswitch.plan import OWNED_IDS, moved_ports, new_ports
from plait.net.vswitch.types import USERSPACE, SwitchMisconfigured
from plait.wire.ovsdb.operations import Operation, insert, mutate
from plait.wire.ovsdb.values import NamedUuid


def plan_way_out(index: SwitchIndex, bridge: str, device: str | None, *, hwaddr: str) -> Sequence[Operation]:
    """Make `device` the only port of `bridge`, which switches like any other; None: it is to have none.

    A new bridge gets `hwaddr`, which stays when its port is exchanged. Raises SwitchMisconfigured.
    """
    new = [] if device is None else [{"name": device, "external_ids": OWNED_IDS}]
    if bridge not in index.bridges:
        rows, ports = new_ports([{"name": bridge, "type": "internal"}, *new])
        made = {
            "name": bridge,
            "datapath_type": USERSPACE,
            "fail_mode": "standalone",
            "ports": ports,
            "other_config": {"disable-in-band": "true", "hwaddr": hwaddr},
            "external_ids": OWNED_IDS,
        }
        added = mutate("Open_vSwitch", [], [("bridges", "insert", [NamedUuid("bridge")])])
        return [*rows, insert("Bridge", made, named="bridge"), added]
    uuid, row = index.bridges[bridge]
    if not is_owned(row):
        raise SwitchMisconfigured(
            f"bridge {bridge!r} was not created by Plait, which needs that name for encrypted tunnels: "
            f"ovs-vsctl del-br {bridge}"
        )
    others = [each for each in index.on_bridge(bridge) if each.name not in (bridge, device)]
    rows, ports = new_ports([] if device in index.interfaces else new)
    gone = [each.port_uuid for each in others if each.port_uuid is not None]
    return [*rows, *moved_ports(uuid, added=ports, removed=gone)]
