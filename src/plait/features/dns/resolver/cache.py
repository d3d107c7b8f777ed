"""Cache of upstream answers, each for its TTL, within a limit of memory."""

from collections import OrderedDict
from struct import Struct
from typing import Generic, TypeVar

import msgspec
from msgspec.structs import replace

from plait.wire.dns import HEADER_BYTES, MAX_MESSAGE_BYTES, TC, Code, Query, answer_head, encode_opt

K = TypeVar("K")

_TTL = Struct("!I")
_OVERHEAD_BYTES = 500
"""Approximate memory of an entry besides its records."""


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


def reply(cached: CachedAnswer, query: Query, *, age_s: int, most_ttl_s: int | None, by_tcp: bool) -> bytes:
    """The answer to one client, with TTLs as they are by now, and `most_ttl_s` at most."""
    opt = encode_opt(query)
    answers, authority, additional = cached.counts
    room = (MAX_MESSAGE_BYTES if by_tcp else query.size_bytes) - HEADER_BYTES - len(query.question) - len(opt)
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

    def _drop(self, key: K) -> None:
        if (found := self._entries.pop(key, None)) is not None:
            self.size_bytes -= _size_bytes(found[0])


def _size_bytes(cached: CachedAnswer) -> int:
    return len(cached.records) + 8 * len(cached.ttl_offsets) + _OVERHEAD_BYTES
