"""The foreign machines whose addresses a shared router needs, and BGP does not announce.

NEIGHBOUR knows no MAC --> a probe to the foreign VTEPs, the packet waits --> ForeignNeighbour --> flow
                                                                          \\-> no reply --> ICMP error
"""

import asyncio
import random
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.router_advertisements import Send
from plait.features.border.flows import request_flood_actions
from plait.features.border.model import ForeignNeighbour
from plait.features.border.view import network_with_vni, probe_mac, stretching_routers
from plait.flows.address_numbers import link_local_address, mac_number
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, ROUTER
from plait.model.view.lens import Lens
from plait.model.view.records import Change
from plait.protocols.neighbours import (
    Forgotten,
    Learned,
    Neighbours,
    Output,
    Pass,
    SendQuery,
    Unreachable,
    Where,
)
from plait.runtime.tasks import wait_until
from plait.wire.errors import MalformedMessage
from plait.wire.icmp import IcmpError, icmp_error
from plait.wire.internet import ETH_IPV6
from plait.wire.offender import offender
from plait.wire.openflow.actions import resubmit, set_field
from plait.wire.resolution import Sender, decode_answer, encode_question


class ForeignNeighbours(Part):
    """Resolves such addresses, and confirms them for as long as they answer."""

    def __init__(self, engine: Engine, send: Send) -> None:
        self._engine = engine
        self._send = send
        self._neighbours = Neighbours(random.uniform)
        self._wake = asyncio.Event()

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.FOREIGN_HOP: self._hold, Punt.FOREIGN_CLAIM: self._receive_answer}

    def _hold(self, punted: Punted) -> None:
        if (network := network_with_vni(self._engine.view, punted.vni)) is not None:
            is_v6 = int.from_bytes(punted.frame[12:14]) == ETH_IPV6
            where = Where(
                network.id, str(IPv6Address(punted.next_hop_v6) if is_v6 else IPv4Address(punted.next_hop))
            )
            self._neighbours.missing(where, self._prober(where), punted.frame, monotonic())
            self._wake.set()

    def _receive_answer(self, punted: Punted) -> None:
        if (network := network_with_vni(self._engine.view, punted.vni)) is not None:
            with suppress(MalformedMessage):  # An ordinary request.
                self._neighbours.receive_answer(network.id, decode_answer(punted.frame), monotonic())
                self._wake.set()

    async def run(self) -> None:
        await self._engine.gate.opened()
        for known in self._engine.view.all(ForeignNeighbour):
            self._neighbours.recall(Where(known.network, known.address), known.mac, monotonic())
        while True:
            self._wake.clear()
            self._neighbours.confirm({}, monotonic())
            self._neighbours.tick(monotonic())
            for output in self._neighbours.take_output():
                await self._apply(output)
            await wait_until(self._wake, self._neighbours.next_deadline())

    async def _apply(self, output: Output) -> None:
        lens, where = Lens(self._engine.view), output.where
        network = lens.network(where.network) if stretching_routers(lens, where.network) else None
        match output:
            case Learned(mac=mac):
                self._engine.change(
                    [Change(ForeignNeighbour, "/".join(where), ForeignNeighbour(*where, mac))]
                )
            case Forgotten():
                self._engine.change([Change(ForeignNeighbour, "/".join(where), None)])
            case SendQuery(mac=mac) if network is not None:
                probe = encode_question(self._prober(where), where.address, to_mac=mac)
                await self._send(
                    probe, _to_mac(network.vni, mac) if mac else request_flood_actions(lens, network.id)
                )
            case Pass(mac=mac, frame=frame) if network is not None:
                await self._send(frame, _to_mac(network.vni, mac))
            # If an endpoint has replied instead, `agent/punts/next_hops.py` has delivered the packet.
            case Unreachable(frame=frame) if self._engine.view.endpoint_at(*where) is None:
                with suppress(MalformedMessage):
                    await self._send_error(lens, where, frame)

    async def _send_error(self, lens: Lens, where: Where, frame: bytes) -> None:
        """The packet was routed, so its source MAC names the router's interface."""
        if (about := offender(frame)) is None:
            return
        for interface in lens.interfaces_on(where.network):
            source, router = ip_address(interface.address).packed, lens.router(interface.router)
            if router and (interface.mac, len(source)) == (about.source_mac.hex(":"), len(about.source)):
                mac = about.source_mac
                error = icmp_error(IcmpError.NO_HOST, about, source_mac=mac, source=source, to_mac=mac)
                await self._send(error, ROUTER.set(router.vni) + resubmit(Table.ROUTE))
                return

    def _prober(self, where: Where) -> Sender:
        mac = probe_mac(self._engine.view.host, where.network)
        return Sender(mac, link_local_address(mac) if ":" in where.address else "0.0.0.0")


def _to_mac(vni: int, mac: str) -> bytes:
    return NETWORK.set(vni) + set_field("eth_dst", mac_number(mac)) + resubmit(Table.L2)
