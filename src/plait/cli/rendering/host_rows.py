"""Hosts as rows."""

from typing import TypedDict

from plait.intent.cluster.host_states import HostState
from plait.intent.cluster.silent_hosts import utc_text
from plait.model.host_uplink import is_private


class HostRow(TypedDict):
    """A host. Most fields are empty while no agent runs there."""

    name: str
    state: str
    underlay: str | None
    underlay_mtu: int | None
    transports: list[str]
    tunnel_ports: dict[str, int]
    datapath: str | None
    fast_path: str | None
    encryption: str | None
    uplinks: list[str]
    outside: list[str]
    version: str | None
    controller: str | None
    lacks: list[str]
    health: dict[str, str]
    silent_since: str | None
    labels: dict[str, str]


def host_row(state: HostState) -> HostRow:
    """A host with the state that its agent reports."""
    live, health = state.live, state.health
    exits = [fixed.address for exit in state.exits for fixed in exit.addresses]
    return {
        "name": state.host.name,
        "state": "alive" if state.alive else "dead",
        "underlay": live.vtep if live is not None else None,
        "underlay_mtu": live.underlay_mtu_bytes if live is not None else None,
        "transports": [str(each) for each in live.transports] if live is not None else [],
        "tunnel_ports": live.ports if live is not None else {},
        "datapath": live.datapath if live is not None else None,
        "fast_path": (live.fast_path or None) if live is not None else None,
        "encryption": (live.encryption or None) if live is not None else None,
        "uplinks": list(live.uplinks) if live is not None else [],
        "outside": [
            *(() if live is None else live.addresses),
            *(each for each in exits if not is_private(each)),
        ],
        "version": (live.version or None) if live is not None else None,
        "controller": state.controller,
        "lacks": list(state.agentless.lacks) if state.agentless is not None else [],
        "health": dict(health.components) if health is not None else {},
        "silent_since": utc_text(state.silent_since),
        "labels": state.host.labels,
    }
