"""Queries to upstream servers, and the check of their answers.

A forger has to guess id, port and the case of every letter of the name (RFC 5452; "DNS 0x20").
An answer that does not match is ignored, and is no failure of the server: somebody else may have sent it.
"""

from collections.abc import Callable
from enum import Enum
from itertools import count
from struct import Struct

import dns.exception
import dns.message
import dns.rdatatype
import msgspec

from plait.features.dns.resolver.cache import CachedAnswer
from plait.wire.dns import (
    CD,
    DO,
    HEADER_BYTES,
    IN,
    MAX_SIZE_BYTES,
    QR,
    RCODE,
    RD,
    TC,
    Code,
    Labels,
    Query,
    Type,
    encode_labels,
)
from plait.wire.resolv_conf import Server

MAX_TTL_S = 3600
"""Longest time in the cache: a changed record is seen after it at the latest."""
MAX_NEGATIVE_TTL_S = 300
FAILURE_TTL_S = 1
"""Time to cache a failure, so that clients don't repeat the query all at once (RFC 9520, 3.2)."""

_HEADER = Struct("!HHHHHH")
_OPT_RECORD = Struct("!BHHIH")
_UNREADABLE = (dns.exception.DNSException, ValueError, LookupError, TypeError, AssertionError)
"""Exceptions of dnspython for bytes that are no message, as far as its source and fuzzing show."""


Bits = Callable[[int], int]
"""Returns as many unpredictable random bits as requested."""


class QueryKey(msgspec.Struct, frozen=True):
    """A question without the parts that differ between clients."""

    labels: Labels
    type: int
    is_dnssec: bool
    is_unchecked: bool

    @classmethod
    def of(cls, query: Query) -> "QueryKey":
        return cls(query.labels, query.type, query.is_dnssec, bool(query.flags & CD))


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
    try:
        message = dns.message.from_wire(answer, ignore_trailing=False)
        code = message.rcode()
        if code > RCODE:
            return None
        ttl_s = _ttl_s(message)
        message.use_edns(False)
        written = message.to_wire(max_size=65535)
    except _UNREADABLE:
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


def _ttl_s(message: dns.message.Message) -> int:
    """Return how long to cache it; without answers as long as its SOA permits (RFC 2308, section 5), or 0."""
    if message.answer:
        return min(MAX_TTL_S, *(each.ttl for each in (*message.answer, *message.authority)))
    for each in message.authority:
        if each.rdtype == dns.rdatatype.SOA:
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
