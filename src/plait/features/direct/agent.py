"""This host on the link of its direct ranges: it announces its MAC there, and learns those of the gateways.

    options --> DirectHere --> ARP, ND out of the uplink --> the gateway's answer --> DirectHere

Other hosts take the MAC from this host's record and never resolve it. So it is announced periodically,
because a switch that has aged it out would flood endpoints' packets to all its ports.

The ranges have a MAC of their own, because frames to the host's MAC reach its kernel.

Connections with numbers: their first packets, the messages to other hosts, and their place in the view.

    packets and messages from the switch --> numbering.py --> DirectConnection --> flows
                                                   +--> messages and packets, once these are in force

Messages travel as packets of the switch, so the agent opens no socket.

With the host's MAC or address, the operator's bridge would need Plait's flows.
"""

import asyncio
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from time import monotonic
from typing import Literal

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import ConnectionPart, Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.punts.router_advertisements import Send
from plait.apps.catalogue import DIRECT_CONNECTIONS
from plait.compile import cookie, cookies_of
from plait.features.direct.flows import DirectUplink, connection_rewrites, local_uplink
from plait.features.direct.numbering import (
    SWEEP_S,
    Accept,
    DirectConnections,
    ForwardPacket,
    Offer,
    Refuse,
    SendMessage,
    StoreConnection,
    decode_message,
    encode_message,
)
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import packed
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.model.entities import LiveHost, Network
from plait.model.messages import Message
from plait.model.networks.segments import DirectLink
from plait.model.underlay.direct import MESSAGE_PORT, ConnectionEnds, DirectConnection
from plait.model.view.direct import conflicts
from plait.model.view.lens import Lens
from plait.model.view.records import Change, DirectHere, Key, ResolvedEndpoint
from plait.runtime.tasks import wait_at_most, wait_until
from plait.wire.conversation import decode_conversation
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram
from plait.wire.errors import MalformedMessage
from plait.wire.openflow.actions import output, resubmit
from plait.wire.openflow.multipart import FlowStats
from plait.wire.resolution import Sender, decode_answer, encode_question

log = structlog.get_logger("plait.direct")

REFRESH_S = 30.0
"""Switches forget a MAC after 300 s (IEEE 802.1D); a gateway with another MAC is found after this time."""
RETRY_S = 1.0
MAX_HELD = 4096
"""Packets and messages that wait for the switch; further ones are dropped."""

Dump = Callable[[int, int], Awaitable[list[FlowStats] | None]]
"""Returns the flows with a cookie, under a mask; None without a switch."""


class LinkPresence(ConnectionPart):
    """Announces this host on the link, and resolves its gateways.

    If `link` is None, this host takes no part, regardless of its state cache.
    """

    def __init__(self, engine: Engine, link: DirectLink | None, send: Send) -> None:
        self._engine = engine
        self._link = link
        self._send = send
        self._wake = engine.wakes_on("direct here", "direct link", "uplinks")
        known = engine.view.get(DirectHere, "")
        if link != (known and known.link):
            engine.change([Change(DirectHere, "", None if link is None else DirectHere(link))])
        if link is not None:
            self._engine.faults.set_state("direct", "waiting for the view")

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.DIRECT_GATEWAY: self.receive_answer}

    def receive_answer(self, punted: Punted) -> None:
        """Take a gateway's answer. Raises MalformedMessage."""
        answer, known = decode_answer(punted.frame), self._engine.view.get(DirectHere, "")
        if known is None or answer.mac is None or (answer.address, answer.mac) in known.gateway_macs:
            return
        if any(each.gateway == answer.address for each in known.link.ranges):
            log.info("MAC of the direct ranges' gateway learned", address=answer.address, mac=answer.mac)
            macs = dict(known.gateway_macs) | {answer.address: answer.mac}
            found = replace(known, gateway_macs=tuple(sorted(macs.items())))
            self._engine.change([Change(DirectHere, "", found)])

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, direct=self._link)

    def switch_connected(self) -> None:
        """Announce again: the bridges of a new switch know no MAC."""
        self._wake.set()

    async def run(self) -> None:
        """Run for ever, if this host has a link."""
        if self._link is None:
            return
        await self._engine.gate.opened()
        while True:
            self._wake.clear()
            await self._engine.switch_idle()
            here = local_uplink(Lens(self._engine.view))
            if here is not None:
                await self._announce(here)
            problem = self._problem(self._link, here)
            self._engine.faults.set_state("direct", problem or "ok")
            await wait_at_most(self._wake, RETRY_S if problem else REFRESH_S)

    async def _announce(self, here: DirectUplink) -> None:
        """Resolve the gateway. A request for the host's own address announces it (RFC 5227, section 3)."""
        for each in here.link.ranges:
            question = encode_question(Sender(here.link.mac, each.own), each.gateway or each.own)
            await self._send(question, output(here.uplink))

    def _problem(self, link: DirectLink, here: DirectUplink | None) -> str:
        """Return why packets still use tunnels, and the remedy; "" if they don't."""
        view = self._engine.view
        if here is None:
            others = (other for name, other in conflicts(list(view.all(LiveHost))) if name == view.host)
            if (other := next(others, None)) is None:
                return f"waiting for the uplink to {link.physical!r}, and for this host's record"
            return Message(
                f"host {other!r} has addresses of direct_ranges, so tunnels are used", "choose other ranges"
            )
        known = dict(here.direct.gateway_macs)
        silent = [each.gateway for each in link.ranges if each.gateway and each.gateway not in known]
        if silent:
            return Message(
                f"gateway {silent[0]} does not answer on {link.physical!r}", "check option direct_gateways"
            )
        return ""


class NumberedConnections(Part):
    """This host's numbered connections. If `is_wanted` is False, the host has no link and keeps none."""

    def __init__(self, engine: Engine, send: Send, dump: Dump, *, is_wanted: bool) -> None:
        self._engine = engine
        self._send = send
        self._dump = dump
        self._is_wanted = is_wanted
        self._connections = DirectConnections(engine.view.host, secrets.randbits(16))
        self._held: list[SendMessage | ForwardPacket] = []
        self._wake = asyncio.Event()
        recalled = list(engine.view.all(DirectConnection))
        if is_wanted:
            for each in recalled:
                self._connections.recall(each)
        elif recalled:
            engine.change(Change(DirectConnection, each.id, None) for each in recalled)

    def punts(self) -> Mapping[Punt, PuntService]:
        """Return the services, which all raise MalformedMessage."""
        return {
            Punt.DIRECT_OPENING: self._take_opening,
            Punt.DIRECT_NUMBER: self._take_numbered,
            Punt.DIRECT_MESSAGE: self._take_message,
            Punt.DIRECT_CLOSING: lambda punted: self._connections.close(_note(punted)),
        }

    def confirmed(self) -> None:
        """Resume the waiting packets, because the switch has confirmed flows."""
        if self._held:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever, if this host has a link."""
        if self._is_wanted:
            await self._engine.gate.opened()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._serve(), name="direct connections numbered")
                tasks.create_task(self._sweep(), name="direct connections swept")

    # -- from the switch

    def _take_opening(self, punted: Punted) -> None:
        version, protocol, (source, target) = _headers(punted.frame)
        sender, receiver = self._engine.view.port_at(punted.ofport), self._receiver(punted)
        if sender is not None and receiver is not None and receiver.host is not None:
            ends = ConnectionEnds(version, protocol, sender, source, receiver.id, target)
            self._connections.send(receiver.host, ends, punted.frame, monotonic())
            self._wake.set()

    def _receiver(self, punted: Punted) -> ResolvedEndpoint | None:
        """Return the endpoint of another host that has a packet's destination MAC in its network."""
        view = self._engine.view
        for each in view.members("direct macs", punted.frame[:6].hex(":")).values():
            if (
                isinstance(each, ResolvedEndpoint)
                and (network := view.get(Network, each.network))
                and network.vni == punted.vni
            ):
                return each
        return None

    def _take_numbered(self, punted: Punted) -> None:
        self._connections.arrive(_note(punted), *_headers(punted.frame), punted.frame)
        self._wake.set()

    def _take_message(self, punted: Punted) -> None:
        host, datagram = _note(punted), decode_datagram(punted.frame)
        match decode_message(datagram.payload):
            case Offer() as offer:
                self._take_offer(host, offer, datagram)
            case Accept(offer):
                self._connections.receive_accept(host, offer)
            case Refuse(number):
                self._connections.receive_refuse(host, number)
        self._wake.set()

    def _take_offer(self, host: str, offer: Offer, datagram: Datagram) -> None:
        """Ignore an offer whose endpoints the view has elsewhere. A repeated offer may match."""
        view, version = self._engine.view, 4 if len(datagram.source) == 4 else 6
        client, server, link = (
            view.endpoint(offer.client),
            view.endpoint(offer.server),
            view.direct_links.get(host),
        )
        theirs = None if link is None else link.range(version)
        if client is None or client.host != host or server is None or server.ofport is None or theirs is None:
            return
        self._connections.receive_offer(
            host, version, offer, port=datagram.source_port, is_behind_nat=bool(theirs.nat)
        )

    # -- to the view and the switch

    async def _serve(self) -> None:
        while True:
            await wait_until(self._wake, self._connections.next_deadline())
            self._wake.clear()
            self._connections.tick(monotonic())
            outputs = self._connections.take_output()
            if stored := [each for each in outputs if isinstance(each, StoreConnection)]:
                self._engine.change(Change(DirectConnection, *each) for each in stored)
            self._held += (each for each in outputs if not isinstance(each, StoreConnection))
            await self._release()

    async def _release(self) -> None:
        held, self._held = self._held[:MAX_HELD], []
        ready: list[SendMessage | ForwardPacket] = []
        for each in held:
            id = each.after if isinstance(each, SendMessage) else each.connection.id
            is_ready = id is None or self._engine.is_in_force(Key("direct connection", id))
            (ready if is_ready else self._held).append(each)
        for each in ready:
            await (self._tell(each) if isinstance(each, SendMessage) else self._forward(each))

    async def _tell(self, tell: SendMessage) -> None:
        lens = Lens(self._engine.view)
        here, far = local_uplink(lens), lens.direct_link(tell.host)
        if here is None or far is None:
            return
        own, theirs, mac = (
            here.link.range(tell.version),
            far.range(tell.version),
            here.direct.next_mac(far, tell.version),
        )
        if own is None or theirs is None or mac is None:
            return
        macs = (bytes.fromhex(each.replace(":", "")) for each in (here.link.mac, mac))
        datagram = Datagram(
            next(macs),
            next(macs),
            packed(own.own),
            packed(theirs.public),
            MESSAGE_PORT,
            tell.port or MESSAGE_PORT,
            encode_message(tell.message),
        )
        await self._send(encode_datagram(datagram), output(here.uplink))

    async def _forward(self, forward: ForwardPacket) -> None:
        """Apply its flow's actions to a packet, which has already passed all earlier tables."""
        view, connection = self._engine.view, forward.connection
        rewrites, host = connection_rewrites(Lens(view), connection), view.get(LiveHost, connection.host)
        if rewrites is None or host is None:
            return
        if forward.is_inbound:
            actions = rewrites.inbound.actions + resubmit(Table.DIRECT_JOINED)
        elif connection.is_tunnelled:
            actions = NETWORK.set(rewrites.far_vni) + tunnel_to(host.vtep) + resubmit(Table.TRANSPORT)
        else:
            actions = rewrites.outbound.actions
        await self._send(forward.frame, actions)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            if (
                self._connections
                and (flows := await self._dump(*cookies_of(DIRECT_CONNECTIONS.number))) is not None
            ):
                self._connections.sweep(self._counts(flows))
                self._wake.set()

    def _counts(self, flows: list[FlowStats]) -> dict[str, tuple[int, int]]:
        """Return the packets that each connection has sent and received."""
        packets: Counter[tuple[int, int]] = Counter()
        for each in flows:
            packets[each.cookie, each.table] += each.n_packets
        ids = (each.id for each in self._engine.view.all(DirectConnection))
        cookies = {id: cookie(DIRECT_CONNECTIONS.number, Key("direct connection", id)) for id in ids}
        return {id: (packets[of, Table.DIRECT], packets[of, Table.DIRECT_FROM]) for id, of in cookies.items()}


def _note(punted: Punted) -> str:
    """Return the host or the connection that the flow has named."""
    return punted.note.decode(errors="replace")


def _headers(frame: bytes) -> tuple[int, Literal["tcp", "udp"], tuple[int, int]]:
    """Return family, protocol, and source and destination port. Raises MalformedMessage."""
    found = decode_conversation(frame)
    if found.protocol not in ("tcp", "udp") or found.source_port is None or found.destination_port is None:
        raise MalformedMessage("packet", 0, "it has no TCP or UDP ports")
    protocol: Literal["tcp", "udp"] = "tcp" if found.protocol == "tcp" else "udp"
    return 6 if ":" in found.source else 4, protocol, (found.source_port, found.destination_port)
