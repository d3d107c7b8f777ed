"""The store on an etcd cluster (3.4 or newer), over its v3 gRPC API."""

import asyncio
import math
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import assert_never
from urllib.parse import unquote

from plait.store.api import (
    Batch,
    Committed,
    Compare,
    Conflict,
    Driver,
    KeyAt,
    LeaseId,
    LeaseLost,
    PrefixUnchanged,
    Put,
    Revision,
    Snapshot,
    StoreError,
    Write,
    WrittenSince,
)
from plait.store.etcd.client import (
    COMPACT,
    GRANT,
    KEEP_ALIVE,
    REVOKE,
    TXN,
    EtcdClient,
    Login,
    Tls,
)
from plait.store.etcd.combining import Combiner
from plait.store.etcd.condition import EtcdCondition
from plait.store.etcd.errors import expecting
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.store.etcd.quiet_grpc import grpc
from plait.store.etcd.reading import EtcdReading, is_compacted, item, range_of, text
from plait.store.etcd.watch import BUFFER_BYTES, PATIENCE_S, EtcdWatches
from plait.store.keys import SETTINGS
from plait.store.limits import check_commit, check_get, check_ttl
from plait.store.open import options_of, split_url
from plait.store.url import address_of, password_of

TIMEOUT_S = 5.0
"""How long a request may take, with every endpoint tried, before the store counts as unavailable."""

HISTORY_S = 3600.0
"""How long history is kept. A watch that was cut off for longer begins with a new snapshot."""

FEW_COMPARES = 32
"""A commit with more is first sent without the reads that explain a conflict, and again with them if it
fails. They are a third of its operations, and etcd writes them to its log even if it does not need them."""

_MOD, _GREATER, _LESS = pb.Compare.MOD, pb.Compare.GREATER, pb.Compare.LESS

_OPTIONS = ("ca", "cert", "key", "password-file")
_PORT = 2379


class EtcdStore(Driver):
    """The store contract on the etcd cluster at `endpoints` ("host:port"); connects at first use.

    `timeout_s` bounds a request, `patience_s` how long a watch waits for an unreachable server,
    `buffer_bytes` what a watch holds for a slow reader, `history_s` how much history the clients that have
    leases leave in etcd. Raises StoreError if a file of `tls` can't be used.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None = None,
        login: Login | None = None,
        timeout_s: float = TIMEOUT_S,
        patience_s: float = PATIENCE_S,
        buffer_bytes: int = BUFFER_BYTES,
        history_s: float = HISTORY_S,
    ) -> None:
        self._client = EtcdClient(endpoints, tls=tls, login=login, timeout_s=timeout_s)
        self._reading = EtcdReading(self._client)
        self._watches = EtcdWatches(self._client, patience_s=patience_s, buffer_bytes=buffer_bytes)
        self._combiner = Combiner(self._client, self._transact)
        self._condition = EtcdCondition(self._client)
        self._history_s = history_s
        self._compacting: asyncio.Task[None] | None = None
        self._closed = False

    async def first(self, prefix: str, count: int) -> Snapshot:
        return (await self.snapshots([prefix], most=count))[0]

    async def snapshots(self, prefixes: Sequence[str], *, most: float = math.inf) -> list[Snapshot]:
        while True:
            self._check_open()
            # The revision was compacted between two requests: start again at a newer one.
            with expecting(grpc.StatusCode.OUT_OF_RANGE):
                return await self._reading.read(prefixes, most=most)

    async def get(self, keys: Sequence[str]) -> Snapshot:
        check_get(keys)
        reads = [pb.RequestOp(request_range=pb.RangeRequest(key=key.encode())) for key in keys]
        self._check_open()
        answer = await self._client.ask(TXN, pb.TxnRequest(success=reads))
        found = [kv for response in answer.responses for kv in response.response_range.kvs]
        return Snapshot(Revision(answer.header.revision), {text(kv.key): item(kv) for kv in found})

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        check_commit(compares, writes)
        self._check_open()
        request = pb.TxnRequest()
        add_compare, add_write = request.compare.add, request.success.add
        for compare in compares:
            _fill_compare(add_compare(), compare)
        for write in writes:
            _fill_write(add_write(), write)
        if len(compares) > FEW_COMPARES and (
            revision := await self._combiner.attempt(request, compares, writes)
        ):
            return Committed(revision)
        # The same transaction reads why a compare failed: a later read might give another answer.
        request.failure.extend(map(_read_compared, compares))
        answer = await self._transact(request)
        if answer.succeeded:
            return Committed(Revision(answer.header.revision))
        results = zip(compares, answer.responses, strict=True)
        return Conflict(
            tuple(compare for compare, response in results if not _held(compare, response.response_range))
        )

    async def _transact(self, request: pb.TxnRequest) -> pb.TxnResponse:
        with expecting(grpc.StatusCode.NOT_FOUND):
            return await self._client.ask_once(TXN, request)
        raise LeaseLost("the lease of a write is gone: grant a new one and write again")

    async def watch(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        self._check_open()
        async with aclosing(self._watches.follow(prefix, after)) as batches:
            async for batch in batches:
                yield batch

    async def grant(self, ttl_s: float) -> LeaseId:
        """A lease of whole seconds, rounded up; etcd itself gives no less than two."""
        check_ttl(ttl_s)
        self._check_open()
        if self._compacting is None:
            # Only clients with a lease compact: commands end too soon, and start faster without a log.
            from plait.store.etcd.compaction import Compaction

            compaction = Compaction(
                self,
                is_gone=lambda revision: is_compacted(self._client, revision),
                is_crowded=self._condition.is_crowded,
                history_s=self._history_s,
            )
            self._compacting = asyncio.create_task(compaction.run())
        # A lease whose answer was lost expires by itself, so the request may be repeated.
        return LeaseId((await self._client.ask(GRANT, pb.LeaseGrantRequest(TTL=math.ceil(ttl_s)))).ID)

    async def keep_alive(self, lease: LeaseId) -> None:
        self._check_open()
        # On the wire a stream of one message is a plain request, which takes half the CPU time.
        answer = await self._client.ask(KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease))
        if answer.TTL <= 0:
            raise LeaseLost(f"lease {lease} is gone: grant a new one and write its keys again")

    async def revoke(self, lease: LeaseId) -> None:
        self._check_open()
        with expecting(grpc.StatusCode.NOT_FOUND):
            await self._client.ask(REVOKE, pb.LeaseRevokeRequest(ID=lease))

    async def problems(self) -> tuple[str, ...]:
        async def has_managers() -> bool:
            return bool((await self.get([SETTINGS])).items)

        return await self._condition.problems(has_managers=has_managers)

    async def compact(self, revision: Revision) -> None:
        """Make etcd compact the history before `revision`."""
        self._check_open()
        with expecting(grpc.StatusCode.OUT_OF_RANGE):
            await self._client.ask(COMPACT, pb.CompactionRequest(revision=revision, physical=True))

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            try:
                if self._compacting is not None:
                    self._compacting.cancel()
                    await asyncio.wait([self._compacting])
                await self._watches.close()
                await self._combiner.close()
            finally:
                await self._client.close()

    def _check_open(self) -> None:
        if self._closed:
            raise StoreError("the store is closed", "open it again")


def _fill_compare(message: pb.Compare, compare: Compare) -> None:
    """Fill a message in its place, which takes a third of the time of building and copying one."""
    message.target = _MOD
    match compare:
        case KeyAt():
            # An absent key has mod revision 0, which is ABSENT. The default result is EQUAL.
            message.key, message.mod_revision = compare.key.encode(), compare.revision
        case WrittenSince():
            message.key = compare.key.encode()
            message.result, message.mod_revision = _GREATER, compare.revision - 1
        case PrefixUnchanged():
            # Over a range the compare holds if it holds for every key in it, so it holds for an empty one.
            message.key, message.range_end = range_of(compare.prefix)
            message.result, message.mod_revision = _LESS, compare.revision + 1
        case _:
            assert_never(compare)


def _read_compared(compare: Compare) -> pb.RequestOp:
    """Return the read that shows whether `compare` holds: of the key, or of the first newer one there."""
    match compare:
        case KeyAt(key, _) | WrittenSince(key, _):
            return pb.RequestOp(request_range=pb.RangeRequest(key=key.encode(), keys_only=True))
        case PrefixUnchanged(prefix, revision):
            first, range_end = range_of(prefix)
            newer = pb.RangeRequest(
                key=first, range_end=range_end, min_mod_revision=revision + 1, limit=1, keys_only=True
            )
            return pb.RequestOp(request_range=newer)
        case _:
            assert_never(compare)


def _held(compare: Compare, found: pb.RangeResponse) -> bool:
    match compare:
        case KeyAt(_, revision):
            return (found.kvs[0].mod_revision if found.kvs else 0) == revision
        case WrittenSince(_, revision):
            return (found.kvs[0].mod_revision if found.kvs else 0) >= revision
        case PrefixUnchanged():
            return not found.kvs
        case _:
            assert_never(compare)


def _fill_write(message: pb.RequestOp, write: Write) -> None:
    if isinstance(write, Put):
        put = message.request_put
        put.key, put.value = write.key.encode(), write.value
        if write.lease is not None:
            put.lease = write.lease
    else:
        message.request_delete_range.key = write.key.encode()


def open_store(url: str) -> EtcdStore:
    """Return the store at an etcd:// or etcds:// URL. Raises StoreError."""
    parts = split_url(url)
    options = options_of(parts, _OPTIONS)
    files = {name: Path(options[name]) for name in ("ca", "cert", "key") if name in options}
    if files and parts.scheme == "etcd":
        raise StoreError("store URL names TLS files, and no TLS", "use etcds:// instead of etcd://")
    login, _, addresses = parts.netloc.rpartition("@")
    user, _, password = login.partition(":")
    return EtcdStore(
        [str(address_of(address, "etcd", _PORT)) for address in addresses.split(",")],
        tls=Tls(**files) if parts.scheme == "etcds" else None,
        login=Login(unquote(user), password_of(unquote(password), options, user)) if user else None,
    )
