"""A connection tracker: remembers connections by zone, and their translations.

Rule 1: a connection is known from its first packet that is committed; until an answer came back it is new.
Rule 2: an address that is translated is translated for all packets of a connection, and back for answers,
wherever `nat` is asked for; a later commit does not change the translation.
Rule 3: of the ports that a translation may choose from, the packet's own is taken if it is one of them and
free, else the first that is. (A switch looks for a free one from another place on.)
Rule 4: ports of SCTP are never translated, as in Open vSwitch's own datapath.
Without a tracker the simulator translates nothing, and neither does `ofproto/trace`.
Source: ovs-actions(7), "ct"; RFC 5382 and RFC 4787 for what endpoints may expect.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from plait.flows.connection import ANSWER, FIRST, LATER, State
from plait.wire.internet import ETH_IPV6, PROTO_SCTP, PROTO_TCP, PROTO_UDP
from plait.wire.openflow.parsed import Nat

_PORTS_OF: Final = {PROTO_TCP: "tcp", PROTO_UDP: "udp", PROTO_SCTP: "sctp"}
_TRANSLATED: Final = (PROTO_TCP, PROTO_UDP)


class Ends(NamedTuple):
    """Both ends of a packet: addresses and ports as numbers; what has no ports has zeros."""

    eth_type: int
    protocol: int
    source: int
    source_port: int
    target: int
    target_port: int

    @property
    def back(self) -> "Ends":
        """Return the ends of an answer."""
        return self._replace(
            source=self.target,
            source_port=self.target_port,
            target=self.source,
            target_port=self.source_port,
        )


@dataclass(slots=True, eq=False)
class Connection:
    """`asked` are the ends of its first packet as it came, `answered` those of its answers."""

    asked: Ends
    answered: Ends
    has_answer: bool = False
    mark: int = 0
    label: int = 0


class Seen(NamedTuple):
    """A packet as a zone sees it; `connection` None: the zone remembers none."""

    state: State
    connection: Connection | None = None
    is_answer: bool = False

    @property
    def fields(self) -> dict[str, int]:
        """Return the fields that flows can match."""
        fields = {"ct_state": int(self.state)}
        if self.connection is not None:
            fields |= {"ct_mark": self.connection.mark, "ct_label": self.connection.label}
        return fields

    def remember(self, fields: Mapping[str, int]) -> None:
        """Keep mark and label with the connection."""
        if self.connection is not None:
            self.connection.mark = fields.get("ct_mark", 0)
            self.connection.label = fields.get("ct_label", 0)

    def translate(self, fields: dict[str, int]) -> None:
        """Give the packet the ends that its receiver knows; its state shows which of them differ."""
        if self.connection is None:
            return
        before = ends_of(fields)
        ends = (self.connection.asked if self.is_answer else self.connection.answered).back
        family = _family(ends.eth_type)
        fields[f"{family}_src"], fields[f"{family}_dst"] = ends.source, ends.target
        if ends.protocol in _TRANSLATED:
            ports = _PORTS_OF[ends.protocol]
            fields[f"{ports}_src"], fields[f"{ports}_dst"] = ends.source_port, ends.target_port
        state = State(fields.get("ct_state", 0))
        if (before.source, before.source_port) != (ends.source, ends.source_port):
            state |= State.SOURCE_TRANSLATED
        if (before.target, before.target_port) != (ends.target, ends.target_port):
            state |= State.DESTINATION_TRANSLATED
        fields["ct_state"] = int(state)


class FixedState:
    """No tracker: the caller chooses the packet's state, and nothing is translated."""

    def __init__(self, state: State) -> None:
        self._seen = Seen(state)

    def find(self, zone: int, fields: Mapping[str, int], *, commit: bool, nat: Nat | None) -> Seen:
        return self._seen


class Tracker:
    """The connections of one switch."""

    def __init__(self) -> None:
        self._zones: dict[int, dict[Ends, Connection]] = {}

    def find(self, zone: int, fields: Mapping[str, int], *, commit: bool, nat: Nat | None) -> Seen:
        """Return the packet's connection; with `commit` remember a new one, translated by `nat`."""
        known = self._zones.setdefault(zone, {})
        ends = ends_of(fields)
        connection = known.get(ends)
        if connection is None:
            if commit:
                answered = ends.back if nat is None else _translated(ends, nat, known)
                connection = known[ends] = known[answered] = Connection(ends, answered)
            return Seen(FIRST, connection)
        is_answer = ends == connection.answered and ends != connection.asked
        connection.has_answer |= is_answer
        return Seen(
            (ANSWER if is_answer else LATER) if connection.has_answer else FIRST, connection, is_answer
        )

    def entries(self, zone: int) -> tuple[Connection, ...]:
        """Return the connections that a zone remembers, the oldest first."""
        return tuple(dict.fromkeys(self._zones.get(zone, {}).values()))


def ends_of(fields: Mapping[str, int]) -> Ends:
    """Return the ends of an IP packet."""
    eth_type, protocol = fields.get("eth_type", 0), fields.get("ip_proto", 0)
    family, ports = _family(eth_type), _PORTS_OF.get(protocol, "no")
    return Ends(
        eth_type,
        protocol,
        fields.get(f"{family}_src", 0),
        fields.get(f"{ports}_src", 0),
        fields.get(f"{family}_dst", 0),
        fields.get(f"{ports}_dst", 0),
    )


def _family(eth_type: int) -> str:
    return "ipv6" if eth_type == ETH_IPV6 else "ipv4"


def _translated(asked: Ends, nat: Nat, known: Mapping[Ends, Connection]) -> Ends:
    """The ends of the answers of a connection whose first packet is translated."""
    address = int.from_bytes(nat.first, "big")
    answered = asked.back
    if nat.direction == "dst":
        if nat.first:
            answered = answered._replace(source=address)
        if nat.first_port is not None and asked.protocol in _TRANSLATED:
            answered = answered._replace(source_port=nat.first_port)
        return answered
    if nat.direction == "src" and nat.first:
        answered = answered._replace(target=address)
        for port in _choice(asked, nat):
            if (chosen := answered._replace(target_port=port)) not in known:
                return chosen
    return answered


def _choice(asked: Ends, nat: Nat) -> Iterable[int]:
    """Source ports that a connection may have outside, the best first."""
    own = asked.source_port
    if nat.first_port is None or asked.protocol not in _TRANSLATED:
        return (own,)
    possible = range(nat.first_port, (nat.last_port or nat.first_port) + 1)
    return (own, *possible) if own in possible else possible
