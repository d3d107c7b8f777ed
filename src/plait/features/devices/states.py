"""The state of a device, from its port and from the reports of its hosts."""

import time
from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, get_args

from plait.diagnose.extension import ObjectOverview
from plait.features.devices.model import SESSION_S, Device, DeviceHost
from plait.features.devices.records import DEVICE, REPORT
from plait.intent.closing import named_groups
from plait.intent.lookup.known_hosts import older_agents
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.cluster.reachability import not_lost
from plait.model.compose.applications import project_option
from plait.model.entities import Port
from plait.model.health.faults import Fault, FaultKind
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import read_all, readable

Condition = Literal["connected", "idle", "expired", "down"]
"""`connected`: the last handshake is recent. `idle`: the device may connect. `down`: it can't."""
CONDITIONS: tuple[Condition, ...] = get_args(Condition)

_CHOOSE = "choose its hosts with 'plait device set {device} --host HOST'"
DAMAGED = FaultKind("device-damaged", "its port {damage}", "delete the device, and add it again")
MISPLACED = FaultKind("device-misplaced", "its port is on none of its hosts", _CHOOSE)
HOST_DELETED = FaultKind("device-host-deleted", "its host {host!r} was deleted", _CHOOSE)
OPEN = FaultKind(
    "device-open",
    "it is in no security group, so every endpoint of its networks can connect to it",
    "run 'plait device set {device} --no-groups', or give it a group with '--ingress allow'",
    is_warning=True,
)


class DeviceState(NamedTuple):
    """`reason`: why it is down. `fault`: a mistake in its records, which no agent reports."""

    device: Device
    port: Port | None
    condition: Condition
    reason: str
    fault: Fault | None
    shook_hands_at: int | None


async def read_reports(store: Store, hosts: Sequence[str]) -> dict[str, DeviceHost]:
    """Return the reports of those hosts that have one, by name."""
    return {
        each.host: each for each in readable(DeviceHost, await screened.read(store, map(REPORT.key, hosts)))
    }


async def read_states(store: Store, devices: Sequence[Device]) -> list[DeviceState]:
    """Return the state of each device."""
    found = await read_all(store, (keys.port(each.network, each.port) for each in devices))
    ports = {each.id: each for each in readable(Port, found)}
    hosts = sorted({host for each in devices for host in each.hosts})
    reports = await read_reports(store, hosts)
    known = await read_all(store, map(keys.inventory, hosts))
    living = not_lost(await screened.live_hosts(store))
    deleted = {each for each in hosts if keys.inventory(each) not in known and each not in living}
    statuses, now = await read_statuses(store, ports.values()), time.time()

    def state(device: Device) -> DeviceState:
        port = ports.get(device.port)
        last = max((each.handshakes.get(device.id, 0) for each in reports.values()), default=0)
        fault = _fault(device, port, deleted)
        reason = (
            str(fault)
            if port is None
            else _obstacle(port, reports) or not_ready(port, living, statuses.get(port.id))
        )
        condition: Condition = "down" if reason else "connected" if now - last < SESSION_S else "idle"
        if device.is_expired(now):
            condition, reason, fault = "expired", "", None
        return DeviceState(device, port, condition, reason or str(fault or ""), fault, last or None)

    return list(map(state, devices))


def _obstacle(port: Port, reports: Mapping[str, DeviceHost]) -> str:
    report = reports.get(port.host or "")
    return "" if report is None else report.problem and f"host {report.host!r}: {report.problem}"


def _fault(device: Device, port: Port | None, deleted: set[str]) -> Fault | None:
    if port is None:
        return DAMAGED(damage="is missing")
    if port.device != device.link:
        return DAMAGED(damage=f"has another interface than {device.link}")
    if lost := [each for each in device.addresses if each not in port.ips]:
        return DAMAGED(damage=f"no longer has {lost[0]}, which is in the client's file")
    if port.host not in device.hosts:
        return MISPLACED(device=_as_argument(device))
    gone = sorted(deleted.intersection(device.hosts))
    return HOST_DELETED(host=gone[0], device=_as_argument(device)) if gone else None


async def overviews(store: Store) -> tuple[ObjectOverview, ...]:
    """Return the devices that have a fault. Hosts report their own problems."""
    devices = list(readable(Device, (await store.snapshot(DEVICE.prefix)).items))
    states = await read_states(store, devices) if devices else []
    faults = {state.device: state.fault or _open(state) for state in states}
    if any(fault and fault.kind is OPEN for fault in faults.values()) and await older_agents(store):
        faults = {state.device: state.fault for state in states}
    return tuple(
        ObjectOverview(Device.kind, state.device.name, state.device.project, state.condition, (fault,))
        for state in states
        if (fault := faults[state.device])
    )


def _open(state: DeviceState) -> Fault | None:
    """Return the fault of a device that has no security group."""
    if state.port is None or state.condition == "expired" or named_groups(state.port):
        return None
    return OPEN(device=_as_argument(state.device))


def _as_argument(device: Device) -> str:
    return f"{device.name}{project_option(device.project)}"
