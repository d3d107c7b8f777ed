"""Counts rules' decisions on packets that went past the switch, whose counters miss them.

    counted by kinds of connections --> the first packet of each, traced through the flows --> its rules

Kinds are connections from and to the same ends and port. They count for the rules of today.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address

from plait.agent.engine import Engine
from plait.flows import packet
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.trace import NotSimulated, Switch
from plait.model.entities import Port, Transport
from plait.model.view.lens import Lens
from plait.model.view.records import Uplinks
from plait.net.fastpath import entries
from plait.net.fastpath.entries import WIRE, Total, unmapped
from plait.wire.internet import PROTO_TCP

Kinds = Iterable[tuple[entries.Flow, int, Total]]
_SIZE_BYTES = 60
"""Small enough for every MTU."""
_Entrance = tuple[int, int, int]
"""An OpenFlow port, the MAC of the sender and a VNI."""


async def count_decisions(
    engine: Engine, kinds: Kinds, devices: Mapping[int, str], counters: Mapping[str, dict[str, int]]
) -> None:
    """Add packets and bytes to the `counters` of rules (ids). `devices`: ports (ids) by device index."""
    traced = [
        (entrance, flow, mac, total)
        for flow, mac, total in kinds
        if total.packets
        for entrance in _entrances(engine, flow, devices)
    ]
    if not traced:
        return
    compiler = engine.compiler
    rules = {key: entry.owner.id for key, entry in compiler.flows.items() if entry.owner.kind == "rule"}
    tunnels = {port for port, _, vni in (each[0] for each in traced) if vni}
    switch = Switch(
        [Flow(key, entry.instructions) for key, entry in compiler.flows.items()],
        [entry.group for entry in compiler.groups.values()],
        tunnels,
    )

    def count() -> None:
        for (ofport, source_mac, vni), flow, mac, total in traced:
            make = packet.tcp if flow.protocol == PROTO_TCP else packet.udp
            source, target = (str(ip_address(unmapped(each))) for each in (flow.source, flow.destination))
            port = int.from_bytes(flow.destination_port, "big")
            first = make(source_mac, mac, source, target, port, size_bytes=_SIZE_BYTES)
            try:
                steps = switch.trace(first, ofport, tun_id=vni).steps
            except NotSimulated:
                continue
            for id in {rules[step.flow.key] for step in steps if step.flow and step.flow.key in rules}:
                if id in counters:
                    counters[id]["packets"] += total.packets
                    counters[id]["bytes"] += total.size

    await asyncio.to_thread(count)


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
