"""Packets that wait in the switch's pipeline for an unknown endpoint (`flows.py`).

    a paused packet --> its question --> the answer is in the view --> the switch has its flows --> resumed

Rule 1: packets of one question are resumed in the order of their arrival.
Rule 2: a packet without an answer is dropped, because rules would evaluate it without knowing its security
groups.

A packet is resumed only after the barrier: directly behind a bundle that the switch refuses, it would meet
rules without its groups. Packets that arrive after the flows may overtake those that wait. The kernel's
tracker reassembles fragments and forgets their size at a pause, so the agent splits the datagram again.

A packet waits inside the pipeline (`controller(pause)`), because reinjecting it would count, limit and
translate it twice.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.router_advertisements import Send
from plait.features.on_demand.flows import HINT_HEADER, decode_lookup_register, hint_actions
from plait.features.on_demand.inquiries import Inquiries, Locations
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.intent.lookup import names
from plait.model.entities import MIN_MTU_BYTES, Endpoint, LiveHost, Network
from plait.model.networks.lookups import LookupKind, Question
from plait.model.services import Service
from plait.model.view.view import View
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchUnavailable
from plait.net.ovs.vswitch.types import USERSPACE
from plait.protocols.unanswered import HELD_S
from plait.reach.api import Place
from plait.wire.conversation import decode_any
from plait.wire.errors import MalformedMessage
from plait.wire.fragment import in_fragments, may_fragment
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES
from plait.wire.openflow.packets import PacketIn

MAX_UNFOUND = 64
"""Hinted ports without an endpoint that are followed at a time; further hints are ignored."""

MAX_WAITING = 4096
"""Packets that wait at a time; further ones are dropped."""
_MIN_MTU_V6_BYTES = 1280


class Hints(Part):
    """Hints let the receiver's host look up a sender while the sender's host is still compiling.

    `senders_to` returns the ports whose packets wait for an endpoint.

        a packet waits for an endpoint in groups --that is read--> a hint with the sender's port, to its host
        a hint from a tunnel --> the port is followed

    A hint is a frame to a reserved MAC (`flows.py`), with a port's id. Only the port's record in
    `reach/` decides, so a hint that is lost costs time, and a forged one a watch.

    A hint with the whole record would save a read. But tunnels are not authenticated, so any machine on the
    underlay could then forge an endpoint's location.
    """

    def __init__(self, engine: Engine, locations: Locations, put_out: Send) -> None:
        self._view = engine.view
        self._locations = locations
        self.senders_to: Callable[[Endpoint], Iterable[str]] = lambda receiver: ()
        self._put_out = put_out
        self._due: asyncio.Queue[tuple[bytes, bytes]] = asyncio.Queue()
        self._unfound: set[Place] = set()
        locations.on_found = self._found

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.HINT: self.receive}

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await self._put_out(*await self._due.get())

    def receive(self, punted: Punted) -> None:
        """Follow the port of a hint. Raises MalformedMessage."""
        port = punted.frame[len(HINT_HEADER) :].rstrip(b"\0").decode(errors="replace")
        network = names.network_of_port(port)
        if network is None:
            raise MalformedMessage("hint", len(HINT_HEADER), "not a port id")
        followed = self._unfound & self._locations.used_at.keys()
        self._unfound = {place for place in followed if self._view.get(Endpoint, place[1]) is None}
        if len(self._unfound) < MAX_UNFOUND and self._locations.owns(network):
            self._unfound |= self._locations.use([(network, port)])

    async def followed(self) -> None:
        """Return when the hinted ports are read, so that their packets need no lookup."""
        await self._locations.read(self._unfound)

    def _found(self, receiver: Endpoint) -> None:
        network, host = self._view.get(Network, receiver.network), self._view.get(LiveHost, receiver.host)
        if receiver.groups and network is not None and host is not None and host.name != self._view.host:
            for sender in self.senders_to(receiver):
                self._due.put_nowait((HINT_HEADER + sender.encode(), hint_actions(network.vni, host.vtep)))


class _Paused(NamedTuple):
    connection: OpenFlowConnection
    packet: PacketIn
    ofport: int


class WaitingPackets(Part):
    """The paused packets. `resumed` and `dropped` count packets."""

    turn = Turn.PAUSED_PACKETS

    def __init__(self, engine: Engine, inquiries: Inquiries, hints: Hints) -> None:
        self._engine = engine
        self._inquiries = inquiries
        self._hints = hints
        self._waiting: dict[Question, list[_Paused]] = {}
        self._count = 0
        self._new: asyncio.Queue[Question] = asyncio.Queue()
        self._confirmed = asyncio.Event()
        self.resumed = 0
        self.dropped = 0
        hints.senders_to = self._senders_to

    def hold(self, connection: OpenFlowConnection, packet: PacketIn, punted: Punted) -> None:
        """Hold a paused packet until its question is answered."""
        question = question_of(self._engine.view, punted)
        if question is None or self._count >= MAX_WAITING:
            self.dropped += 1
            return
        if question not in self._waiting:
            self._new.put_nowait(question)
        frames = as_sent(self._engine.view, punted)
        paused = (_Paused(connection, replace(packet, data=each), punted.ofport) for each in frames)
        self._waiting.setdefault(question, []).extend(paused)
        self._count += len(frames)

    def _senders_to(self, receiver: Endpoint) -> set[str]:
        """Return the ports of this host whose packets wait for an endpoint."""
        subjects = (
            (LookupKind.MAC, receiver.mac),
            *((LookupKind.ADDRESS, address) for address in receiver.ips),
        )
        held = (self._waiting.get(Question(receiver.network, *subject), ()) for subject in subjects)
        ofports = {each.ofport for packets in held for each in packets}
        return {port for port in map(self._engine.view.port_at, ofports) if port is not None}

    def confirmed(self) -> None:
        """Continue with packets that waited for the switch to confirm flows."""
        if self._waiting:
            confirmed, self._confirmed = self._confirmed, asyncio.Event()
            confirmed.set()

    async def run(self) -> None:
        """Run for ever."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._release(await self._new.get()), name="waiting packets")

    async def _release(self, question: Question) -> None:
        is_answered = await self._wait_for_flows(question)
        packets = self._waiting.pop(question)
        self._count -= len(packets)
        if not is_answered:
            self.dropped += len(packets)
            return
        with suppress(SwitchUnavailable):
            for connection, packet, _ in packets:
                await connection.resume(packet)
                self.resumed += 1

    async def _wait_for_flows(self, question: Question) -> bool:
        """Return when the switch has the flows of the answer; False if there is none in time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HELD_S):
                await self._hints.followed()
                keys = await self._inquiries.answer(question)
                while keys and not all(map(self._engine.is_in_force, keys)):
                    await self._confirmed.wait()
                return keys is not None
        return False


def as_sent(view: View, punted: Punted) -> tuple[bytes, ...]:
    """Return a packet that waits, or its fragments if the kernel's connection tracker has reassembled them.

    The kernel fragments the packet again at the output, but not after a pause: it would drop the packet as
    too large.
    """
    here, frame = view.get(LiveHost, view.host), punted.frame
    if here is None or here.datapath == USERSPACE or not may_fragment(frame):
        return (frame,)
    sender = punted.sender(view)
    network = _network_with(view, punted.vni) if sender is None else view.get(Network, sender.network)
    mtu_bytes = None if network is None else view.mtu_bytes(network)
    if mtu_bytes is None or len(frame) <= ETHERNET_HEADER_BYTES + mtu_bytes:
        return (frame,)
    is_v6 = int.from_bytes(frame[12:14], "big") == ETH_IPV6
    return in_fragments(frame, _MIN_MTU_V6_BYTES if is_v6 else MIN_MTU_BYTES, secrets.randbits(16))


def question_of(view: View, punted: Punted) -> Question | None:
    """Return the question of a packet that waits; None if the packet or the view has no subject for it."""
    table, vni = decode_lookup_register(punted.question)
    if (asked_about := _network_with(view, vni)) is None:
        return None
    network = asked_about.id
    if table == Table.L2:
        return Question(network, LookupKind.MAC, punted.frame[:6].hex(":"))
    if table == Table.NEIGHBOUR:
        is_v6 = int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6
        hop = IPv6Address(punted.next_hop_v6) if is_v6 else IPv4Address(punted.next_hop)
        return Question(network, LookupKind.ADDRESS, str(hop))
    ends = decode_any(punted.frame)
    if ends.protocol.startswith("0x"):
        return None
    if table == Table.SERVICE:
        services = (each for each in view.members("services", network).values() if isinstance(each, Service))
        asked = (
            Question(network, LookupKind.SERVICE, each.id)
            for each in services
            if ends.destination in each.ips
        )
        return next(asked, None)
    return Question(
        network, LookupKind.ADDRESS, ends.source if table == Table.INGRESS_RULES else ends.destination
    )


def _network_with(view: View, vni: int) -> Network | None:
    return next((each for each in view.all(Network) if each.vni == vni), None)
