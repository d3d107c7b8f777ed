"""Numbers of connections between hosts that have one address only, as a state machine. No sockets, no clock.

    client's host                                 server's host
    first packet waits -- Offer ---------------->  stores it
    stores it <---------- Accept, once in force --
    once in force ------- the packet ----------->  behind a NAT: stores the source port, and delivers

Rule 1: the client's host chooses the number, so it is never one that this host still sends with. Of two
hosts, the one with the lower name has the even numbers.
Rule 2: a packet that can't get a number takes the tunnel.
Rule 3: a host refuses packets with a number that it does not know, and the other host then forgets it.
Rule 4: time enters as `now` (monotonic seconds).

Messages by which two hosts agree on the number of a connection that takes no tunnel.

Each is one UDP datagram with an array of MessagePack: its tag, then its fields.

The server's host does not choose, because it could lose its state and reassign a number that is still in use,
and one tenant's packets would reach another. For the same reason two hosts can't share one address.

Agreeing through the store would add two commits to each connection, and traffic would depend on the store.
OpenFlow's `learn` and the connection tracker can't order the offer before the first packet. That packet waits
for both switches: if it took the tunnel, a firewall would miss the connection's opening and drop the rest.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from plait.model.underlay.direct import CONNECTION_NUMBERS, ConnectionEnds, DirectConnection, connection_id
from plait.wire.errors import MalformedMessage

MAX_MESSAGE_BYTES = 256

_Port = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
_Id = Annotated[str, msgspec.Meta(max_length=63)]
MAX_CONNECTIONS = 16_384
MAX_OF_PORT = 2_048
"""Connections that one endpoint has opened: a scan leaves numbers for the others."""
MAX_WAITING = 256
"""Offers without an answer."""
MAX_WAITING_FRAMES = 16
REPEAT_S, PATIENCE_S = 0.25, 3.0

SWEEP_S = 60.0
IDLE_SWEEPS = {"tcp": 124, "udp": 5}
"""As long as a NAT keeps an idle connection (RFC 5382, REQ-5; RFC 4787, REQ-5)."""
CLOSED_SWEEPS = 1
"""The same for a TCP connection that was closed, or never answered."""


class Offer(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The sender's host gives `number` to a connection between two endpoints, named by their ports' ids."""

    number: _Port
    protocol: Literal["tcp", "udp"]
    client: _Id
    client_port: _Port
    server: _Id
    server_port: _Port


class Accept(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The sender's switch is ready for the packets of an offer."""

    offer: Offer


class Refuse(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The sender has no connection with `number`, or no capacity for one."""

    number: _Port


Message = Offer | Accept | Refuse

_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode_message(message: Message) -> bytes:
    """Return the payload of the datagram."""
    return msgspec.msgpack.encode(message)


def decode_message(payload: bytes) -> Message:
    """Decode the payload of a datagram. Raises MalformedMessage."""
    if len(payload) > MAX_MESSAGE_BYTES:
        raise MalformedMessage("direct message", MAX_MESSAGE_BYTES, f"{len(payload)} bytes are too many")
    try:
        return _decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise MalformedMessage("direct message", 0, "it is neither an offer nor an answer to one") from None


class StoreConnection(NamedTuple):
    """The view is to have this connection under `id`; None: no connection."""

    id: str
    connection: DirectConnection | None


class SendMessage(NamedTuple):
    """A message for a host, at a UDP port (0: the usual one), once the flows of `after` are in force."""

    host: str
    version: int
    message: Message
    port: int = 0
    after: str | None = None


class ForwardPacket(NamedTuple):
    """A packet that goes on, once the flows of its connection are in force."""

    connection: DirectConnection
    frame: bytes
    is_inbound: bool = False


Output = StoreConnection | SendMessage | ForwardPacket


@dataclass(slots=True)
class _Offered:
    connection: DirectConnection
    until: float
    repeat_at: float
    frames: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class _Known:
    connection: DirectConnection
    counts: tuple[int, int] = (0, 0)
    idle_sweeps: int = 0
    is_answered: bool = False
    is_closed: bool = False
    awaits_port: bool = False
    """An offer came through a NAT: the next packet shows the port that the NAT has chosen."""


class DirectConnections:
    """Negotiates the numbers of direct connections with other hosts.

    `host` is this host's name. Numbers are allocated from a random `turn` on.
    """

    def __init__(self, host: str, turn: int) -> None:
        self._host = host
        self._turn = turn
        self._offered: dict[str, _Offered] = {}
        self._known: dict[str, _Known] = {}
        self._by_ends: dict[tuple[str, ConnectionEnds], str] = {}
        self._of_port: Counter[str] = Counter()
        self._output: list[Output] = []

    def __len__(self) -> int:
        return len(self._known) + len(self._offered)

    def take_output(self) -> list[Output]:
        output, self._output = self._output, []
        return output

    def next_deadline(self) -> float | None:
        """When `tick` has something to do."""
        return min((each.repeat_at for each in self._offered.values()), default=None)

    def recall(self, connection: DirectConnection) -> None:
        """Take a connection of the last view."""
        self._index(connection)
        self._known[connection.id] = _Known(
            connection, is_answered=True, awaits_port=not connection.has_flows
        )

    # -- packets

    def send(self, host: str, ends: ConnectionEnds, frame: bytes, now: float) -> None:
        """Take a packet for an endpoint of `host` that no flow has a number for."""
        id = self._by_ends.get((host, ends), "")
        if id in self._offered:
            if len(self._offered[id].frames) < MAX_WAITING_FRAMES:
                self._offered[id].frames.append(frame)
        elif id in self._known and self._known[id].connection.has_flows:
            self._output.append(ForwardPacket(self._known[id].connection, frame))
        elif (number := self._free_number(host, ends.own)) is None:
            self._output.append(ForwardPacket(DirectConnection(host, 0, ends, is_tunnelled=True), frame))
        else:
            connection = DirectConnection(host, number, ends, far_port=number)
            self._index(connection)
            self._offered[connection.id] = _Offered(connection, now + PATIENCE_S, now + REPEAT_S, [frame])
            self._offer(connection)

    def arrive(self, host: str, version: int, protocol: str, ports: tuple[int, int], frame: bytes) -> None:
        """Take a packet from `host` that no flow has restored; `ports` are its source and destination."""
        source, number = ports
        id = connection_id(host, number)
        known = self._known.get(id)
        if known is None:
            if id not in self._offered:
                self._output.append(SendMessage(host, version, Refuse(number)))
            return
        ends = known.connection.ends
        if (ends.version, ends.protocol) != (version, protocol) or known.connection.is_tunnelled:
            return
        if known.awaits_port and known.connection.far_port != source:
            known.awaits_port = False
            known.connection = replace(known.connection, far_port=source)
            self._output.append(StoreConnection(id, known.connection))
        if known.connection.far_port == source:
            self._output.append(ForwardPacket(known.connection, frame, is_inbound=True))

    def close(self, id: str) -> None:
        """Note a FIN or a reset of a connection."""
        if id in self._known:
            self._known[id].is_closed = True

    # -- messages

    def receive_offer(self, host: str, version: int, offer: Offer, *, port: int, is_behind_nat: bool) -> None:
        """Take an offer from UDP `port` of `host`, whose endpoints are known to be where it says."""
        if offer.number not in CONNECTION_NUMBERS or self._is_own(host, offer.number):
            return
        ends = ConnectionEnds(
            version, offer.protocol, offer.server, offer.server_port, offer.client, offer.client_port
        )
        connection = DirectConnection(host, offer.number, ends, 0 if is_behind_nat else offer.number)
        known = self._known.get(connection.id)
        if known is not None and known.connection.ends != ends:
            # The offer is repeated, and the former connection's flows are gone by then.
            self._forget(known.connection)
            return
        if known is None and len(self) >= MAX_CONNECTIONS:
            self._output.append(SendMessage(host, version, Refuse(offer.number), port))
            return
        if known is None:
            self._index(connection)
            self._store(connection)
        self._known[connection.id].awaits_port = is_behind_nat
        self._output.append(SendMessage(host, version, Accept(offer), port, after=connection.id))

    def receive_accept(self, host: str, offer: Offer) -> None:
        """Take the answer to an offer."""
        offered = self._offered.get(connection_id(host, offer.number))
        if offered is not None and _offer_of(offered.connection) == offer:
            self._settle(offered, offered.connection)

    def receive_refuse(self, host: str, number: int) -> None:
        """Take a refusal of an offer, or of a packet."""
        id = connection_id(host, number)
        if id in self._offered:
            self._give_up(self._offered[id])
        elif id in self._known:
            self._forget(self._known[id].connection)

    # -- time

    def tick(self, now: float) -> None:
        """Repeat the offers without an answer, or give them up."""
        for offered in [each for each in self._offered.values() if each.repeat_at <= now]:
            if now >= offered.until:
                self._give_up(offered)
            else:
                offered.repeat_at = now + REPEAT_S
                self._offer(offered.connection)

    def sweep(self, counts: Mapping[str, tuple[int, int]]) -> None:
        """Forget idle connections; call it each SWEEP_S. `counts`: the packets sent and received so far."""
        for id, known in list(self._known.items()):
            connection, before = known.connection, known.counts
            sent, received = known.counts = counts.get(id, (0, 0))
            known.idle_sweeps = known.idle_sweeps + 1 if known.counts == before else 0
            known.awaits_port = not connection.has_flows
            known.is_answered |= bool(sent and received)
            is_over = connection.ends.protocol == "tcp" and (known.is_closed or not known.is_answered)
            limit = CLOSED_SWEEPS if is_over else IDLE_SWEEPS[connection.ends.protocol]
            if connection.is_tunnelled or known.idle_sweeps >= limit:
                self._forget(connection)
            elif (
                sent != before[0]
                and received == before[1]
                and self._is_own(connection.host, connection.number)
            ):
                # A NAT may have chosen another port, or kept out the refusal of a host that lost it.
                self._offer(connection)

    # -- steps

    def _is_own(self, host: str, number: int) -> bool:
        """Whether this host gives that number to its connections with `host`."""
        return number % 2 == (self._host > host)

    def _free_number(self, host: str, port: str) -> int | None:
        """Return the next free number in turn: firewalls remember a closed connection for a while."""
        is_full = len(self) >= MAX_CONNECTIONS or len(self._offered) >= MAX_WAITING
        if is_full or self._of_port[port] >= MAX_OF_PORT:
            return None
        for _ in CONNECTION_NUMBERS:
            self._turn = (self._turn + 1) % len(CONNECTION_NUMBERS)
            number = CONNECTION_NUMBERS[self._turn]
            id = connection_id(host, number)
            if self._is_own(host, number) and id not in self._known and id not in self._offered:
                return number
        return None

    def _offer(self, connection: DirectConnection) -> None:
        self._output.append(SendMessage(connection.host, connection.ends.version, _offer_of(connection)))

    def _give_up(self, offered: _Offered) -> None:
        self._settle(offered, replace(offered.connection, is_tunnelled=True))

    def _settle(self, offered: _Offered, connection: DirectConnection) -> None:
        del self._offered[connection.id]
        self._store(connection)
        self._output += (ForwardPacket(connection, frame) for frame in offered.frames)

    def _store(self, connection: DirectConnection) -> None:
        self._known[connection.id] = _Known(connection)
        self._output.append(StoreConnection(connection.id, connection))

    def _index(self, connection: DirectConnection) -> None:
        self._by_ends[connection.host, connection.ends] = connection.id
        if self._is_own(connection.host, connection.number):
            self._of_port[connection.ends.own] += 1

    def _forget(self, connection: DirectConnection) -> None:
        del self._known[connection.id]
        if self._by_ends.get((connection.host, connection.ends)) == connection.id:
            del self._by_ends[connection.host, connection.ends]
        if self._is_own(connection.host, connection.number):
            self._of_port[connection.ends.own] -= 1
            if not self._of_port[connection.ends.own]:
                del self._of_port[connection.ends.own]
        self._output.append(StoreConnection(connection.id, None))


def _offer_of(connection: DirectConnection) -> Offer:
    ends = connection.ends
    return Offer(connection.number, ends.protocol, ends.own, ends.own_port, ends.far, ends.far_port)
