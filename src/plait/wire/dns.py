"""DNS messages, as far as a server has to read and write them itself (RFC 1035, section 4; RFC 6891).

offset  bytes  field
     0      2  id
     2      2  flags: QR, opcode (4 bits), AA, TC, RD, RA, Z, AD, CD, response code (4 bits)
     4      2  QDCOUNT: questions
     6      2  ANCOUNT: answers
     8      2  NSCOUNT: authority
    10      2  ARCOUNT: additional
    12         the question: a name as labels, ended by an empty one; 2 bytes type, 2 bytes class

dnspython reads the answers of other servers. Queries are read here, because they are short and frequent.
"""

import re
from collections.abc import Iterable
from enum import IntEnum
from struct import Struct

import msgspec

from plait.wire.errors import MalformedMessage

PORT = 53
HEADER_BYTES = 12
LEAST_SIZE_BYTES = 512
"""The size that every client accepts by UDP (RFC 1035, 4.2.1)."""
MAX_SIZE_BYTES = 1232
"""A size that no link has to fragment, so Plait neither sends nor requests more by UDP on a link."""
MAX_MESSAGE_BYTES = 65535

QR, AA, TC, RD, RA, AD, CD = 0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x0020, 0x0010
OPCODE, RCODE = 0x7800, 0x000F
IN = 1
DO = 0x8000
OWNER_OF_QUESTION = b"\xc0\x0c"
"""A pointer to the name in the question (RFC 1035, 4.1.4)."""

Labels = tuple[bytes, ...]

_HEADER = Struct("!HHHHHH")
_RECORD = Struct("!HHIH")
_OPT_RECORD = Struct("!BHHBBHH")
_MAX_NAME_BYTES = 255
_MAX_LABEL_BYTES = 63
_ESCAPED = re.compile(rb"[^A-Za-z0-9_-]")


class Type(IntEnum):
    """Record types (RFC 1035, 3.2.2, and those that came later)."""

    A = 1
    NS = 2
    SOA = 6
    PTR = 12
    MX = 15
    AAAA = 28
    SRV = 33
    OPT = 41
    SVCB = 64
    HTTPS = 65
    IXFR = 251
    AXFR = 252
    ANY = 255


class Code(IntEnum):
    """Response codes (RFC 1035, 4.1.1); those above 15 need EDNS (RFC 6891, 6.1.3)."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class Query(msgspec.Struct, frozen=True, gc=False):
    """A question. `question` are its bytes as they came, `labels` those of its name, lower-case.

    `size_bytes` is the size that the client accepts by UDP, `has_edns` whether it used EDNS, `is_dnssec` its
    DO bit, and `version` its EDNS version.
    """

    id: int
    flags: int
    question: bytes
    labels: Labels
    type: int
    class_: int
    size_bytes: int = LEAST_SIZE_BYTES
    has_edns: bool = False
    is_dnssec: bool = False
    version: int = 0

    @property
    def opcode(self) -> int:
        return (self.flags & OPCODE) >> 11


def decode_query(data: bytes) -> Query:
    """The question in a message with exactly one. Raises MalformedMessage.

    More than one is a format error by RFC 9619; so are bytes beyond the records that the header counts.
    """
    if len(data) < HEADER_BYTES:
        raise MalformedMessage("header", 0, f"{len(data)} bytes, expected {HEADER_BYTES}")
    id, flags, questions, answers, authority, additional = _HEADER.unpack_from(data)
    if flags & QR:
        raise MalformedMessage("QR", 2, "a response, expected a query")
    if questions != 1 or answers or authority:
        raise MalformedMessage("counts", 4, f"{questions} questions, {answers} + {authority} records")
    labels, at = decode_labels(data, HEADER_BYTES)
    if len(data) < at + 4:
        raise MalformedMessage("question", at, "ends before its class")
    type, class_ = int.from_bytes(data[at : at + 2], "big"), int.from_bytes(data[at + 2 : at + 4], "big")
    query = Query(
        id, flags, data[HEADER_BYTES : at + 4], tuple(each.lower() for each in labels), type, class_
    )
    at += 4
    for _ in range(additional):
        query, at = _with_record(query, data, at)
    if at != len(data):
        raise MalformedMessage("message", at, f"{len(data) - at} bytes more than it counts")
    return query


def _with_record(query: Query, data: bytes, at: int) -> tuple[Query, int]:
    """Return the query with the data of an additional record, and where the record ends."""
    labels, at = decode_labels(data, at)
    if len(data) < at + _RECORD.size:
        raise MalformedMessage("record", at, "ends before its length")
    type, size_bytes, flags, length = _RECORD.unpack_from(data, at)
    at += _RECORD.size
    end = at + length
    if len(data) < end:
        raise MalformedMessage("record", at, f"{len(data) - at} bytes, expected {length}")
    if type != Type.OPT:
        return query, end
    if labels or query.has_edns:
        raise MalformedMessage("OPT", at, "a second one, or not of the root (RFC 6891, 6.1.1)")
    while at < end:
        if end - at < 4 or end - at - 4 < (size := int.from_bytes(data[at + 2 : at + 4], "big")):
            raise MalformedMessage("OPT", at, "an option is longer than the record")
        at += 4 + size
    extended = msgspec.structs.replace(
        query,
        # Values below 512 are taken as 512 (RFC 6891, 6.2.3).
        size_bytes=max(size_bytes, LEAST_SIZE_BYTES),
        has_edns=True,
        is_dnssec=bool(flags & DO),
        version=flags >> 16 & 0xFF,
    )
    return extended, end


def decode_labels(data: bytes, at: int) -> tuple[Labels, int]:
    """The labels of an uncompressed name, and where it ends. Raises MalformedMessage."""
    labels: list[bytes] = []
    start = at
    while True:
        if at >= len(data):
            raise MalformedMessage("name", at, "ends without an empty label")
        length = data[at]
        at += 1
        if length == 0:
            return tuple(labels), at
        if length > _MAX_LABEL_BYTES:
            raise MalformedMessage("name", at - 1, f"a label of type {length >> 6}, expected a length")
        at += length
        # The empty label at the end counts, too.
        if at - start > _MAX_NAME_BYTES - 1:
            raise MalformedMessage("name", start, f"longer than {_MAX_NAME_BYTES} bytes")
        labels.append(data[at - length : at])


def labels_of(name: str) -> Labels | None:
    """The labels of a name in text; None if it can't be a name (an empty label, one that is too long)."""
    text = name.lower().removesuffix(".").encode()
    labels = tuple(text.split(b"."))
    # On the wire a length stands for each dot, and one more at either end.
    fits = max(map(len, labels)) <= _MAX_LABEL_BYTES and len(text) + 2 <= _MAX_NAME_BYTES
    return labels if fits and all(labels) else None


def text_of(labels: Labels) -> str:
    r"""Return a name as text in which bytes other than letters, digits, `-` and `_` are escaped.

    A dot within a label becomes `\046`, in decimal (RFC 1035, section 5.1).
    """
    escaped = (_ESCAPED.sub(lambda byte: b"\\%03d" % ord(byte[0]), label) for label in labels)
    return b".".join(escaped).decode() or "."


def encode_labels(labels: Iterable[bytes]) -> bytes:
    """An uncompressed name."""
    return b"".join(bytes((len(label),)) + label for label in labels) + b"\0"


def encode_record(owner: bytes, type: int, ttl_s: int, data: bytes) -> bytes:
    """A record of class IN; `owner` is an encoded name or a pointer."""
    return owner + _RECORD.pack(type, IN, ttl_s, len(data)) + data


def encode_opt(query: Query, code: int = 0) -> bytes:
    """The OPT record of an answer (RFC 6891, 6.1.2); nothing for a client that sent none."""
    if not query.has_edns:
        return b""
    flags = DO if query.is_dnssec else 0
    return _OPT_RECORD.pack(0, Type.OPT, MAX_SIZE_BYTES, code >> 4, 0, flags, 0)


def answer_head(
    query: Query, *, code: int, flags: int = 0, counts: tuple[int, int, int] = (0, 0, 0)
) -> bytes:
    """Return the header of an answer without its id: some flags are copied from the query."""
    copied = query.flags & (OPCODE | RD | CD)
    return _HEADER.pack(0, QR | RA | copied | flags | code & RCODE, 1, *counts)[2:]


def refusal(query: Query, code: int) -> bytes:
    """Return an answer with nothing but a response code."""
    opt = encode_opt(query, code)
    head = answer_head(query, code=code, counts=(0, 0, int(bool(opt))))
    return query.id.to_bytes(2, "big") + head + query.question + opt


def format_error(data: bytes) -> bytes | None:
    """Return the answer to bytes that are not a query: their header with FORMERR or NOTIMP.

    NOTIMP is for another operation. Returns None for a response, because two servers could refuse each other
    for ever, and for bytes without a whole header.
    """
    if len(data) < HEADER_BYTES or data[2] & 0x80:
        return None
    flags = int.from_bytes(data[2:4], "big") & (OPCODE | RD | CD)
    code = Code.NOTIMP if flags & OPCODE else Code.FORMERR
    return data[:2] + _HEADER.pack(0, QR | RA | flags | code, 0, 0, 0, 0)[2:]
