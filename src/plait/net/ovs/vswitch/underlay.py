"""The device by which tunnels leave the host, and the userspace datapath's bridge into the mesh."""

import ipaddress
from collections.abc import Sequence

from plait.model.messages import Message
from plait.net.ip import netlink
from plait.net.ovs.vswitch.index import SwitchIndex, is_owned
from plait.net.ovs.vswitch.plan import OWNED_IDS, moved_ports, new_ports
from plait.net.ovs.vswitch.types import (
    AFXDP_MTU_BYTES,
    GRE_OVER_IPV6,
    USERSPACE,
    BridgeInfo,
    Interface,
    PortIo,
    SwitchMisconfigured,
    Underlay,
    UnderlayUnusable,
)
from plait.wire.ovsdb.operations import Operation, insert, mutate
from plait.wire.ovsdb.values import NamedUuid

_WITHOUT_WIRE = ("internal", "patch", "vxlan", "geneve", "gre", GRE_OVER_IPV6)


def find_underlay(index: SwitchIndex, bridge: BridgeInfo, address: str) -> Underlay:
    """The device of this host that has `address`, with its MTU in bytes.

    On the userspace datapath that must be the internal port of a netdev bridge, since tunnels leave only
    through one; the MTU is then the lowest of the bridge and its ports. Raises UnderlayUnusable.
    """
    try:
        version = ipaddress.ip_address(address).version
        device = netlink.device_with_address(address)
        if device is None:
            raise UnderlayUnusable(
                address, Message("no device of this host has it", "add it, or choose another")
            )
        mtu_bytes = netlink.device_mtu_bytes(device)
    except ValueError:
        reason = Message("not an IP address", "write one like 192.0.2.1 or 2001:db8::1")
        raise UnderlayUnusable(address, reason) from None
    except OSError as error:
        raise UnderlayUnusable(address, f"the kernel does not report its device: {error}") from None
    if bridge.datapath_type != USERSPACE:
        return Underlay(address, device, mtu_bytes, version)
    ports = _userspace_ports(index, address, device)
    mtus = [port.mtu_bytes for port in ports if port.mtu_bytes and port.type not in _WITHOUT_WIRE]
    links = tuple(port.name for port in ports if port.is_device and port.io is PortIo.PACKET)
    return Underlay(address, device, min([mtu_bytes, *mtus]), version, links)


def _userspace_ports(index: SwitchIndex, address: str, device: str) -> list[Interface]:
    """Return the ports of the bridge that has the address."""
    interface = index.interfaces.get(device)
    if interface is None or interface.bridge is None or interface.type != "internal":
        raise UnderlayUnusable(
            address,
            Message(
                f"it is on device {device!r}, and the userspace datapath sends tunnels only from its bridges",
                "on the console, run ovs-vsctl --may-exist add-br br-ex -- set bridge br-ex "
                f"datapath_type=netdev other_config:hwaddr=$(cat /sys/class/net/{device}/address) -- "
                f"add-port br-ex {device}, then set br-ex up, and move the address and its routes there",
            ),
        )
    info = index.bridge_info(interface.bridge)
    if info is None or info.datapath_type != USERSPACE:
        kind = "does not run" if info is None else f"is on the {info.datapath_type} datapath"
        raise UnderlayUnusable(
            address,
            Message(
                f"it is on bridge {interface.bridge!r}, which {kind}",
                f"ovs-vsctl set bridge {interface.bridge} datapath_type=netdev",
            ),
        )
    ports = list(index.on_bridge(interface.bridge))
    for port in ports:
        if port.io is PortIo.AFXDP and (port.mtu_bytes or 0) > AFXDP_MTU_BYTES:
            raise UnderlayUnusable(
                address,
                Message(
                    f"{port.name!r} is read by AF_XDP, which carries {AFXDP_MTU_BYTES} bytes, and its MTU is "
                    f"{port.mtu_bytes}",
                    f"ip link set {port.name} mtu {AFXDP_MTU_BYTES}, "
                    f"or ovs-vsctl set interface {port.name} type=system",
                ),
            )
    return ports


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
            f"bridge {bridge!r} was not created by Plait, which needs that name for its tunnels",
            f"ovs-vsctl del-br {bridge}",
        )
    others = [each for each in index.on_bridge(bridge) if each.name not in (bridge, device)]
    rows, ports = new_ports([] if device in index.interfaces else new)
    gone = [each.port_uuid for each in others if each.port_uuid is not None]
    return [*rows, *moved_ports(uuid, added=ports, removed=gone)]
