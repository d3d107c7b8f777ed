"""Which port a hypervisor's tap gets by its MAC. Pure.

Rule 1: only the id and the MAC that the hypervisor wrote count, and no frame of the guest.
Rule 2: a port's id with that port's MAC wins.
Rule 3: a MAC that several ports have binds nothing, and unbinds nothing.
Rule 4: ports of containers and of Neutron are never found, and Nova's taps find none: tenants choose MACs.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from plait.model.compose.applications import project_option
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.networks.libvirt import admits, port_in
from plait.net.ovs.vswitch.types import Interface

_OF_NEUTRON = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Match(NamedTuple):
    """`port`: the id that the MAC gives; None: the tap's own id counts, if it names a port."""

    port: str | None = None
    fault: Fault | None = None


def is_of_nova(tap: Interface) -> bool:
    """Nova names a device after Neutron's UUID, behind three letters such as `tap`."""
    return _OF_NEUTRON.fullmatch(id := tap.foreign_id or "") is not None and tap.name[3:] == id[:11]


def match(tap: Interface, named: Port | None, holders: Sequence[Port]) -> Match:
    """`named`: the port whose UUID the tap has. `holders`: all ports with its MAC."""
    mac, pasted = tap.attached_mac, port_in(tap.foreign_id or "")
    if is_of_nova(tap) or any((pasted or tap.foreign_id) in (port.id, port.name) for port in holders):
        return Match()
    if named is not None and admits(named, mac):  # It works as it is, so no other network may take it.
        holders = [port for port in holders if port.network == named.network]
    free = [port.id for port in holders if _is_for_machines(port)]
    if len(holders) > 1:
        ports = ", ".join(sorted(f"{port.project}/{port.name}" for port in holders))
        fault = fault_kinds.MAC_TWICE(device=tap.name, machine=describe(tap), mac=mac, ports=ports)
        return Match(tap.found_port if tap.found_port in free else None, fault)
    if free:
        return Match(free[0])
    if named is not None:
        return Match(fault=None if admits(named, mac) else other_mac(tap, named, subject=tap.name))
    if pasted is not None:  # `Arrivals` reports a deleted port.
        return Match()
    if holders:
        reason = f"has the MAC {mac} of port {holders[0].name!r}, which belongs to another endpoint"
        return Match(fault=without_port(tap, reason).with_remedy("give the machine another MAC, and a port"))
    return Match(fault=without_port(tap, f"has the MAC {mac}, which no port has"))


def describe(tap: Interface) -> str:
    """Return the tap's machine for a report. `virsh` takes that UUID in place of a name."""
    return f"{f'machine {tap.machine}' if tap.machine else 'the machine'} at device {tap.name}"


def other_mac(tap: Interface, port: Port, *, subject: str) -> Fault:
    """`subject`: the port's id if the tap is the port's, because `plait why` then blames it."""
    return fault_kinds.TAP_MAC(
        id=subject,
        machine=describe(tap),
        port=port.name,
        mac=port.mac,
        found=tap.attached_mac,
        options=project_option(port.project),
    )


def without_port(tap: Interface, reason: str) -> Fault:
    mac = tap.attached_mac or "MAC"
    return fault_kinds.TAP_WITHOUT_PORT(device=tap.name, machine=describe(tap), reason=reason, mac=mac)


def _is_for_machines(port: Port) -> bool:
    has_endpoint = port.device or port.parent or port.of_device or port.is_bare_metal or port.is_auxiliary
    is_of_container = port.namespace or port.workload or port.pod
    is_of_neutron = port.tenant is not None or _OF_NEUTRON.fullmatch(port.name)
    return not (has_endpoint or port.has_patch_ports or is_of_container or is_of_neutron)
