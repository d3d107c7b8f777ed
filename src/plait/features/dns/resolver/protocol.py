"""The protocol between agent and resolver, over a unix socket.

    length, 4 bytes     of the rest
    message             msgpack, with its type

    agent       resolver
            <-- Hello           its identity, and where it listens
    Configure -->               options; the complete entries follow
    Changes -->                 entries, in portions; the last one of a whole `is_complete`
    Changes -->                 from then on the differences
            <-- Report          its state, whenever that changes
            <-- Ask             for endpoints that a query needs (`held_queries.py`)
    LookupResult -->            after their entries
            <-- OpenAddresses   of an answer that a rule with a domain allows (`outside_answers.py`)
    OpenResult -->              after the switch has confirmed their flows
    Watch   -->                 whether the agent wants all `ResolvedName` and `RefusedName`
    Ping    <->                 the resolver returns it, unless it hangs
    End     -->                 the host shuts down, or another resolver takes over

Rule 1: entries take effect only when they are complete: until then a resolver goes on with the previous ones.
Rule 2: the latest connection replaces all earlier ones.
"""

from collections.abc import Iterable, Iterator

import msgspec

from plait.features.dns.resolver.entries import EntryChange
from plait.features.dns.resolver.held_queries import Ask, LookupResult
from plait.features.dns.resolver.outside_answers import NameEvent, OpenAddresses, OpenResult
from plait.features.dns.resolver.resolver import Settings
from plait.wire.errors import MalformedMessage

MAX_FRAME_BYTES = 16 << 20
PORTION = 1000
"""Entries in a message."""
_LENGTH_BYTES = 4


FORMAT = 12
"""Rises with what a resolver has to understand, so that another build of the same version is replaced."""


class Hello(msgspec.Struct, frozen=True, tag="hello"):
    """The version of Plait, the process, the network namespace that it listens in (its inode), and its
    `FORMAT`."""

    version: str
    pid: int
    namespace: int
    format: int = 0


class Configure(msgspec.Struct, frozen=True, tag="told"):
    """Options. All entries follow. A resolver of 0.5.0 knows the message by its tag."""

    settings: Settings


class Changes(msgspec.Struct, frozen=True, tag="changes"):
    """Entries that differ, or a portion of all there are."""

    entries: tuple[EntryChange, ...]
    is_complete: bool = True


class Report(msgspec.Struct, frozen=True, tag="report"):
    """A problem ("" if there is none), and counters since the start.

    `busy`: (port number, queries a second) of the clients that sent many since the last report.
    `is_crowded`: see `Resolver.is_crowded`.
    """

    problem: str = ""
    answered: int = 0
    forwarded: int = 0
    dropped: int = 0
    busy: tuple[tuple[int, int], ...] = ()
    is_crowded: bool = False


class End(msgspec.Struct, frozen=True, tag="end"):
    """The resolver is no longer needed."""


class Ping(msgspec.Struct, frozen=True, tag="ping"):
    """The agent's check that the resolver still works, and its answer."""


class Watch(msgspec.Struct, frozen=True, tag="watch"):
    """Whether an observation runs. It ends with the connection."""

    is_on: bool


ToAgent = Ask | OpenAddresses | NameEvent
Message = Hello | Configure | Changes | Report | LookupResult | OpenResult | Watch | Ping | End | ToAgent

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    """A message with its length."""
    payload = _encoder.encode(message)
    return len(payload).to_bytes(_LENGTH_BYTES, "big") + payload


def whole(entries: Iterable[EntryChange]) -> Iterator[Changes]:
    """All entries, in portions."""
    left = list(entries)
    while len(left) > PORTION:
        yield Changes(tuple(left[:PORTION]), is_complete=False)
        left = left[PORTION:]
    yield Changes(tuple(left))


class Reader:
    """Bytes in, messages out."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Message]:
        """The messages that are complete now. Raises MalformedMessage; nothing can be read after that."""
        self._buffer += data
        messages: list[Message] = []
        while len(self._buffer) >= _LENGTH_BYTES:
            length = int.from_bytes(self._buffer[:_LENGTH_BYTES], "big")
            if length > MAX_FRAME_BYTES:
                raise MalformedMessage("length", 0, f"{length} bytes, {MAX_FRAME_BYTES} at most")
            end = _LENGTH_BYTES + length
            if len(self._buffer) < end:
                break
            try:
                messages.append(_decoder.decode(self._buffer[_LENGTH_BYTES:end]))
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise MalformedMessage("message", _LENGTH_BYTES, str(error)) from None
            del self._buffer[:end]
        return messages
