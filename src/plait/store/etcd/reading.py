"""Reading prefixes from etcd: many in one request, and large ones in pages.

Rule 1: no answer holds more than a page of keys, however many prefixes are asked for: a burst of megabytes
overflows the queues of a userspace switch that carries tenants' packets over the same link.
Rule 2: every request is at the revision of the first.
Rule 3: a long range is read in pieces, the keys that share their first characters. For each page etcd counts
all keys up to the range's end (`treeIndex.Revisions`): fifty million for the pages of 100,000 keys.
"""

import asyncio
import math
from collections import deque
from collections.abc import Iterator, Sequence

import msgspec

from plait.store.api import Item, Revision, Snapshot
from plait.store.etcd.client import TXN, EtcdClient
from plait.store.etcd.errors import expecting
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.store.etcd.quiet_grpc import grpc
from plait.store.limits import after_prefix

_ALL = b"\0"
_PAGE_KEYS = 100
"""About 25 KB of endpoints."""

_LONG = 1000
"""Keys of a range that is read in pieces."""

_REQUESTS_AT_ONCE = 2
"""Parallel requests of one client, for all its callers together: see rule 1."""

_KEYS_PER_S = 20_000
_FREE_KEYS = 1500
"""How fast many prefixes are read, after a first burst of this many keys; one prefix is read as fast as its
pages come. Two hundred networks of a router are read without a pause, ten thousand endpoints in half a
second.
"""

_RANGES_AT_ONCE = 20
"""Prefixes in one request (etcd allows 128 by default). Each may bring five keys at first: a network with two
subnets that a router is on is read whole."""


class _Piece(msgspec.Struct):
    """The keys before `end` that have their first `shared` bytes in common.

    `until`: how many keys of the prefix have been read once this piece is.
    """

    end: bytes
    shared: int
    until: int = 0


class _Range:
    """The unread rest of a prefix: it begins at `key`; `left` keys remain, as far as is known.

    At most `most` keys are read in all.
    """

    def __init__(self, prefix: str, left: int, most: float) -> None:
        self.key, end = range_of(prefix)
        self.left = min(left, most)
        self._most = most
        self.items: dict[str, Item] = {}
        self._read = 0
        self._pieces = [_Piece(end, shared=len(prefix.encode()))]
        """Each inside the one before."""

    def request(self, limit: int, revision: int) -> pb.RequestOp:
        end = self._pieces[-1].end
        asked = pb.RangeRequest(key=self.key, range_end=end, limit=limit, revision=revision)
        return pb.RequestOp(request_range=asked)

    def take(self, page: pb.RangeResponse) -> bool:
        """True if there is more to read."""
        piece = self._pieces[-1]
        piece.until = self._read + page.count  # counted from `key` on
        self._read += len(page.kvs)
        self.items.update((text(kv.key), item(kv)) for kv in page.kvs)
        self.left = min(self._pieces[0].until, self._most) - self._read
        if page.more:
            last = page.kvs[-1].key
            self.key = last + b"\0"
            if page.count > _LONG and len(last) > piece.shared:
                self._pieces.append(_Piece(_behind(last[: piece.shared + 1]), piece.shared + 1))
        while self._pieces and self._pieces[-1].until == self._read:
            self.key = self._pieces.pop().end
        return self.left > 0


def _behind(head: bytes) -> bytes:
    """Return the first key after those that begin with `head`; UTF-8 has no byte 255 that would overflow."""
    return head[:-1] + bytes((head[-1] + 1,))


class EtcdReading:
    """Reads for all users of one client."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._turns = asyncio.Semaphore(_REQUESTS_AT_ONCE)
        self._paid_until = 0.0

    async def read(self, prefixes: Sequence[str], *, most: float = math.inf) -> list[Snapshot]:
        """All of `prefixes`, or the first `most` keys of each, at one revision.

        Raises AioRpcError: out of range if that was compacted since.
        """
        share = _PAGE_KEYS // min(max(1, len(prefixes)), _RANGES_AT_ONCE)
        ranges = [_Range(prefix, share, most) for prefix in prefixes]
        waiting, revision = deque(ranges), 0
        while waiting:
            portion = list(_portion(waiting))
            request = pb.TxnRequest(success=[each.request(limit, revision) for each, limit in portion])
            async with self._turns:
                answer = await self._client.ask(TXN, request)
                if len(ranges) > 1:
                    await self._pace(sum(len(each.response_range.kvs) for each in answer.responses))
            revision = revision or answer.header.revision
            for (each, _), response in zip(portion, answer.responses, strict=True):
                if each.take(response.response_range):
                    waiting.append(each)
        return [Snapshot(Revision(revision), each.items) for each in ranges]

    async def _pace(self, keys: int) -> None:
        """Hold the turn until `keys` more may have been read."""
        now = asyncio.get_running_loop().time()
        self._paid_until = max(self._paid_until, now - _FREE_KEYS / _KEYS_PER_S) + keys / _KEYS_PER_S
        if self._paid_until > now:
            await asyncio.sleep(self._paid_until - now)


def _portion(waiting: deque[_Range]) -> Iterator[tuple[_Range, int]]:
    """Yield the ranges of the next request, each with the limit of its keys; together they make a page."""
    room = _PAGE_KEYS
    for _ in range(min(len(waiting), _RANGES_AT_ONCE)):
        if room <= 0:
            return
        each = waiting.popleft()
        limit = int(min(each.left, room))
        room -= limit
        yield each, limit


def item(kv: pb.KeyValue) -> Item:
    """Convert etcd's key-value pair to the contract's `Item`."""
    return Item(kv.value, Revision(kv.mod_revision))


async def latest_revision(client: EtcdClient, prefix: str) -> Revision:
    """Return the cluster's revision, by a linearizable read of one key under `prefix`. Raises StoreError."""
    first, end = range_of(prefix)
    read = pb.RangeRequest(key=first, range_end=end, limit=1, keys_only=True)
    answer = await client.ask(TXN, pb.TxnRequest(success=[pb.RequestOp(request_range=read)]))
    return Revision(answer.header.revision)


async def is_compacted(client: EtcdClient, revision: Revision) -> bool:
    """Whether the history at `revision` is gone. Raises StoreError."""
    read = pb.RangeRequest(key=b"plait/", revision=revision, count_only=True)
    with expecting(grpc.StatusCode.OUT_OF_RANGE):
        await client.ask(TXN, pb.TxnRequest(success=[pb.RequestOp(request_range=read)]))
        return False
    return True


def range_of(prefix: str) -> tuple[bytes, bytes]:
    """`key` and `range_end` of everything under `prefix`. Source: rpc.proto, RangeRequest.range_end."""
    end = after_prefix(prefix)
    return prefix.encode() or _ALL, _ALL if end is None else end.encode()


def text(key: bytes) -> str:
    """Return a key as text; bytes that are not UTF-8, written by another program, are replaced."""
    return key.decode(errors="replace")
