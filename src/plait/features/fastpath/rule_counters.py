"""Credit the packets that went past the switch to the rules that have allowed them."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address

from plait.agent.engine import Engine
from plait.apps.tunnel_senders import unchecked_match
from plait.features.fastpath.bpf import entries
from plait.features.fastpath.bpf.entries import WIRE, ClassTotal, ConnectionClass, unmapped
from plait.flows import packet
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.tables.admission import ClassifyTable
from plait.flows.trace import NotSimulated, Switch
from plait.flows.tracker import Tracker
from plait.flows.zones import nat_zone
from plait.model.entities import Port, Transport
from plait.model.view.lens import Lens
from plait.model.view.records import Uplinks
from plait.wire.internet import PROTO_TCP
from plait.wire.openflow.parsed import Nat

Kinds = Iterable[tuple[entries.Flow, ConnectionClass, ClassTotal]]
_SIZE_BYTES = 60
"""Small enough for every MTU."""
_Entrance = tuple[int, int, int]
"""An OpenFlow port, the MAC of the sender and a VNI."""


async def count_decisions(
    engine: Engine, kinds: Kinds, devices: Mapping[int, str], counters: Mapping[str, dict[str, int]]
) -> None:
    """Add the packets that went past the switch to the `counters` of rules. `devices`: ports by index.

        counted by kinds of connections --> the first packet of each, traced through the flows --> its rules

    Kinds are connections from and to the same ends and port. They count for the rules of today.
    """
    traced = [
        (entrance, flow, kind, total)
        for flow, kind, total in kinds
        if total.packets
        for entrance in _entrances(engine, flow, devices)
    ]
    if not traced:
        return
    compiler = engine.compiler
    rules = {key: entry.owner.id for key, entry in compiler.flows.items() if entry.owner.kind == "rule"}
    tunnels = {port for port, _, vni in (each[0] for each in traced) if vni}
    # The switch has accepted the senders of these tunnels, whose addresses are not counted.
    checks = {ClassifyTable.UNCHECKED_TUNNEL.key(unchecked_match(tunnel)) for tunnel in tunnels}
    flows = [(key, entry) for key, entry in compiler.flows.items() if key not in checks]
    switch = Switch(
        [Flow(key, entry.instructions) for key, entry in flows],
        [entry.group for entry in compiler.groups.values()],
        tunnels,
    )

    def count() -> None:
        for (ofport, source_mac, vni), flow, kind, total in traced:
            make = packet.tcp if flow.protocol == PROTO_TCP else packet.udp
            source, target = (str(ip_address(unmapped(each))) for each in (flow.source, flow.destination))
            port = int.from_bytes(flow.destination_port, "big")
            first = make(source_mac, kind.mac, source, target, port, size_bytes=_SIZE_BYTES)
            is_translated = (kind.backend, kind.backend_port) != (flow.destination, flow.destination_port)
            tracker = (
                _with_backend(first, ofport, kind) if is_translated and flow.at in devices else Tracker()
            )
            try:
                steps = switch.trace(first, ofport, tun_id=vni, tracker=tracker).steps
            except NotSimulated:
                continue
            for id in {rules[step.flow.key] for step in steps if step.flow and step.flow.key in rules}:
                if id in counters:
                    counters[id]["packets"] += total.packets
                    counters[id]["bytes"] += total.size

    await asyncio.to_thread(count)


def _with_backend(first: packet.Packet, ofport: int, kind: ConnectionClass) -> Tracker:
    """Return a tracker in which a port's connection to a service has its real backend, which rules judge."""
    tracker, backend, port = Tracker(), unmapped(kind.backend), int.from_bytes(kind.backend_port)
    nat = Nat(
        direction="dst",
        first=backend,
        last=backend,
        first_port=port,
        last_port=port,
        persistent=False,
        algorithm=None,
    )
    if connection := tracker.find(nat_zone(ofport), first.fields, commit=True, nat=nat).connection:
        connection.has_answer = True
    return tracker


def _entrances(engine: Engine, flow: entries.Flow, devices: Mapping[int, str]) -> Iterator[_Entrance]:
    """Yield where a flow comes in; from outside, every uplink, of which one lets it in."""
    view = engine.view
    if flow.at & WIRE:
        tunnel = Lens(view).tunnel(Transport.VXLAN)
        if tunnel is not None:
            yield tunnel, 0, flow.at & ~WIRE
    elif (port := view.get(Port, devices.get(flow.at, ""))) is not None:
        endpoint = view.endpoint(port.id)
        if endpoint is not None and endpoint.ofport is not None:
            yield endpoint.ofport, mac_number(port.mac), 0
    else:
        for _, ofport in (view.get(Uplinks, "") or Uplinks()).ofports:
            yield ofport, 0, 0
