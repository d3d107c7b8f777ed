"""Ports as rows, with the states that their hosts report."""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from plait.cli.rendering.rows import QosRow, qos_row
from plait.intent.cluster.silent_hosts import Silent, silent_among, since_text, utc_text
from plait.intent.policy.labels import labels
from plait.intent.ports.dhcp_options import option_text
from plait.intent.ports.port_status import parents_of, port_statuses
from plait.model.entities import Port, PortState, PortStatus
from plait.model.policy import CLOSED, PERSONAL
from plait.store.api import Reader

SILENT = "silent"
"""The state of a port whose host has reported none."""
UNKNOWN = "unknown"
"""The state of a port whose host has no running agent."""
STATES = (*PortState, SILENT, UNKNOWN)


class PortRow(TypedDict):
    """An endpoint's attachment to a network. `reason` explains a state that is not up."""

    name: str
    title: str | None
    id: str
    project: str
    network: str
    network_id: str
    addresses: list[str]
    mac: str
    host: str | None
    device: str | None
    parent: str | None
    vlan: int | None
    state: str
    reason: str | None
    last_state: str | None
    silent_since: str | None
    mtu: int | None
    took_ms: float | None
    sequence: int
    port_security: bool
    enabled: bool
    multicast: list[str]
    groups: list[str]
    address_pairs: list[str]
    hostname: str | None
    aliases: list[str]
    options: list[str]
    qos: QosRow | None


class PortDetails(PortRow):
    """A port with its uses. Only its own host has the counters `dropped` and `past_switch`."""

    floating: list[str]
    published: list[str]
    learned: list[str]
    notes: list[str]
    dropped: dict[str, Any] | None
    past_switch: dict[str, Any] | None


async def port_rows(store: Reader, ports: Sequence[Port], networks: Mapping[str, str]) -> list[PortRow]:
    """Return a row for each port; `networks` are names by id."""
    statuses = await port_statuses(store, ports)
    groups = await labels(store, {group for port in ports for group in port.groups})
    silent = await silent_among(store, {port.host for port in ports if port.host is not None})
    parents = await parents_of(store, ports)
    return [
        port_row(
            port,
            networks,
            statuses.get(port.id),
            groups,
            silent=silent,
            parent=parents.get(port.parent or ""),
        )
        for port in ports
    ]


def port_row(
    port: Port,
    networks: Mapping[str, str],
    status: PortStatus | None,
    groups: Mapping[str, str] | None = None,
    *,
    silent: Silent | None = None,
    parent: Port | None = None,
) -> PortRow:
    """A port with the state that its host reports; `networks` and `groups` are names by id.

    If the host's agent is `silent`, the state is unknown, and `last_state` is the one that it reported.
    """
    state = state_of(port, status)
    is_old = silent is not None and port.host in silent and state != SILENT
    return {
        "name": port.name,
        "title": port.title or None,
        "id": port.id,
        "project": port.project,
        "network": networks.get(port.network, port.network),
        "network_id": port.network,
        "addresses": list(port.ips),
        "mac": port.mac,
        "host": port.host,
        "device": port.device if parent is None else parent.device,
        "parent": port.parent if parent is None else parent.name,
        "vlan": port.vlan,
        "state": UNKNOWN if is_old else state,
        "reason": _reason(port, status, groups or {}, silent or {}),
        "last_state": state if is_old else None,
        "silent_since": utc_text((silent or {}).get(port.host or "")),
        "mtu": status.mtu_bytes if status is not None else None,
        "took_ms": status.took_ms if status is not None else None,
        "sequence": port.sequence,
        "port_security": port.security,
        "enabled": port.enabled,
        "multicast": list(port.multicast),
        "groups": [(groups or {}).get(id, id) for id in port.groups if not id.startswith(PERSONAL)],
        "address_pairs": [
            pair.prefix if pair.mac is None else f"{pair.prefix},{pair.mac}" for pair in port.address_pairs
        ],
        "hostname": port.hostname,
        "aliases": list(port.aliases),
        "options": [option_text(each) for each in port.dhcp_options],
        "qos": qos_row(port.qos),
    }


def _reason(port: Port, status: PortStatus | None, groups: Mapping[str, str], silent: Silent) -> str | None:
    """Return why no traffic passes, or why the state is unknown."""
    if port.host in silent:
        return f"the agent of host {port.host!r} has not reported{since_text(silent[port.host])}: start it"
    if CLOSED in (groups.get(id) for id in port.groups):
        return "closed, because its container's labels can't be followed: 'plait status' says why"
    return (status.reason or None) if status is not None else None


def state_of(port: Port, status: PortStatus | None) -> str:
    """Return the state that the port's host reports; one that an earlier host reported does not count."""
    if port.host is None:
        return PortState.DOWN.value
    return SILENT if status is None or status.sequence != port.sequence else status.state.value
