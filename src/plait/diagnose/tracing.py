"""The packets that a trace sends, their paths, the decisions on these as text, and the verdict. Pure.

The text names the router that routed a packet, and the rule or default that allowed it. It comes from the
owners of the flows that matched: it reports what the flows did, not what they should do.
"""

from collections.abc import Callable, Iterator
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address

import msgspec

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.path import (
    Conditions,
    Departure,
    Leg,
    Path,
    SimulatedHost,
    address_of,
    trace_from_outside,
    trace_path,
)
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER, FIRST, State
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import Table
from plait.flows.tracker import Ends
from plait.intent.lookup.stored_view import Stored
from plait.model.checks import in_range
from plait.model.entities import Port
from plait.model.messages import socket_text
from plait.model.security.policy import Action, Direction, Protocol, Rule
from plait.model.services import Service
from plait.model.view.packet_path import FirstHop, PacketPath
from plait.model.view.records import Key
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.decode import decode_instructions
from plait.wire.openflow.match_text import match_text
from plait.wire.openflow.parsed import GotoTable

EVERYTHING = "everything else"
"""A router's default route."""

_RULES = {Table.EGRESS_RULES: Direction.EGRESS, Table.INGRESS_RULES: Direction.INGRESS}
MIN_SIZE_BYTES, MAX_SIZE_BYTES = 60, 65535
MAC_OUTSIDE = "02:00:00:00:00:fe"
"""Stands in for the MAC of the next hop outside, which only ARP and ND would show."""


class Remark(msgspec.Struct, frozen=True, kw_only=True):
    """A decision on the path: `text` describes it, the other fields name the host and the owner.

    `leg`: the index of its leg in the path, which may pass a host twice.
    """

    host: str
    leg: int = 0
    text: str
    port: str | None = None
    router: str | None = None
    route: str | None = None
    rule: str | None = None
    group: str | None = None
    is_denied: bool = False


def explain(
    path: Path, simulate: Callable[[str], SimulatedHost], stored: Stored, sender: str
) -> tuple[Remark, ...]:
    """Return the decisions on a packet that the endpoint at port `sender` sent."""
    decisions: list[Remark] = []
    for index, leg in enumerate(path.legs):
        receiver = next((arrival.port for arrival in path.arrivals if arrival.host == leg.host), "")
        remarks = (
            *_explain_leg(leg, simulate(leg.host), stored, sender, receiver),
            *_explain_translations(leg),
        )
        decisions += (msgspec.structs.replace(remark, leg=index) for remark in remarks)
    return tuple(decisions)


def _explain_leg(
    leg: Leg, simulated: SimulatedHost, stored: Stored, sender: str, receiver: str
) -> Iterator[Remark]:
    for step in leg.steps:
        if step.flow is None:
            continue
        entry = simulated.compiler.flows[step.flow.key]
        if step.table == Table.ROUTE and entry.owner.kind == "router":
            yield _explain_route(leg, step.flow, entry.owner, stored)
        elif step.table in (Table.L2, Table.ENTER_FIT):
            receiver = _receiving_port(entry.owner, stored) or receiver
        elif (direction := _RULES.get(Table(step.table))) is not None:
            port = sender if direction is Direction.EGRESS else receiver
            passes = any(isinstance(part, GotoTable) for part in decode_instructions(entry.instructions))
            yield _explain_verdict(leg, direction, entry.owner, stored, port=port, passes=passes)


def _receiving_port(owner: Key, stored: Stored) -> str:
    """Return the id of the port to which a flow of this owner delivers; "" if there is none."""
    match owner.kind:
        case "station":
            return owner.id
        case "floating" if owner.id in stored.floating:
            return stored.floating[owner.id].port or ""
        case "publication" if owner.id in stored.publications:
            return stored.publications[owner.id].port or ""
    return ""


def _explain_translations(leg: Leg) -> Iterator[Remark]:
    """Yield the translations of addresses and ports on one host."""
    for before, after in leg.translations:
        yield Remark(host=leg.host, text=f"translated: {_ends_text(before)} becomes {_ends_text(after)}")


def _ends_text(ends: Ends) -> str:
    version = IPv6Address if ends.eth_type == ETH_IPV6 else IPv4Address
    source, target = version(ends.source), version(ends.target)
    if not ends.source_port and not ends.target_port:
        return f"{source} to {target}"
    return f"{socket_text(str(source), ends.source_port)} to {socket_text(str(target), ends.target_port)}"


def _explain_route(leg: Leg, flow: Flow, owner: Key, stored: Stored) -> Remark:
    router, route = stored.name_of("router", owner.id), _matched_prefix(flow)
    return Remark(host=leg.host, text=f"routed by router {router!r}: {route}", router=router, route=route)


def _matched_prefix(flow: Flow) -> str:
    """The prefix that a route's flow matches; one of no bits is not in the match."""
    for part in match_text(flow.match).split(","):
        name, _, value = part.partition("=")
        if name in ("nw_dst", "ipv6_dst"):
            return value
    return EVERYTHING


def _explain_verdict(
    leg: Leg, direction: Direction, owner: Key, stored: Stored, *, port: str, passes: bool
) -> Remark:
    name = stored.name_of("station", port)
    where = f"out of {name!r}" if direction is Direction.EGRESS else f"into {name!r}"
    rule = stored.rules.get(owner.id) if owner.kind == "rule" else None
    if rule is not None:
        return _explain_rule(leg, rule, stored, name=name, where=where, is_onward=rule.direction is direction)
    verdict = "allow" if passes else "deny"
    if owner.kind == "policy":
        groups = " and ".join(repr(stored.name_of("group", id)) for id in owner.id.split(","))
        text = f"no rule decides: the defaults of {groups} {verdict} it {where}"
    elif passes:
        text = f"it is allowed {where} as part of an established connection"
    else:
        text = f"it is denied {where}: it belongs to no connection"
    return Remark(host=leg.host, text=text, port=name, is_denied=not passes)


def _explain_rule(leg: Leg, rule: Rule, stored: Stored, *, name: str, where: str, is_onward: bool) -> Remark:
    group = stored.name_of("group", rule.group)
    is_denied = rule.action is Action.DENY
    verb = "denies" if is_denied else "allows"
    whose = "" if is_onward else " as an answer"
    text = f"rule {rule.name!r} (priority {rule.priority}) of group {group!r} {verb} it {where}{whose}"
    return Remark(host=leg.host, text=text, port=name, rule=rule.name, group=group, is_denied=is_denied)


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
        if self.kind.has_ports:
            in_range(self.number, 1, 65535, f"{self.kind} port")
        in_range(self.size_bytes, MIN_SIZE_BYTES, MAX_SIZE_BYTES, "size", " bytes")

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
    """The answer. `reason`: why the packet is not delivered; `remedy`: the remedy, if one is known; `notes`:
    remarkable facts in any case; `hosts`: the hosts passed.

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
    remedy: str = ""
    notes: tuple[str, ...] = ()
    passages: tuple[TracedPacket, ...] = ()
    hosts: dict[str, SimulatedHost] = {}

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

    def _note_route(self, hop: FirstHop, routing: PacketPath) -> None:
        """Add notes about the route of a packet, if they concern the sender."""

    @property
    def _last(self) -> TracedPacket:
        return self._verdict.passages[-1]

    def _send_from(self, sender: Port, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from the endpoint at a port."""
        conditions = Conditions(state, is_tracked=self._is_tracked)
        path = trace_path(self._simulate_host, sender.host or "", sender.id, packet, conditions)
        return self._record_packet(what, packet, path, sender.id, state)

    def _send_in(self, host: str, physical: str, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from outside to a host."""
        path = trace_from_outside(self._simulate_host, host, physical, packet)
        return self._record_packet(what, packet, path, "", state)

    def _resolve_next_hop(self, asker: Port, own_ip: str, hop: FirstHop, address: str) -> int | None:
        """The MAC that an endpoint learns of its first hop, if any."""
        asked = (hop.machine or address) if hop.gateway is None else hop.gateway.address
        path = self._send_from(
            asker, neighbour_request_text(asked), packets.request(asker.mac, own_ip, asked)
        )
        for holder in self._check.holders([(asker.network, asked)]):
            if any(arrival.port == holder.id for arrival in path.arrivals):  # The request was flooded.
                return mac_number(dict(self._macs_of(holder)).get(asked, holder.mac))
        # A machine that Plait does not know may answer, and any MAC will do for it.
        return mac_number(MAC_OUTSIDE) if path.departures else answered_mac(path)

    def _macs_of(self, port: Port) -> list[tuple[str, str]]:
        return [pair for claim in self._stored.claims if claim.port == port.id for pair in claim.macs]

    def _answer_received(self, sent: Path) -> Path | str:
        """As `_send_answer`, for the endpoint that a packet has reached, with the addresses that it saw."""
        received, answerer = sent.received[0], self._stored.ports[sent.arrivals[0].port]
        own_ip, asker = address_of(received, "dst"), address_of(received, "src")
        if self._verdict.service is not None:
            self.note(f"sent to backend {answerer.name!r} ({own_ip}): a hash decides which one it is")
        return self._send_answer(answerer, received, own_ip, asker)

    def _answer_departed(self, departure: Departure) -> Path:
        """Send the answer of a machine outside to a packet that left."""
        sent = departure.packet
        own_ip, asker = address_of(sent, "dst"), address_of(sent, "src")
        if self._verdict.service is not None:
            self.note(f"sent to backend {own_ip}: a hash decides which one it is")
        self._verdict.is_answered = False
        answer = packets.answer(sent, sent.fields["eth_dst"], sent.fields["eth_src"])
        what = f"answer {own_ip} to {asker}, from outside"
        return self._send_in(departure.host, departure.physical, what, answer, ANSWER)

    def _send_answer(self, answerer: Port, packet: Packet, own_ip: str, asker: str) -> Path | str:
        """Send an endpoint's answer to a packet. Return its path, or the reason why it can't be sent."""
        self._verdict.is_answered = False
        hop, routing = self._check.route_packet(answerer, own_ip, asker)
        if hop.reason:
            return f"its answer does not come back: {hop.reason}"
        self._note_route(hop, routing)
        mac = self._resolve_next_hop(answerer, own_ip, hop, asker)
        if mac is None:
            return f"its answer does not come back: {self._last.path.losses[0]}"
        answer = packets.answer(packet, mac_number(answerer.mac), mac)
        return self._send_from(answerer, f"answer {own_ip} to {asker}", answer, ANSWER)

    @property
    def _is_denied(self) -> bool:
        """Whether a rule or default denied the last packet."""
        return any(remark.is_denied for remark in self._last.remarks)

    def _explain_loss(self) -> str:
        """Where the last packet was lost: by the rule that denied it, if one did."""
        denials = [f"{remark.text}, on {remark.host}" for remark in self._last.remarks if remark.is_denied]
        return denials[-1] if denials else str(self._last.path.losses[-1])

    def _record_packet(self, what: str, packet: Packet, path: Path, sender: str, state: State) -> Path:
        remarks = explain(path, self._simulate_host, self._stored, sender)
        self._verdict.passages += (TracedPacket(what, packet, path, sender, state, remarks),)
        return path

    def _simulate_host(self, host: str) -> SimulatedHost:
        if host not in self._verdict.hosts:
            self._verdict.hosts[host] = SimulatedHost(self._stored.view(host))
            self.note(*self._verdict.hosts[host].notes)
        return self._verdict.hosts[host]


def neighbour_request_text(asked: str) -> str:
    """Return the text of the query for the MAC of an address."""
    name = "neighbour solicitation" if ":" in asked else "ARP request"
    return f"{name}: who has {asked}?"


def answered_mac(path: Path) -> int | None:
    """Return the MAC in the answer to such a query, if there was one."""
    if path.answer is None:
        return None
    return path.answer.fields.get("arp_sha") or path.answer.fields.get("nd_tll")
