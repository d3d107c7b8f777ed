"""The watches of one etcd client: one stream for all of them.

One stream, not one for each: a stream costs the server some 18 KB, a watch on it 350 bytes (etcd's benchmark
of watch memory), and a host that is in fifty networks has a hundred watches.

Rule 1: a watch is at the revision that it received last; a new stream resumes it from there.
Rule 2: a batch is whole commits: fragments of a response are joined before readers get them.
Rule 3: buffers are bounded. The watch of a slow reader is cancelled, and resumed where it was once the reader
has read its buffer: etcd stores the history, until it compacts it.
Rule 4: a watch begins *at* the revision it already has and skips the changes it knows. Etcd before 3.4.34
(#18089) forgets a deletion at the very revision that it was compacted to, and would not report that to a
watch that begins right there.
Rule 5: a server behind the revision of a watch either lags or was restored from a backup. A linearizable
read, which shows the revision of the whole cluster, decides.
Rule 6: a backlog stays in etcd, because the stream's window is small. etcd sends a message for each commit
and watch while the client keeps up, and else one for all commits that a watch has missed (`syncWatchers`).

In return a far host receives about 64 KB of small messages for each round trip. One watch over all networks
would need fewer messages, but would send each host the endpoints of foreign networks.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Self

from plait.runtime.retry import Retry
from plait.store.api import (
    ABSENT,
    Batch,
    Change,
    Compacted,
    Revision,
    StoreDenied,
    StoreError,
    StoreUnavailable,
)
from plait.store.etcd.client import WATCH, Endpoint, EtcdClient, Metadata, stream
from plait.store.etcd.errors import explain, is_elsewhere_better, wants_new_login
from plait.store.etcd.pb import etcd_pb2 as pb
from plait.store.etcd.quiet_grpc import grpc
from plait.store.etcd.reading import latest_revision, range_of, text

PATIENCE_S = 4.0
"""How long watches wait for a server to come back before they report the store as unavailable.

Shorter than what is left of a lease at the worst (three quarters of 8 s), so that no lease can run out in an
unreported outage: hosts get a grace only after a reported one.
"""

BUFFER_BYTES = 4 << 20
"""How much a watch may hold for a slow reader."""

BEGUN_AT_ONCE = 16
"""How many watches begin before etcd has answered for one of them: hundreds of answers in a burst, each a
packet of its own, overflow the queues of a userspace switch on the same link."""

_DELETE = pb.Event.DELETE
_CHANGE_BYTES = 200
_FIRST_RETRY_S = 0.05


class _Watch:
    """One reader: its revision, and its unread changes."""

    def __init__(self, prefix: str, after: Revision) -> None:
        self.prefix = prefix
        self.after = after
        self.number = 0
        self.refused_login = False
        self.failure: StoreError | None = None
        self.wake = asyncio.Event()
        self._unread: list[Change] = []
        self._unread_up_to = after
        self._buffered_bytes = 0
        self._fragments: list[pb.Event] = []

    def begin(self, number: int) -> pb.WatchRequest:
        """A request for everything that this watch doesn't have yet."""
        self.number = number
        self._fragments = []
        key, range_end = range_of(self.prefix)
        create = pb.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=max(1, self.after),
            progress_notify=True,
            watch_id=number,
            fragment=True,
        )
        return pb.WatchRequest(create_request=create)

    def receive(self, response: pb.WatchResponse) -> None:
        events = [*self._fragments, *response.events]
        self._fragments = []
        if response.fragment and events:
            # The last commit may go on in the next fragment; those before it are whole.
            last = events[-1].kv.mod_revision
            self._fragments = [event for event in events if event.kv.mod_revision == last]
            events = events[: -len(self._fragments)]
        if events:
            self._keep(events)
        elif not (response.created or response.fragment):
            # A progress notice: no change up to here concerns this watch.
            self.after = max(self.after, Revision(response.header.revision))

    def _keep(self, events: Sequence[pb.Event]) -> None:
        """Whole commits, ready to be read."""
        changes = [
            Change(text(kv.key), None if event.type == _DELETE else kv.value)
            for event in events
            if (kv := event.kv).mod_revision > self.after
        ]
        self.after = max(self.after, Revision(events[-1].kv.mod_revision))
        if changes:
            self._unread += changes
            self._unread_up_to = self.after
            self._buffered_bytes += sum([_CHANGE_BYTES + len(change.value or b"") for change in changes])
            self.wake.set()

    def take(self) -> Batch | None:
        """Return all unread commits as one batch, because an agent reads the store after each removal."""
        changes, self._unread, self._buffered_bytes = tuple(self._unread), [], 0
        return Batch(self._unread_up_to, changes) if changes else None

    def is_full(self, limit_bytes: int) -> bool:
        return self._buffered_bytes > limit_bytes

    def fail(self, error: StoreError) -> None:
        self.failure = error
        self.wake.set()


class _Requests:
    """Requests to send on one stream, in order; watches are created a few at a time.

    An iterator and no generator: gRPC may leave it in the middle, and Python would need a task to end that.
    """

    def __init__(self) -> None:
        self._waiting: asyncio.Queue[pb.WatchRequest | None] = asyncio.Queue()
        self._may_begin = asyncio.Semaphore(BEGUN_AT_ONCE)
        self._is_over = False

    def put(self, request: pb.WatchRequest) -> None:
        self._waiting.put_nowait(request)

    def answered(self) -> None:
        """Allow the next watch, because etcd has created or refused one."""
        self._may_begin.release()

    def end(self) -> None:
        """End the stream of requests, because its connection is over."""
        self._is_over = True
        self._may_begin.release()
        self._waiting.put_nowait(None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pb.WatchRequest:
        request = await self._waiting.get()
        if request is not None and request.HasField("create_request"):
            await self._may_begin.acquire()
        if request is None or self._is_over:
            raise StopAsyncIteration
        return request


class EtcdWatches:
    """Every watch of one client."""

    def __init__(self, client: EtcdClient, *, patience_s: float, buffer_bytes: int) -> None:
        self._client = client
        self._patience_s = patience_s
        self._buffer_bytes = buffer_bytes
        self._watches: dict[int, _Watch] = {}
        self._last_number = 0
        self._requests = _Requests()
        self._unanswered: deque[int] = deque()
        self._streaming: asyncio.Task[None] | None = None
        self._has_received = False
        self._latest = ABSENT
        self._closed = False

    async def follow(self, prefix: str, after: Revision) -> AsyncGenerator[Batch, None]:
        """The batches of one watch, as `Store.watch` promises them."""
        watch = _Watch(prefix, after)
        self._begin(watch)
        try:
            while not self._closed:
                while (batch := watch.take()) is not None:
                    yield batch
                if watch.failure is not None:
                    raise watch.failure
                if watch.number not in self._watches:
                    self._begin(watch)
                await watch.wake.wait()
                watch.wake.clear()
        finally:
            self._end(watch)

    async def close(self) -> None:
        self._closed = True
        for watch in self._watches.values():
            watch.wake.set()
        if self._streaming is not None:
            self._streaming.cancel()
            # Not `await self._streaming`: a caller that is cancelled meanwhile has to notice.
            await asyncio.wait([self._streaming])

    def _begin(self, watch: _Watch) -> None:
        self._last_number += 1
        self._watches[self._last_number] = watch
        self._request(watch.begin(self._last_number))
        if self._streaming is None or self._streaming.done():
            self._streaming = asyncio.create_task(self._stream_for_ever())

    def _end(self, watch: _Watch) -> None:
        """Stop the server's side of `watch`; what is still under way for it belongs to no watch any more."""
        if self._watches.pop(watch.number, None) is not None:
            cancel = pb.WatchCancelRequest(watch_id=watch.number)
            self._requests.put(pb.WatchRequest(cancel_request=cancel))

    def _request(self, create: pb.WatchRequest) -> None:
        self._requests.put(create)
        self._unanswered.append(create.create_request.watch_id)

    async def _stream_for_ever(self) -> None:
        """Keep a stream open, and open a new one when it breaks, unless the server stays unavailable."""
        lost_at = self._now()
        async for retry in Retry(first_s=_FIRST_RETRY_S):
            self._has_received = False
            try:
                await self._stream()
            except StoreUnavailable as error:
                if self._has_received:
                    lost_at = self._now()
                    retry.succeeded()
                if self._now() - lost_at > self._patience_s:
                    self._fail_all(error)
                    return
            except StoreError as error:
                self._fail_all(error)
                return
            except Exception as error:
                self._fail_all(StoreError(f"etcd can't be watched: {error!r}"))
                return

    async def _stream(self) -> None:
        """Run one stream until it breaks or is refused (raises StoreError) or needs a new login (returns)."""
        endpoint, metadata = await self._client.connected()
        with endpoint.in_use():
            await self._stream_from(endpoint, metadata)

    async def _stream_from(self, endpoint: Endpoint, metadata: Metadata) -> None:
        self._begin_all()
        requests = self._requests
        call = stream(endpoint, WATCH, requests, metadata)
        try:
            async with aclosing(aiter(call)) as responses:
                async for response in responses:
                    self._has_received = True
                    if not await self._receive(response, metadata):
                        return
            raise StoreUnavailable(f"etcd {endpoint.address} ended the watch")
        except grpc.aio.AioRpcError as error:
            if wants_new_login(error.details()):
                self._client.forget_login(metadata)
            elif is_elsewhere_better(error):
                self._client.avoid(endpoint)
            raise explain(error, endpoint.address, self._client.user) from error
        finally:
            call.cancel()
            # gRPC goes on waiting for requests after the end of a call that it didn't end itself.
            requests.end()

    def _begin_all(self) -> None:
        """Resume every watch on a new stream."""
        self._requests = _Requests()
        self._unanswered = deque()
        self._latest = ABSENT
        for number, watch in self._watches.items():
            self._request(watch.begin(number))

    async def _receive(self, response: pb.WatchResponse, metadata: Metadata) -> bool:
        """False if the stream has to begin again with a new login."""
        number = response.watch_id
        if response.created and self._unanswered:
            # In the order of the requests; a refused one may come without its number (-1, since etcd 3.5.6).
            number = self._unanswered.popleft()
            self._requests.answered()
        watch = self._watches.get(number)
        if watch is None:
            return True
        if response.canceled:
            return self._cancelled(watch, response, metadata)
        if response.created:
            watch.refused_login = False
            if response.header.revision < watch.after and await self._is_restored(watch):
                # A watch from a future revision would be silent for a long time.
                self._end(watch)
                watch.fail(
                    Compacted(
                        f"etcd is at revision {self._latest} and {watch.prefix!r} at {watch.after}: it was "
                        "restored from a backup, take a new snapshot"
                    )
                )
                return True
        watch.receive(response)
        if watch.is_full(self._buffer_bytes):
            self._end(watch)
        return True

    async def _is_restored(self, watch: _Watch) -> bool:
        """Whether the cluster, and not only the member that was asked, is behind `watch`.

        A member that lags sends the watch all changes once it has caught up.
        """
        if self._latest < watch.after:
            self._latest = await latest_revision(self._client, watch.prefix)
        return self._latest < watch.after

    def _cancelled(self, watch: _Watch, response: pb.WatchResponse, metadata: Metadata) -> bool:
        reason = response.cancel_reason
        if response.compact_revision:
            error: StoreError = Compacted(
                f"etcd has compacted its history before revision {response.compact_revision}, "
                f"{watch.prefix!r} is at {watch.after}: take a new snapshot"
            )
        elif self._client.user and not watch.refused_login:
            # Etcd 3.4 returns "permission denied" for an expired token too, so one new login decides.
            watch.refused_login = True
            self._client.forget_login(metadata)
            return False
        else:
            user = f" for user {self._client.user!r}" if self._client.user else ""
            refusal = StoreDenied if "permission denied" in reason else StoreError
            error = refusal(f"etcd refuses to watch {watch.prefix!r}{user}: {reason or 'no reason given'}")
        self._watches.pop(watch.number, None)
        watch.fail(error)
        return True

    def _fail_all(self, error: StoreError) -> None:
        for watch in self._watches.values():
            watch.fail(type(error)(*error.args))
        self._watches = {}

    def _now(self) -> float:
        return asyncio.get_running_loop().time()
