"""One connection to a database. It ends at its first fault, and `RemoteStore` dials a new one.

A client library must not reconnect by itself, because the next server may have another history.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, TypeVar

from plait.store.api import (
    ABSENT,
    Committed,
    Compare,
    Conflict,
    LeaseId,
    Revision,
    Snapshot,
    StoreError,
    StoreUnavailable,
    Write,
)
from plait.store.interest import History, Interest, Watch

T = TypeVar("T")

ANSWER_TIMEOUT_S = 10.0
"""How long a request may take before its connection counts as broken."""

HISTORY_BYTES = 16 << 20
"""The history that a server keeps for watches. A watch that lags further begins with a new snapshot."""

_CANCEL_AGAIN_S = 0.1


class Head(NamedTuple):
    """A store's last commit. `stamp` differs between two commits that got the same revision."""

    revision: Revision = ABSENT
    stamp: int = 0


class Connection(ABC):
    """A driver's side of `RemoteStore`. `name` begins each message, as "redis 10.0.0.1:6379".

    A call raises StoreError if the server refuses it. StoreUnavailable and all other exceptions end the
    connection. Calls run concurrently, and are cancelled only when the connection ends.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.head = Head()
        self.interest = Interest()
        self.failure: StoreError | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        self._watched: Counter[str] = Counter()
        self._subscribed: set[str] = set()
        self._subscribing = asyncio.Lock()

    @abstractmethod
    async def read(self, prefixes: Sequence[str], most: int | None) -> list[Snapshot]:
        """Return the first `most` items (None: all) of each prefix, in order, at one revision."""

    @abstractmethod
    async def get(self, keys: Sequence[str]) -> Snapshot:
        """As `Store.get`."""

    @abstractmethod
    async def commit(
        self, compares: Sequence[Compare], writes: Sequence[Write]
    ) -> Committed | Conflict | None:
        """As `Store.commit`; None if the lease of a write is gone."""

    @abstractmethod
    async def history(self, prefix: str, first: Revision) -> History | None:
        """Return a portion of whole commits from `first` on; None if they are compacted."""

    @abstractmethod
    async def stamp(self, revision: Revision) -> int | None:
        """Return the stamp of a commit; None if it is compacted, or not made yet."""

    @abstractmethod
    async def subscribe(self, directory: str) -> None:
        """Touch `interest` for each further commit below `directory`, which is empty or ends in "/"."""

    @abstractmethod
    async def unsubscribe(self, directory: str) -> None:
        """Undo `subscribe`."""

    @abstractmethod
    async def grant(self, lease: LeaseId, ttl_s: float) -> None:
        """Create the lease; it may exist already."""

    @abstractmethod
    async def keep_alive(self, lease: LeaseId) -> bool:
        """Renew the lease; False if it is gone."""

    @abstractmethod
    async def revoke(self, lease: LeaseId) -> None:
        """As `Store.revoke`."""

    @abstractmethod
    async def expire(self) -> float | None:
        """End the leases that are due; return the seconds until the next one is. Always asks the server."""

    @abstractmethod
    async def compact(self, revision: Revision) -> None:
        """As `Driver.compact`."""

    @abstractmethod
    async def problems(self) -> list[str]:
        """As `Store.problems`, without `name`."""

    @abstractmethod
    async def disconnect(self) -> None:
        """Close the sockets without waiting for the server."""

    def advance(self, revision: int, stamp: int) -> Revision:
        """Record the head that an answer shows. A driver calls this for each read and commit, in order."""
        if revision < self.head.revision:
            raise StoreUnavailable("its data was removed or replaced")
        self.head = Head(Revision(revision), stamp)
        return self.head.revision

    def fail(self, reason: str) -> None:
        """End the connection: all calls raise StoreUnavailable."""
        if self.failure is None:
            self.failure = StoreUnavailable(
                f"{self.name}: {reason}", "check the server and the network path to it"
            )
            self.interest.wake_all()
            self._cancel_tasks()

    def spawn(self, work: Callable[[], Awaitable[T]]) -> asyncio.Task[T]:
        """Run `work` no longer than the connection lasts."""
        task = asyncio.create_task(self._supervised(work))
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        if self.failure is not None:
            task.cancel()  # It has not begun, so it can't swallow this.
        return task

    async def call(self, work: Callable[[], Awaitable[T]], timeout_s: float = ANSWER_TIMEOUT_S) -> T:
        """Return the result of `work`, which goes on if the caller is cancelled. Raises StoreError."""
        task = self.spawn(work)
        await asyncio.wait([task], timeout=timeout_s)
        if task.done() and not task.cancelled() and (self.failure is None or task.exception() is None):
            return task.result()
        self.fail(f"no answer in {timeout_s:g} s")
        raise StoreUnavailable(str(self.failure))

    @contextmanager
    def following(self, watch: Watch) -> Iterator[None]:
        """Wake `watch`, whose prefix is a directory, once `reconcile_subscription` has returned."""
        directory = watch.prefix
        self._watched[directory] += 1
        try:
            with self.interest.following(watch):
                yield
        finally:
            self._watched[directory] -= 1
            if not self._watched[directory]:
                del self._watched[directory]
                if self.failure is None:
                    self.spawn(lambda: self.reconcile_subscription(directory))

    async def reconcile_subscription(self, directory: str) -> None:
        """Be subscribed to `directory` exactly if a watch follows it."""
        async with self._subscribing:
            if directory in self._watched and directory not in self._subscribed:
                await self.subscribe(directory)
                self._subscribed.add(directory)
            elif directory in self._subscribed and directory not in self._watched:
                self._subscribed.remove(directory)
                await self.unsubscribe(directory)

    async def close(self) -> None:
        """End the connection and its tasks."""
        self.fail("the connection was closed")
        await self.disconnect()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _supervised(self, work: Callable[[], Awaitable[T]]) -> T:
        try:
            return await work()
        except Exception as error:
            if is_refusal(error):
                raise type(error)(f"{self.name}: {error}") from error
            self.fail(reason_of(error))
            raise

    def _cancel_tasks(self) -> None:
        """Cancel the tasks until they have ended, because `close` and with it the next dial wait for them.

        Libraries call `asyncio.wait_for`, which in Python 3.11 swallows a cancellation that comes together
        with the answer.
        """
        if self._tasks:
            asyncio.get_running_loop().call_later(_CANCEL_AGAIN_S, self._cancel_tasks)
        for task in self._tasks:
            task.cancel()

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        # Fetch the exception, or asyncio logs it when the caller was cancelled.
        if not task.cancelled():
            task.exception()


def is_refusal(error: Exception) -> bool:
    """Return whether the server has answered, so that another attempt would end the same."""
    return isinstance(error, StoreError) and not isinstance(error, StoreUnavailable)


def reason_of(error: BaseException) -> str:
    """Return a library's exception as a part of one line."""
    fallback = "no answer in time" if isinstance(error, TimeoutError) else type(error).__name__
    return " ".join(str(error).split()).rstrip(".")[:400] or fallback
