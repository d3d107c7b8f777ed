"""Answers to questions about our own names.

Encoded answers are cached in the scope, keyed by the question without its id and the case of its letters. The
answer repeats the client's id and case, by which some clients detect forgeries. Equal questions get the
addresses in turn.

An answer that does not fit UDP has as many addresses as fit, because musl before 1.2.4 can't ask by TCP. The
own zone is not signed.
"""

from collections.abc import Callable

import msgspec

from plait.features.dns.resolver.name_index import ForeignName, FoundName, Scope
from plait.features.dns.resolver.network_names import NameRecords
from plait.model.entities import OtherNames
from plait.wire.dns import (
    AA,
    HEADER_BYTES,
    IN,
    MAX_MESSAGE_BYTES,
    OWNER_OF_QUESTION,
    TC,
    Code,
    Query,
    Type,
    answer_head,
    decode_query,
    encode_labels,
    encode_opt,
    encode_record,
    format_error,
    refusal,
)
from plait.wire.errors import MalformedMessage

MAX_KEPT = 4096
"""Answers that a scope caches; with more different questions, the cache is emptied."""
MAX_TURNS = 32
_OWN_TYPES = frozenset({Type.A, Type.AAAA, Type.ANY})
_OPT_BYTES = 11
_NO_COUNTS = (b"\0\1\0\0\0\0\0\0", b"\0\1\0\0\0\0\0\1")
_REFUSED = frozenset({Type.AXFR, Type.IXFR})


class Forward(msgspec.Struct, frozen=True, gc=False):
    """Another server has to be asked. `is_near`: see `ForeignName`."""

    query: Query
    is_near: bool


class _CachedAnswer(msgspec.Struct, gc=False):
    """An encoded answer without id and question; its addresses rotate, so there is a body for each order."""

    head: bytes
    bodies: tuple[bytes, ...]
    at: int = 0


class Answering:
    """Answers queries for Plait's own names. `ttl_s` is the TTL of answers; `serial` counts changes."""

    def __init__(self, ttl_s: int, serial: Callable[[], int] = lambda: 0) -> None:
        self._ttl_s = ttl_s
        self._serial = serial

    def answer(self, scope: Scope, data: bytes, *, by_tcp: bool = False) -> bytes | Forward | None:
        """Return the answer to a message; None to drop it."""
        end = data.find(0, HEADER_BYTES) + 1
        rest = data[end:]
        key: object = None
        if not by_tcp and data[4:HEADER_BYTES] in _NO_COUNTS and len(rest) in (4, 4 + _OPT_BYTES):
            # Labels differ from their lower-case form in letters alone: lengths are below 64.
            key = data[2:4], data[10:end].lower(), rest
            cached = scope.answers.get(key)
            if isinstance(cached, _CachedAnswer):
                cached.at = (cached.at + 1) % len(cached.bodies)
                return data[:2] + cached.head + data[HEADER_BYTES : end + 4] + cached.bodies[cached.at]
        if not isinstance(query := read_query(data), Query):
            return query
        found = scope.find_for(query)
        is_ours = isinstance(found, FoundName) and (found.node is not None or bool(found.zone))
        if not is_ours and scope.other_names is not OtherNames.FORWARD:
            return Forward(query, is_near=True)
        if scope.is_internal:
            # A refusal would do as well, but musl waits for another answer, and Docker asks its next server.
            found = FoundName(()) if isinstance(found, ForeignName) else found
        elif isinstance(found, ForeignName):
            return Forward(query, found.is_near)
        elif not is_ours and (scope.forwards_single_labels or query.type not in _OWN_TYPES):
            return Forward(query, is_near=True)
        size_bytes = MAX_MESSAGE_BYTES if by_tcp else min(query.size_bytes, scope.max_size_bytes)
        made = self._make_answer(query, found, size_bytes)
        if len(scope.answers) >= MAX_KEPT:
            scope.answers.clear()
        if key is None:  # Only its turn is used again.
            key = query.labels, query.type
            if isinstance(last := scope.answers.get(key), _CachedAnswer):
                made.at = (last.at + 1) % len(made.bodies)
        scope.answers[key] = made
        return query.id.to_bytes(2, "big") + made.head + query.question + made.bodies[made.at]

    def _make_answer(self, query: Query, found: FoundName, size_bytes: int) -> _CachedAnswer:
        turns, more = self._records(query, found)
        opt = encode_opt(query)
        code = Code.NOERROR if found.node is not None else Code.NXDOMAIN
        authority = b"" if turns[0] else self._authority(found)
        room = size_bytes - HEADER_BYTES - len(query.question) - len(opt)
        fitting, flags = len(turns[0]), AA
        if sum(map(len, turns[0])) > room:
            # Clients that can't ask by TCP (musl before 1.2.4) make do with some of it.
            fitting, flags = room // max(map(len, turns[0])), AA | TC
        if sum(map(len, turns[0])) + sum(map(len, more)) > room:
            more.clear()
        counts = (fitting, int(bool(authority)), len(more) + int(bool(opt)))
        head = answer_head(query, code=code, flags=flags, counts=counts)
        end = b"".join((authority, *more, opt))
        return _CachedAnswer(head, tuple(b"".join(turn[:fitting]) + end for turn in turns))

    def _records(self, query: Query, found: FoundName) -> tuple[list[tuple[bytes, ...]], list[bytes]]:
        """The answer's records in each order, and those that come with them."""
        wants, node, more = query.type, found.node, list[bytes]()
        if found.pointers and wants in (Type.PTR, Type.ANY):
            return [tuple(self._record(Type.PTR, encode_labels(name)) for name in found.pointers)], more
        if node is None:
            return [()], more
        if wants == Type.SOA and found.zone and query.labels == found.zone:
            return [(self._record(Type.SOA, self._soa(found)),)], more
        if wants == Type.SRV and node.targets:
            answers = tuple(
                self._record(Type.SRV, bytes(4) + target.number.to_bytes(2, "big") + encode_labels(name))
                for target in node.targets
                for name in ((*target.name, *found.origin),)
            )
            for target in {each.name: each for each in node.targets}.values():
                owner = encode_labels((*target.name, *found.origin))
                addresses = NameRecords(target.v4, target.v6)
                more += self._addresses(addresses, Type.ANY, owner)
            return [answers], more
        records = self._addresses(node, wants, OWNER_OF_QUESTION)
        turns = [(*records[at:], *records[:at]) for at in range(min(len(records), MAX_TURNS))]
        return turns or [()], more

    def _addresses(self, node: NameRecords, wants: int, owner: bytes) -> list[bytes]:
        records = []
        if wants in (Type.A, Type.ANY):
            records += [encode_record(owner, Type.A, self._ttl_s, each) for each in node.v4]
        if wants in (Type.AAAA, Type.ANY):
            records += [encode_record(owner, Type.AAAA, self._ttl_s, each) for each in node.v6]
        return records

    def _record(self, type: Type, data: bytes) -> bytes:
        return encode_record(OWNER_OF_QUESTION, type, self._ttl_s, data)

    def _authority(self, found: FoundName) -> bytes:
        """The SOA record of a negative answer, which says how long to cache it (RFC 2308, section 3)."""
        return encode_record(encode_labels(found.zone), Type.SOA, self._ttl_s, self._soa(found))

    def _soa(self, found: FoundName) -> bytes:
        names = encode_labels((b"ns", *found.zone)) + encode_labels((b"hostmaster", *found.zone))
        numbers = (self._serial() & 0xFFFFFFFF, self._ttl_s, self._ttl_s, 86400, self._ttl_s)
        return names + b"".join(number.to_bytes(4, "big") for number in numbers)


def read_query(data: bytes) -> Query | bytes | None:
    """Return a query that the resolver serves; else its refusal, or None to drop it."""
    try:
        query = decode_query(data)
    except MalformedMessage:
        return format_error(data)
    return query if (code := _refused(query)) is None else refusal(query, code)


def _refused(query: Query) -> int | None:
    if query.opcode:
        return Code.NOTIMP
    if query.version:
        return Code.BADVERS
    if query.class_ != IN or query.type in _REFUSED:
        return Code.REFUSED
    return None
