"""The plane "watch": the store carries reach. Nothing to configure, and as available as the store is.

A host writes a record for each of its endpoints and follows those of its networks. The leased host records
show which hosts are alive: so the death of a host with 5,000 endpoints is one event, and its return needs no
new writes.

A member of a cluster may write only keys that begin with its name. It puts its records there, and managers
copy them to their networks (`cluster/etcd/reports.py`). Readers see no difference.

While the store is unavailable all endpoints stay, and following resumes by itself: `events` ends only when
the store object is closed. `announce` and `withdraw` raise `ReachUnavailable` at once instead.

Without the managers' copies, reading by host would need a watch for each pair of hosts. A grant for each host
and network would make etcd recompute all rights at each first port.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from functools import partial
from typing import TypeVar

from plait.model import codec
from plait.model.entities import Endpoint
from plait.reach.api import Interest, Outage, Place, ReachEvent, ReachUnavailable, require_own, unlike
from plait.reach.hosts import Living, living_hosts
from plait.reach.refusals import Refusals
from plait.reach.watch_events import WatchEvents
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import (
    ABSENT,
    MAX_COMMIT_BYTES,
    MAX_COMMIT_OPS,
    Committed,
    Delete,
    Item,
    KeyAt,
    Put,
    Store,
    StoreDenied,
    StoreError,
)
from plait.store.reads import portions, read_all

_ENDPOINTS_PER_COMMIT = MAX_COMMIT_OPS // 2
_ATTEMPTS = 5

T = TypeVar("T")
_Layout = Callable[[str, Place, bytes], tuple[Put, ...]]
"""Returns the records by which a host announces an endpoint."""


def _by_network(host: str, place: Place, value: bytes) -> tuple[Put, ...]:
    return Put(keys.reach(*place, host), value), Put(keys.announced(host, *place), b"")


def _by_host(host: str, place: Place, value: bytes) -> tuple[Put, ...]:
    return (Put(keys.announced(host, *place), value),)


class WatchReach:
    """The plane as `host` sees it. `living`: the hosts whose records count; None: those with leases.

    `is_alone`: there is no other plane.
    """

    def __init__(
        self,
        store: Store,
        host: str,
        *,
        living: Living | None = None,
        is_alone: bool = True,
        retry: Callable[[], Retry] = Retry,
        refusals: Refusals | None = None,
    ) -> None:
        self.host = host
        self._store = store
        self._is_alone = is_alone
        self._retry = retry
        self._refusals = refusals or Refusals()
        self._living = living or partial(living_hosts, store, refusals=self._refusals)
        self.problem: str | None = None
        """The reason why no new events arrive at present; None while all is well."""
        self._layout: _Layout = _by_network

    async def run(self) -> None:
        """Return at once, because the store does the work."""

    async def announce(self, *endpoints: Endpoint) -> None:
        """Write new endpoints in one round trip, many in one commit; skip those that are stored already.

        Network by network: a commit costs every host a message for each network that it touches. After
        ReachUnavailable the first networks may be written.
        """
        own = require_own(self.host, endpoints)
        self._refuse_in_outage()
        wanted = {(endpoint.network, endpoint.port): endpoint for endpoint in own}
        for portion in _by_commit((place, codec.encode(wanted[place])) for place in sorted(wanted)):
            await self._within_rights(partial(self._announce, portion))

    async def withdraw(self, *endpoints: Endpoint) -> None:
        """Withdraw endpoints, many in one commit."""
        own = require_own(self.host, endpoints)
        self._refuse_in_outage()
        places = [(endpoint.network, endpoint.port) for endpoint in own]
        await self._within_rights(partial(self._withdraw, places))

    async def own_records(self) -> dict[Place, Endpoint]:
        """Read this host's records by its own index, without reading those of other hosts."""
        prefix = keys.announced.prefix(self.host)
        with _store_errors():
            index = await self._store.snapshot(prefix)
            own = {_place(key.removeprefix(prefix)): item for key, item in index.items.items()}
            found = {place: self._decode(place, item) for place, item in own.items() if item.value}
            named = {place: keys.reach(*place, self.host) for place in own if place not in found}
            items = await read_all(self._store, named.values())
            found.update((place, self._decode(place, items.get(key))) for place, key in named.items())
        return found

    async def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        """See `Reach.events`. Raises ReachUnavailable once the store is closed."""
        listener = WatchEvents(self._store, self.host, retry=self._retry, refusals=self._refusals)
        async with aclosing(listener.events(self._living(), interest)) as events:
            async for event in events:
                self.problem = listener.problem
                if event is not None:
                    yield event
                elif not self._is_alone:
                    yield Outage(is_over=self.problem is None)
        raise ReachUnavailable("the store was closed: open it again and ask again")

    def _refuse_in_outage(self) -> None:
        """Fail at once, because the next changes on the other planes would wait for the store's timeout."""
        if not self._is_alone and self.problem is not None:
            raise ReachUnavailable(f"endpoints can't be written to the store: {self.problem}")

    async def _within_rights(self, write: Callable[[_Layout], Awaitable[None]]) -> None:
        """Write by the layout that the store permits; a host's rights may shrink while its agent runs."""
        with _store_errors():
            try:
                await write(self._layout)
            except StoreDenied:
                await write(_by_host)
                self._layout = _by_host

    async def _announce(self, records: Mapping[Place, bytes], layout: _Layout) -> None:
        """Write one commit. Assume first that no record exists: so a new endpoint takes one round trip."""
        wanted = [put for place, value in records.items() for put in layout(self.host, place, value)]
        existing: Mapping[str, Item] = {}
        for _ in range(_ATTEMPTS):
            compares, writes = [], []
            for put in wanted:
                item = existing.get(put.key)
                if item is None or item.value != put.value:
                    writes.append(put)
                    if put.value:  # An index entry is empty, and the record's compare guards it.
                        compares.append(KeyAt(put.key, ABSENT if item is None else item.revision))
            if not writes or isinstance(await self._store.commit(compares, writes), Committed):
                return
            existing = (await self._store.get([put.key for put in wanted])).items
        raise ReachUnavailable(
            f"another agent writes endpoints for host {self.host!r}: give every agent a unique name"
        )

    async def _withdraw(self, places: Sequence[Place], layout: _Layout) -> None:
        for chunk in portions(places, _ENDPOINTS_PER_COMMIT):
            writes = [Delete(put.key) for place in chunk for put in layout(self.host, place, b"")]
            await self._store.commit([], writes)

    def _decode(self, place: Place, item: Item | None) -> Endpoint:
        key = keys.reach(*place, self.host)
        endpoint = None if item is None else self._refusals.decode(Endpoint, key, item.value)
        self._refusals.forget(key)  # This host replaces or withdraws its own record.
        return endpoint or unlike(place, self.host)


@contextmanager
def _store_errors() -> Iterator[None]:
    """Raise the store's errors as `ReachUnavailable`."""
    try:
        yield
    except StoreError as error:
        raise ReachUnavailable(f"endpoints can't be written to the store: {error}") from error


def _place(rest: str) -> Place:
    network, _, port = rest.partition("/")
    return network, port


def _by_commit(records: Iterable[tuple[Place, bytes]]) -> Iterator[dict[Place, bytes]]:
    """Yield portions of records that fit into one commit, leaving space for their keys."""
    portion: dict[Place, bytes] = {}
    size = 0
    for place, value in records:
        if portion and (len(portion) == _ENDPOINTS_PER_COMMIT or size + len(value) > MAX_COMMIT_BYTES // 2):
            yield portion
            portion, size = {}, 0
        portion[place] = value
        size += len(value)
    if portion:
        yield portion
