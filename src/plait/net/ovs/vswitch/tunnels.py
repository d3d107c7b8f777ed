"""Ports for tunnels, one for each transport and UDP port; flows set the remote address. Pure.

Open vSwitch sends to the UDP port at which it listens itself (options:dst_port, ovs-vswitchd.conf.db(5)), so
a second UDP port takes a second port of the switch.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from plait.flows.alias import SERVICES_OFPORT
from plait.model.entities import Transport
from plait.model.numbers import Space
from plait.model.underlay.tunnels import Tunnel
from plait.net.ovs.vswitch.index import SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import GRE_OVER_IPV6, KERNEL, Interface, SwitchMisconfigured, TunnelPort
from plait.wire.ovsdb.operations import Operation

STANDARD_NUMBERS = {Transport.VXLAN: 65001, Transport.GENEVE: 65002, Transport.GRE: 65003}
"""Fixed, so that flows into tunnels stay the same when the bridge is recreated."""

OTHER_NUMBERS = Space(SERVICES_OFPORT + 1, 65279)
"""The numbers of tunnels at other UDP ports; the last is the highest that Open vSwitch gives on request."""


def plan_tunnels(index: SwitchIndex, bridge: str, tunnels: Sequence[TunnelPort]) -> list[Operation]:
    """Make these the tunnels of the bridge; existing ones keep their numbers.

    Raises SwitchMisconfigured.
    """
    taken = index.taken_ofports(bridge)
    corrections: list[Operation] = []
    missing: list[dict[str, Any]] = []
    datapath_type = index.datapath_type(bridge)
    for tunnel in tunnels:
        row = _row(tunnel, datapath_type)
        existing = index.interfaces.get(tunnel.name)
        if existing is not None:
            _refuse_foreign(bridge, existing)
            corrections += _corrections(existing, row)
            continue
        transport, port = tunnel.tunnel
        is_standard = port == transport.standard_port
        number = STANDARD_NUMBERS[transport] if is_standard else OTHER_NUMBERS.after(None, taken)
        if number is not None:
            missing.append({**row, "external_ids": OWNED_IDS, "ofport_request": number})
            taken.add(number)
    rows, added = new_ports(missing)
    wanted = {each.name for each in tunnels}
    removed = [
        each.port_uuid
        for each in index.owned(index.tunnels, bridge)
        if each.name not in wanted and each.port_uuid
    ]
    return [*corrections, *rows, *moved_ports(index.bridges[bridge][0], added=added, removed=removed)]


def tunnel_ofports(index: SwitchIndex, bridge: str) -> dict[Tunnel, int]:
    """Return the OpenFlow port number of each tunnel that the switch has."""
    return {
        each.tunnel: each.ofport
        for each in index.owned(index.tunnels, bridge)
        if each.tunnel is not None and each.ofport is not None and each.is_attached
    }


def tunnel_problems(index: SwitchIndex, bridge: str) -> dict[Tunnel, str]:
    """Return why the switch can't have a tunnel that was asked for."""
    return {
        each.tunnel: each.error for each in index.owned(index.tunnels, bridge) if each.tunnel and each.error
    }


def rival_tunnels(index: SwitchIndex, bridge: str, address: str) -> dict[Tunnel, str]:
    """Return the tunnels that other bridges of this Open vSwitch have from `address`, and their bridges.

    A tunnel to one remote host receives all that this host sends, and one to all hosts nothing of it.
    """
    return {
        each.tunnel: each.bridge
        for each in (index.interfaces[name] for name in sorted(index.tunnels))
        if each.tunnel is not None and each.bridge is not None
        if each.bridge != bridge or not each.is_owned
        if each.options.get("local_ip", address) in (address, "flow")
    }


def _row(tunnel: TunnelPort, datapath_type: str) -> dict[str, Any]:
    kind = str(tunnel.tunnel.transport)
    # A Linux kernel has one kind of device for GRE over IPv4 and another for GRE over IPv6.
    if tunnel.tunnel.transport is Transport.GRE and ":" in tunnel.local_ip and datapath_type == KERNEL:
        kind = GRE_OVER_IPV6
    return {"name": tunnel.name, "type": kind, "options": tunnel.options}


def _corrections(existing: Interface, row: dict[str, Any]) -> Iterator[Operation]:
    if (existing.type, existing.options) != (row["type"], row["options"]):
        yield correction(row)


def _refuse_foreign(bridge: str, interface: Interface) -> None:
    if interface.bridge != bridge or not interface.is_owned:
        where = (
            f"bridge {interface.bridge!r} has an interface {interface.name!r} that Plait did not create there"
        )
        raise SwitchMisconfigured(where, f"ovs-vsctl del-port {interface.bridge} {interface.name}")
