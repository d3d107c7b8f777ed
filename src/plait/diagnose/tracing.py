"""The packet that a trace sends, its path and those of its answers, and the trace's verdict."""

from enum import StrEnum

import msgspec

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.explanation import Remark, explain
from plait.diagnose.path import Conditions, Path, SimulatedHost, address_of, trace_from_outside, trace_path
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER, FIRST, State
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.policy import Protocol
from plait.model.services import Service
from plait.model.view.way import FirstHop, Way

MIN_SIZE_BYTES, MAX_SIZE_BYTES = 60, 65535
MAC_OUTSIDE = "02:00:00:00:00:fe"
"""Stands in for the MAC of the next hop outside, which only ARP and ND would show."""


class ProbeKind(StrEnum):
    """Kinds of packets."""

    PING = "ping"
    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"
    IP = "ip"
    """A packet of another IP protocol."""
    ARP = "arp"
    """Only the question for the MAC: ARP, or a neighbour solicitation."""

    @property
    def has_ports(self) -> bool:
        return self in (ProbeKind.TCP, ProbeKind.UDP, ProbeKind.SCTP)


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """A packet to send: `number` is its port, for kinds with ports, or that of its IP protocol, for `IP`;
    `size_bytes` counts from the IP header."""

    kind: ProbeKind = ProbeKind.PING
    number: int = 0
    size_bytes: int | None = None

    def __post_init__(self) -> None:
        if self.kind.has_ports and not 1 <= self.number <= 65535:
            raise Invalid(f"{self.kind} port {self.number} is out of range: choose 1 to 65535")
        if self.size_bytes is not None and not MIN_SIZE_BYTES <= self.size_bytes <= MAX_SIZE_BYTES:
            raise Invalid(
                f"size {self.size_bytes} is out of range: choose {MIN_SIZE_BYTES} to {MAX_SIZE_BYTES} bytes"
            )

    @property
    def protocol(self) -> Protocol:
        """The packet's IP protocol."""
        if self.kind is ProbeKind.IP:
            return Protocol(str(self.number))
        return Protocol(self.kind) if self.kind.has_ports else Protocol.ICMP

    @property
    def name(self) -> str:
        """The packet in a word."""
        return str(self.protocol if self.kind is ProbeKind.IP else self.kind)

    def packet(self, source_mac: int, target_mac: int, source: str, target: str) -> Packet:
        """The packet itself, between these ends; MACs are those of its first hop."""
        ends = (source_mac, target_mac, source, target)
        match self.kind:
            case ProbeKind.TCP:
                return packets.tcp(*ends, self.number, size_bytes=self.size_bytes)
            case ProbeKind.UDP:
                return packets.udp(*ends, self.number, size_bytes=self.size_bytes)
            case ProbeKind.SCTP:
                return packets.sctp(*ends, self.number, size_bytes=self.size_bytes)
            case ProbeKind.IP:
                return packets.ip(*ends, proto=self.number, fields={}, size_bytes=self.size_bytes)
            case _:
                return packets.echo_request(*ends, size_bytes=self.size_bytes)


class TracedPacket(msgspec.Struct, frozen=True):
    """One packet's path. `what` describes the packet, `remarks` the decisions about it.

    `sender` is the id of the port that it came from ("": outside), `state` what it was in its connection.
    """

    what: str
    packet: Packet
    path: Path
    sender: str
    state: State
    remarks: tuple[Remark, ...]


class TraceVerdict(msgspec.Struct, kw_only=True):
    """The answer. `reason`: why the packet is not delivered; `way_out`: the remedy, if one is known; `notes`:
    remarkable facts in any case; `sites`: the hosts passed.

    `source` None: it comes from outside, from the address `client`.
    `is_answered`: whether an answer would come back; None: none is to be expected, or it is not known from
    whom.
    """

    stored: Stored
    source: Port | None = None
    client: str = ""
    target: Port | None
    address: str
    service: Service | None
    is_delivered: bool = False
    is_answered: bool | None = None
    reason: str = ""
    way_out: str = ""
    notes: tuple[str, ...] = ()
    passages: tuple[TracedPacket, ...] = ()
    sites: dict[str, SimulatedHost] = {}

    @property
    def is_well(self) -> bool:
        """Whether everything gets to where it should."""
        return self.is_delivered and self.is_answered is not False


class Tracing:
    """Sends one packet after the other, and fills in `verdict`. Pure.

    With `is_tracked`, hosts remember connections, and translate.
    """

    def __init__(self, verdict: TraceVerdict, probe: Probe, *, is_tracked: bool) -> None:
        self._verdict = verdict
        self._stored = verdict.stored
        self._check = ConnectionCheck(verdict.stored, {})
        self._probe = probe
        self._is_tracked = is_tracked

    def note(self, *notes: str) -> None:
        """Add those notes that are new and not empty."""
        self._verdict.notes = tuple(dict.fromkeys((*self._verdict.notes, *filter(None, notes))))

    def _note_route(self, hop: FirstHop, way: Way) -> None:
        """Add notes about the route of a packet, if they concern the sender."""

    @property
    def _last(self) -> TracedPacket:
        return self._verdict.passages[-1]

    def _send_from(self, sender: Port, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from the endpoint at a port."""
        conditions = Conditions(state, is_tracked=self._is_tracked)
        path = trace_path(self._site, sender.host or "", sender.id, packet, conditions)
        return self._record(what, packet, path, sender.id, state)

    def _send_in(self, host: str, physical: str, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from outside to a host."""
        path = trace_from_outside(self._site, host, physical, packet)
        return self._record(what, packet, path, "", state)

    def _ask(self, asker: Port, own: str, hop: FirstHop, address: str) -> int | None:
        """The MAC that an endpoint learns of its first hop, if any."""
        asked = (hop.machine or address) if hop.gateway is None else hop.gateway.address
        path = self._send_from(asker, question_text(asked), packets.request(asker.mac, own, asked))
        # A machine that Plait does not know may answer, and any MAC will do for it.
        return mac_number(MAC_OUTSIDE) if path.departures else answered_mac(path)

    def _answer_received(self, sent: Path) -> Path | str:
        """As `_send_answer`, for the endpoint that a packet has reached, with the addresses that it saw."""
        received, answerer = sent.received[0], self._stored.ports[sent.arrivals[0].port]
        own, asker = address_of(received, "dst"), address_of(received, "src")
        if self._verdict.service is not None:
            self.note(f"sent to backend {answerer.name!r} ({own}): a hash decides which one it is")
        return self._send_answer(answerer, received, own, asker)

    def _send_answer(self, answerer: Port, packet: Packet, own: str, asker: str) -> Path | str:
        """Send an endpoint's answer to a packet. Return its path, or the reason why it can't be sent."""
        self._verdict.is_answered = False
        hop, way = self._check.places(answerer, own, asker)
        if hop.reason:
            return f"its answer does not come back: {hop.reason}"
        self._note_route(hop, way)
        mac = self._ask(answerer, own, hop, asker)
        if mac is None:
            return f"its answer does not come back: {self._last.path.losses[0]}"
        answer = packets.answer(packet, mac_number(answerer.mac), mac)
        return self._send_from(answerer, f"answer {own} to {asker}", answer, ANSWER)

    @property
    def _is_denied(self) -> bool:
        """Whether a rule or default denied the last packet."""
        return any(each.is_denied for each in self._last.remarks)

    def _loss(self) -> str:
        """Where the last packet was lost: by the rule that denied it, if one did."""
        denials = [f"{each.text}, on {each.host}" for each in self._last.remarks if each.is_denied]
        return denials[-1] if denials else str(self._last.path.losses[-1])

    def _record(self, what: str, packet: Packet, path: Path, sender: str, state: State) -> Path:
        remarks = explain(path, self._site, self._stored, sender)
        self._verdict.passages += (TracedPacket(what, packet, path, sender, state, remarks),)
        return path

    def _site(self, host: str) -> SimulatedHost:
        if host not in self._verdict.sites:
            self._verdict.sites[host] = SimulatedHost(self._stored.view(host))
        return self._verdict.sites[host]


def question_text(asked: str) -> str:
    """Return the text of the query for the MAC of an address."""
    name = "neighbour solicitation" if ":" in asked else "ARP request"
    return f"{name}: who has {asked}?"


def answered_mac(path: Path) -> int | None:
    """Return the MAC in the answer to such a query, if there was one."""
    if path.answer is None:
        return None
    return path.answer.fields.get("arp_sha") or path.answer.fields.get("nd_tll")
