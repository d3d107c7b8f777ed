"""Statuses of ports, as their hosts wrote them, and the reason why a port is not up."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from plait.intent.lookup import names
from plait.model.compose.applications import project_option
from plait.model.entities import LiveHost, Port, PortState, PortStatus
from plait.model.health.fault_kinds import START_HOST
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Reader, Store
from plait.store.reads import read_all, read_objects, readable, reported


async def port_statuses(store: Reader, ports: Sequence[Port]) -> dict[str, PortStatus]:
    """Return the latest status from each port's host, by port id; ignore those of an earlier `sequence`."""
    wanted = {keys.status(port.host, port.id): port for port in ports if port.host is not None}
    if len(wanted) > MAX_COMMIT_OPS:
        found = (await store.snapshot(keys.STATUSES)).items
    else:
        found = (await store.get(list(wanted))).items if wanted else {}
    statuses = {key: reported(PortStatus, key, found[key].value) for key in wanted if key in found}
    return {
        wanted[key].id: status
        for key, status in statuses.items()
        if status and status.sequence == wanted[key].sequence
    }


async def parents_of(store: Reader, ports: Sequence[Port]) -> dict[str, Port]:
    """Return the parents of those that are subports, by id."""
    ids = {port.parent for port in ports if port.parent is not None}
    wanted = [key for id in sorted(ids) if (key := names.record_key(Port, id)) is not None]
    return {parent.id: parent for parent in await read_objects(store, Port, wanted)}


async def read_statuses(store: Store, ports: Iterable[Port]) -> dict[str, PortStatus]:
    """Return the status that each port's host reports, by port id."""
    wanted = (keys.status(port.host, port.id) for port in ports if port.host is not None)
    found = await read_all(store, wanted)
    return {status.port: status for status in readable(PortStatus, found)}


def state_of(
    port: Port, status: PortStatus | None, *, has_agent: bool
) -> Literal["up", "down", "error", "silent", "unknown"]:
    """Return a port's state as users see it. `has_agent`: whether the agent of the port's host runs.

    A port is silent until its host has reported it; the report of an earlier host does not count. Its
    state is unknown if the agent that reported it has stopped.
    """
    if port.host is None:
        return "down"
    if status is None or status.sequence != port.sequence:
        return "silent"
    return status.state.value if has_agent else "unknown"


def not_ready(port: Port, hosts: Mapping[str, LiveHost], status: PortStatus | None) -> str:
    """Return the reason why a port is not up; "" when it is up. `hosts` are those that are alive."""
    if port.host is None:
        command = f"plait port set {port.name} --host HOST{project_option(port.project)}"
        return f"port {port.name!r} is on no host: '{command}' puts it on one"
    is_renamed = port.container_name not in (None, port.name)
    called = f"container {port.container_name!r}" if is_renamed else f"port {port.name!r}"
    if port.host not in hosts:
        return f"host {port.host!r} of {called} is not alive: {START_HOST}"
    if status is None or status.sequence != port.sequence:
        return f"{called} is not up: its host {port.host!r} has not reported it yet"
    if status.state is not PortState.UP:
        return f"{called} is {status.state} on host {port.host!r}: {status.reason}"
    return ""
