"""Queries to upstream servers, and the check of their answers.

A forger has to guess id, port and the case of every letter of the name (RFC 5452; "DNS 0x20").
An answer that does not match is ignored, and is no failure of the server: somebody else may have sent it.

Cache of upstream answers, each for its TTL, within a limit of memory.
"""

from collections import OrderedDict
from collections.abc import Callable
from enum import Enum
from itertools import count
from struct import Struct
from typing import TYPE_CHECKING, Generic, TypeVar

import msgspec
from dns.exception import DNSException
from msgspec.structs import replace

from plait.wire.dns import (
    CD,
    DO,
    HEADER_BYTES,
    IN,
    MAX_MESSAGE_BYTES,
    MAX_SIZE_BYTES,
    QR,
    RCODE,
    RD,
    TC,
    Code,
    Labels,
    Query,
    Type,
    answer_head,
    encode_labels,
    encode_opt,
)
from plait.wire.resolv_conf import Server

if TYPE_CHECKING:
    import dns.message

K = TypeVar("K")

_TTL = Struct("!I")
_OVERHEAD_BYTES = 500
"""Approximate memory of an entry besides its records."""
MAX_TTL_S = 3600
"""Longest time in the cache: a changed record is seen after it at the latest."""
MAX_NEGATIVE_TTL_S = 300
FAILURE_TTL_S = 1
"""Time to cache a failure, so that clients don't repeat the query all at once (RFC 9520, 3.2)."""

_HEADER = Struct("!HHHHHH")
_OPT_RECORD = Struct("!BHHIH")
UNREADABLE = (DNSException, ValueError, LookupError, TypeError, AssertionError)
"""Exceptions of dnspython for bytes that are no message, as far as its source and fuzzing show."""


Bits = Callable[[int], int]
"""Returns as many unpredictable random bits as requested."""


class CachedAnswer(msgspec.Struct, frozen=True, gc=False):
    """An answer without header and question: its code, how many records of each section, the records.

    `ttl_offsets` are their TTLs' places. Names in it point into the question, which has the same length in
    every case of its letters.
    """

    code: int
    counts: tuple[int, int, int]
    records: bytes
    ttl_offsets: tuple[int, ...]
    ttl_s: int

    @property
    def has_answers(self) -> bool:
        """Whether the name exists and has such records."""
        return self.code == Code.NOERROR and self.counts[0] > 0


def with_ttl_limit(cached: CachedAnswer, most_ttl_s: int) -> CachedAnswer:
    """The same answer with TTLs of `most_ttl_s` at most."""
    records = bytearray(cached.records)
    _age(records, cached.ttl_offsets, 0, most_ttl_s)
    return replace(cached, records=bytes(records), ttl_s=min(cached.ttl_s, most_ttl_s))


def with_answer_ttls(message: bytes, most_ttl_s: int) -> bytes:
    """Return a message of `reply` with TTLs of `most_ttl_s` at most in its answer section."""
    _, _, _, answers, _, _ = _HEADER.unpack_from(message)
    at = _name_ends(message, HEADER_BYTES) + 4
    records = bytearray(message[at:])
    _age(records, _ttl_offsets(message, at, answers), 0, most_ttl_s)
    return message[:at] + records


def reply(cached: CachedAnswer, query: Query, *, age_s: int, most_ttl_s: int | None, by_tcp: bool) -> bytes:
    """The answer to one client, with TTLs as they are by now, and `most_ttl_s` at most."""
    opt = encode_opt(query)
    answers, authority, additional = cached.counts
    size_bytes = MAX_MESSAGE_BYTES if by_tcp else min(query.size_bytes, MAX_SIZE_BYTES)
    room = size_bytes - HEADER_BYTES - len(query.question) - len(opt)
    records, flags = bytearray(cached.records), 0
    if len(records) > room:
        # As many answers as fit, for clients that can't ask by TCP (musl before 1.2.4).
        ends = [end for each in cached.ttl_offsets[:answers] if (end := _end(records, each)) <= room]
        answers, authority, additional, flags = len(ends), 0, 0, TC
        del records[ends[-1] if ends else 0 :]
    _age(records, cached.ttl_offsets[: answers + authority + additional], age_s, most_ttl_s)
    counts = (answers, authority, additional + int(bool(opt)))
    head = answer_head(query, code=cached.code, flags=flags, counts=counts)
    return query.id.to_bytes(2, "big") + head + query.question + records + opt


def _age(records: bytearray, ttl_offsets: tuple[int, ...], age_s: int, most_ttl_s: int | None) -> None:
    for offset in ttl_offsets:
        ttl_s = max(_TTL.unpack_from(records, offset)[0] - age_s, 0)
        _TTL.pack_into(records, offset, ttl_s if most_ttl_s is None else min(ttl_s, most_ttl_s))


def _end(records: bytearray, ttl_offset: int) -> int:
    """Where a record ends: behind its TTL are a length and as many bytes."""
    at = ttl_offset + _TTL.size
    return at + 2 + int.from_bytes(records[at : at + 2], "big")


class Cache(Generic[K]):
    """Answers by question; what was used longest ago goes first. Time is an argument."""

    def __init__(self, *, max_entries: int, max_bytes: int) -> None:
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._entries: OrderedDict[K, tuple[CachedAnswer, float]] = OrderedDict()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: K, now: float) -> tuple[CachedAnswer, int] | None:
        """The answer and its age in whole seconds; None if there is none that still holds."""
        found = self._entries.get(key)
        if found is None:
            return None
        cached, since = found
        if now - since >= cached.ttl_s:
            self._drop(key)
            return None
        self._entries.move_to_end(key)
        return cached, int(now - since)

    def put(self, key: K, cached: CachedAnswer, now: float) -> None:
        """Keep it for its TTL; what holds for no time at all is not kept."""
        self._drop(key)
        if cached.ttl_s <= 0 or _size_bytes(cached) > self._max_bytes // 4:
            return
        self._entries[key] = cached, now
        self.size_bytes += _size_bytes(cached)
        while len(self._entries) > self._max_entries or self.size_bytes > self._max_bytes:
            self._drop(next(iter(self._entries)))

    def clear(self) -> None:
        self._entries.clear()
        self.size_bytes = 0

    def _drop(self, key: K) -> None:
        if (found := self._entries.pop(key, None)) is not None:
            self.size_bytes -= _size_bytes(found[0])


def _size_bytes(cached: CachedAnswer) -> int:
    return len(cached.records) + 8 * len(cached.ttl_offsets) + _OVERHEAD_BYTES


class QueryKey(msgspec.Struct, frozen=True):
    """A question without the parts that differ between clients. `servers`: a client's own ones.

    `is_of_docker`: as with Docker's resolver, only SERVFAIL and REFUSED lead to the next server.
    """

    labels: Labels
    type: int
    is_dnssec: bool
    is_unchecked: bool
    servers: tuple[Server, ...] = ()
    is_of_docker: bool = False

    @classmethod
    def of(cls, query: Query, servers: tuple[Server, ...] = (), *, is_of_docker: bool = False) -> "QueryKey":
        return cls(query.labels, query.type, query.is_dnssec, bool(query.flags & CD), servers, is_of_docker)


class Attempt(msgspec.Struct, frozen=True, gc=False):
    """One message to one server; `question` is what its answer has to repeat."""

    message: bytes
    question: bytes


class AnswerCheck(Enum):
    """Verdict on a received message."""

    GOOD = "good"
    BAD = "bad"
    """The server can't, or won't."""
    TRUNCATED = "truncated"
    """Ask it by TCP: the answer is too long, or the server changes the case of letters."""
    MISMATCH = "mismatch"
    """Not an answer to what was asked."""


def attempt(key: QueryKey, bits: Bits, *, with_edns: bool = True) -> Attempt:
    """A message with a random id and random case."""
    name = encode_labels(_in_random_case(label, bits) for label in key.labels)
    question = name + key.type.to_bytes(2, "big") + IN.to_bytes(2, "big")
    flags = RD | (CD if key.is_unchecked else 0)
    head = _HEADER.pack(bits(16), flags, 1, 0, 0, int(with_edns))
    dnssec = DO if key.is_dnssec else 0
    opt = _OPT_RECORD.pack(0, Type.OPT, MAX_SIZE_BYTES, dnssec, 0) if with_edns else b""
    return Attempt(head + question + opt, question)


def liveness_queries(bits: Bits) -> tuple[bytes, bytes]:
    """Questions for the root's servers, of which every server answers one at once, if only by a refusal.

    A server without a way to the root takes long for the one with RD; some home routers drop the one without.
    """
    question = b"\0" + Type.NS.to_bytes(2, "big") + IN.to_bytes(2, "big")
    known, found = (_HEADER.pack(bits(16), flags, 1, 0, 0, 0) + question for flags in (0, RD))
    return known, found


def check_answer(attempt: Attempt, answer: bytes, *, by_tcp: bool = False) -> AnswerCheck:
    """Check an answer to an attempt by its header and question alone."""
    if len(answer) < HEADER_BYTES or answer[:2] != attempt.message[:2]:
        return AnswerCheck.MISMATCH
    _, flags, questions, _, _, _ = _HEADER.unpack_from(answer)
    if not flags & QR or flags & 0x7800:
        return AnswerCheck.MISMATCH
    if questions == 0 and flags & RCODE == Code.FORMERR:
        # It did not even understand the question (RFC 6891, section 7).
        return AnswerCheck.BAD
    end = HEADER_BYTES + len(attempt.question)
    question = answer[HEADER_BYTES:end]
    if questions != 1 or question.lower() != attempt.question.lower():
        return AnswerCheck.MISMATCH
    if not by_tcp and (question != attempt.question or flags & TC):
        return AnswerCheck.TRUNCATED
    return AnswerCheck.GOOD if flags & RCODE in (Code.NOERROR, Code.NXDOMAIN) else AnswerCheck.BAD


def parse_answer(answer: bytes) -> CachedAnswer | None:
    """Return a good answer, encoded again with our own compression and without its OPT record.

    None if it is malformed.
    """
    import dns.message  # It takes 3 MB, and the agent imports this module only for its types.

    try:
        message = dns.message.from_wire(answer, ignore_trailing=False)
        code = message.rcode()
        if code > RCODE:
            return None
        ttl_s = _ttl_s(message)
        message.use_edns(False)
        written = message.to_wire(max_size=65535)
    except UNREADABLE:
        return None
    _, _, _, answers, authority, additional = _HEADER.unpack_from(written)
    at = _name_ends(written, HEADER_BYTES) + 4
    offsets = _ttl_offsets(written, at, answers + authority + additional)
    return CachedAnswer(code, (answers, authority, additional), written[at:], offsets, ttl_s)


def failure() -> CachedAnswer:
    """Return the cache entry for a question that no server could answer."""
    return CachedAnswer(Code.SERVFAIL, (0, 0, 0), b"", (), FAILURE_TTL_S)


def _in_random_case(label: bytes, bits: Bits) -> bytes:
    upper = bits(len(label))
    return bytes(
        byte ^ 0x20 if 0x61 <= byte <= 0x7A and upper >> position & 1 else byte
        for position, byte in enumerate(label)
    )


def _ttl_s(message: "dns.message.Message") -> int:
    """Return how long to cache it; without answers as long as its SOA permits (RFC 2308, section 5), or 0."""
    if message.answer:
        return min(MAX_TTL_S, *(each.ttl for each in (*message.answer, *message.authority)))
    for each in message.authority:
        if int(each.rdtype) == Type.SOA:
            return min(MAX_NEGATIVE_TTL_S, each.ttl, int(each[0].minimum))
    return 0


def _ttl_offsets(written: bytes, at: int, records: int) -> tuple[int, ...]:
    """Where TTLs are, counted from `at`; `written` is well-formed."""
    start, offsets = at, []
    for _ in range(records):
        at = _name_ends(written, at)
        offsets.append(at + 4 - start)
        at += 10 + int.from_bytes(written[at + 8 : at + 10], "big")
    return tuple(offsets)


def _name_ends(written: bytes, at: int) -> int:
    while (length := written[at]) != 0:
        if length >= 0xC0:
            return at + 2
        at += 1 + length
    return at + 1


class Open(msgspec.Struct, frozen=True):
    """Send `message` to a server from a port of its own; `received` or `failed` takes the outcome."""

    attempt: int
    server: Server
    message: bytes
    by_tcp: bool


class Close(msgspec.Struct, frozen=True):
    """An attempt is over: close its socket."""

    attempt: int


class Reply(msgspec.Struct, frozen=True):
    """The answer for the client that asked with this token."""

    token: object
    data: bytes


Output = Open | Close | Reply


class Outbox:
    """The messages that wait to be sent to servers and clients, by a shell that has sockets."""

    def __init__(self) -> None:
        self._output: list[Output] = []
        self._numbers = count(1)

    def open(self, server: Server, message: bytes, *, by_tcp: bool = False) -> int:
        """Ask a server; return the number of the attempt. Later attempts have higher numbers."""
        number = next(self._numbers)
        self._output.append(Open(number, server, message, by_tcp))
        return number

    def close(self, attempt: int) -> None:
        """Give up an attempt."""
        self._output.append(Close(attempt))

    def reply(self, token: object, data: bytes) -> None:
        """Answer a client."""
        self._output.append(Reply(token, data))

    def take(self) -> list[Output]:
        """Everything since the last call."""
        output, self._output = self._output, []
        return output
