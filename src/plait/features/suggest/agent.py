"""The agent's report of connections between the services of one application that no rule allows.

    a group's default drops a packet --meter--> its two ports --> their services --> report/<host>/drops
    the resolver refuses a name --sample--> its port --> its container ------------^

Rule 1: without a drop there is no timer, no read and no write.
Rule 2: a drop that goes on is written again once in `REPEAT_S`, and no flood causes more than one write in
`PAUSE_S`.
Rule 3: a drop is only a hint, so one that meets an unavailable store is not kept.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.features.dns.resolver.outside_answers import RefusedName
from plait.features.observe.packets import EndpointIndex
from plait.features.suggest.records import MAX_DROPS, REPORT, D, Drop, DropEnd, HostDrops, Refusal, latest
from plait.flows.punt import Punt
from plait.intent.lookup.names import record_key
from plait.model.codec import encode
from plait.model.entities import Port
from plait.model.security.domains import is_host_name
from plait.model.view.view import View
from plait.store.api import Put, Store, StoreError
from plait.store.reads import as_read, read_all, readable
from plait.wire.conversation import decode_conversation
from plait.wire.internet import ECHO_REQUEST, ECHO_REQUEST_V6, TCP_ACK, TCP_SYN

PAUSE_S, REPEAT_S = 5.0, 600.0


class _Packet(NamedTuple):
    vni: int
    source: str
    destination: str
    protocol: str
    number: int


class DropReport(Part):
    """Writes this host's report."""

    only_observes = True

    def __init__(self, view: View, store: Store) -> None:
        self._view = view
        self._store = store
        self._packets: set[_Packet] = set()
        self._refusals: tuple[Refusal, ...] = ()
        self._has_packets = asyncio.Event()
        self._may_write = False

    def allow_writes(self, is_allowed: bool) -> None:
        self._may_write = is_allowed

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.DROPPED: self._receive}

    def _receive(self, punted: Punted) -> None:
        headers = decode_conversation(punted.frame)
        protocol = headers.protocol.replace("icmpv6", "icmp")
        is_opening = {
            "tcp": headers.tcp_flags & (TCP_SYN | TCP_ACK) == TCP_SYN,
            "icmp": headers.icmp_type in (ECHO_REQUEST, ECHO_REQUEST_V6),
        }.get(protocol, bool(headers.destination_port))
        if is_opening and self._may_write and len(self._packets) < 2 * MAX_DROPS:
            number = headers.destination_port or 0
            self._packets.add(_Packet(punted.vni, headers.source, headers.destination, protocol, number))
            self._has_packets.set()

    def receive_refusal(self, refused: RefusedName) -> None:
        """Report a container's query, unless it is for an address, or for no name that a rule can have."""
        port, name = self._view.get(Port, refused.port), refused.name
        if not (self._may_write and port and port.workload and port.ips):
            return
        if is_host_name(name) and not name.endswith(".arpa"):
            source, now = DropEnd(port.workload, port.network, port.ips[0], port.labelled), time.time()
            refusal = Refusal(project=port.project, source=source, name=name, last=now)
            self._refusals = latest((refusal, *self._refusals), now)
            self._has_packets.set()

    async def run(self) -> None:
        """Run for ever."""
        while await self._has_packets.wait():
            self._has_packets.clear()
            packets, self._packets = self._packets, set()
            refusals, self._refusals, now = self._refusals, (), time.time()
            with suppress(StoreError):
                if (drops := await self._within_applications(packets, now)) or refusals:
                    await self._write(drops, refusals, now)
            await asyncio.sleep(PAUSE_S)

    async def _within_applications(self, packets: Iterable[_Packet], now: float) -> list[Drop]:
        """Other hosts don't announce the services of their ports, so these ports are read."""
        index = EndpointIndex(self._view)
        ends = {
            packet: (sender, receiver)
            for packet in packets
            if (sender := index.holder(packet.vni, packet.source))
            and (receiver := index.holder(packet.vni, packet.destination))
        }
        ports = {id: self._view.get(Port, id) for pair in ends.values() for id in pair}
        if elsewhere := [key for id, port in ports.items() if not port and (key := record_key(Port, id))]:
            ports |= {port.id: port for port in readable(Port, await read_all(self._store, elsewhere))}
        drops = (_drop(packet, ports[one], ports[other], now) for packet, (one, other) in ends.items())
        return [drop for drop in drops if drop is not None]

    async def _write(self, drops: Sequence[Drop], refusals: Sequence[Refusal], now: float) -> None:
        host = self._view.host
        key = REPORT.key(host)
        items = (await self._store.get([key])).items
        stored = next(readable(HostDrops, items), HostDrops(host=host))
        if _has_news(drops, stored.drops, now) or _has_news(refusals, stored.refusals, now):
            report = HostDrops(
                host=host,
                drops=latest((*drops, *stored.drops), now),
                refusals=latest((*refusals, *stored.refusals), now),
            )
            await self._store.commit([as_read(items, key)], [Put(key, encode(report))])


def _has_news(drops: Iterable[D], stored: Iterable[D], now: float) -> bool:
    fresh = {drop.key for drop in stored if now - drop.last < REPEAT_S}
    return any(drop.key not in fresh for drop in drops)


def _drop(packet: _Packet, sender: Port | None, receiver: Port | None, now: float) -> Drop | None:
    if not (sender and sender.workload and sender.application and receiver and receiver.workload):
        return None
    if (sender.project, sender.application) != (receiver.project, receiver.application):
        return None
    return Drop(
        project=sender.project,
        source=DropEnd(sender.workload, sender.network, packet.source, sender.labelled),
        destination=DropEnd(receiver.workload, receiver.network, packet.destination, receiver.labelled),
        protocol=packet.protocol,
        number=packet.number,
        last=now,
    )


def parts(driver: Driver) -> Iterator[Part]:
    yield DropReport(driver.engine.view, driver.store)
