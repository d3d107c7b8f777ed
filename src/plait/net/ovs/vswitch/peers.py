"""Ports that monitor other hosts: a BFD session with each (RFC 5880), whose packets pass the flows.

    br-int --pb-1f2e3d4c5b == pw-1f2e3d4c5b-- br-int --flows (`apps/transport.py`)--> tunnel --> other host

Both ends of the pair are on our bridge: the session's packets come in again and need flows to be forwarded.
So a switch without its flows counts as dead for all others. No packet of an endpoint takes this path: groups
of flows watch the first port, and send by the port for all tunnels. Pure.
"""

import hashlib
from collections.abc import Iterator, Sequence
from typing import Any

from plait.model.numbers import Space
from plait.net.ovs.vswitch.index import PEER, SwitchIndex
from plait.net.ovs.vswitch.plan import OWNED_IDS, correction, moved_ports, new_ports
from plait.net.ovs.vswitch.types import Interface, PeerPort
from plait.wire.ovsdb.operations import Operation

PEER_NUMBERS = Space(60001, 63999)
"""Their OpenFlow port numbers: beyond those of endpoints, below those of uplinks and tunnels."""


def plan_peers(index: SwitchIndex, bridge: str, peers: Sequence[PeerPort]) -> list[Operation]:
    """Make these the bridge's monitoring ports; an existing one keeps its session, and its number."""
    if bridge not in index.bridges or not (peers or index.peers):
        return []
    existing = {each.name: each for each in index.owned(index.peers, bridge)}
    wanted = {str(row["name"]): row for peer in peers for row in _ends(bridge, peer)}
    # A foreign interface of that name stays; Open vSwitch could have only one of the two.
    missing = [name for name in wanted if name not in index.interfaces]
    taken = index.taken_ofports(bridge)
    rows: list[dict[str, Any]] = []
    number: int | None = None
    for name in missing:
        number = PEER_NUMBERS.after(number, taken)
        if number is None:
            break  # 1,999 hosts are watched; the state of further ones is unknown.
        rows.append({**wanted[name], "ofport_request": number})
    made, ports = new_ports(rows)
    corrections = [
        correction(row)
        for name, row in wanted.items()
        if name in existing and not _is_right(existing[name], row)
    ]
    removed = [each.port_uuid for name, each in existing.items() if name not in wanted and each.port_uuid]
    return [*corrections, *made, *moved_ports(index.bridges[bridge][0], added=ports, removed=removed)]


def peer_ofports(index: SwitchIndex, bridge: str) -> dict[str, tuple[int, int]]:
    """Host -> OpenFlow port numbers: of the end with the session, and of the one its packets return by."""
    found = {}
    for each in _sessions(index, bridge):
        way = index.interfaces.get(each.options.get("peer", ""))
        if each.peer and each.ofport and way is not None and way.ofport and way.is_attached:
            found[each.peer] = each.ofport, way.ofport
    return found


def peers_up(index: SwitchIndex, bridge: str) -> frozenset[str]:
    """Return the hosts whose session is up."""
    return frozenset(each.peer for each in _sessions(index, bridge) if each.peer and each.is_forwarding)


def peers_met(index: SwitchIndex, bridge: str) -> frozenset[str]:
    """Return the hosts that have answered in their present session."""
    return frozenset(each.peer for each in _sessions(index, bridge) if each.peer and each.has_met_peer)


def _sessions(index: SwitchIndex, bridge: str) -> Iterator[Interface]:
    return (each for each in index.owned(index.peers, bridge) if each.bfd and each.is_attached)


def _ends(bridge: str, peer: PeerPort) -> tuple[dict[str, Any], dict[str, Any]]:
    """The rows of both Interfaces: first the one that has the session."""
    digest = hashlib.sha256(f"{bridge} {peer.host}".encode()).hexdigest()[:10]
    session, way = f"pb-{digest}", f"pw-{digest}"
    interval = str(peer.interval_ms)
    # The other host receives this in the session, which continues, and treats this host as down.
    state = {} if peer.leads_out else {"cpath_down": "true"}
    bfd = {"enable": "true", "min_tx": interval, "min_rx": interval, **state}
    patch = {"type": "patch", "external_ids": {**OWNED_IDS, PEER: peer.host}}
    return (
        {**patch, "name": session, "options": {"peer": way}, "bfd": bfd},
        {**patch, "name": way, "options": {"peer": session}, "bfd": {}},
    )


def _is_right(existing: Interface, row: dict[str, Any]) -> bool:
    return (existing.type, existing.options, existing.bfd) == (row["type"], row["options"], row["bfd"])
