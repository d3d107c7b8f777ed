"""Managers copy the hosts' port reports to the shared keys, which members may not write.

    announced/<host>/<n>/<p>  --copied-->  reach/<n>/<p>/<host>, which the hosts of the network follow

Rule 1: a copy equals its announcement. An empty announcement means that its host writes the copy itself.
Rule 2: the reports of a port that was deleted are removed, because its host may be dead.
Rule 3: every manager does this, by compare-and-swap. There is no leader, so losing one delays nothing.
Rule 4: a frozen store is left alone, because half a backup has reports whose ports are still to come.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from plait.cluster.etcd.reconciling import keep_reconciled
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
    Write,
)
from plait.store.frozen import UnlessFrozen
from plait.store.reads import portions

_LONGEST_KEY = 1024
_LARGEST_BYTES = MAX_COMMIT_BYTES // 3
"""Larger announcements are not copied. A commit ends when it has this size, so that it always fits."""


class _Location(NamedTuple):
    """The keys that determine a copy."""

    port: str
    announced: str
    copy: str

    def writes(self, items: Mapping[str, Item]) -> list[Write]:
        if self.port not in items:
            return [Delete(key) for key in (self.announced, self.copy) if key in items]
        announced, copy = items.get(self.announced), items.get(self.copy)
        if announced is None or len(announced.value) > _LARGEST_BYTES:
            return [] if copy is None else [Delete(self.copy)]
        if announced.value and (copy is None or copy.value != announced.value):
            return [Put(self.copy, announced.value)]
        return []


class _Status(NamedTuple):
    """The keys that determine a status."""

    bound: str
    status: str

    def writes(self, items: Mapping[str, Item]) -> list[Write]:
        return [Delete(self.status)] if self.status in items and self.bound not in items else []


_Report = _Location | _Status
_PER_COMMIT = MAX_COMMIT_OPS // len(_Location._fields)


class Reports:
    """The task that copies announcements, and removes the reports of deleted ports."""

    def __init__(self, store: Store) -> None:
        self._store = UnlessFrozen(store)
        self._locations: dict[str, set[_Location]] = {}
        """A port's key -> its announcements."""
        self._has_begun = False

    async def run(self) -> None:
        """Run until cancelled."""
        followed = (keys.ANNOUNCED, keys.PORTS, keys.BOUND)
        await keep_reconciled(self._store, followed, self._reconcile, what="reports of members")

    async def _reconcile(self, changed: set[str]) -> None:
        if not self._has_begun:
            # Their sources may have been removed while no manager ran.
            copies, statuses = await self._store.snapshots([keys.REACH, keys.STATUSES])
            changed = changed.union(copies.items, statuses.items)
        # Network by network: a commit costs every host a message for each network that it touches.
        reports = sorted({report for key in changed for report in self._dependent_reports(key)})
        for portion in portions(reports, _PER_COMMIT):
            while not await self._copy_reports(portion):
                pass
        self._has_begun = True

    def _dependent_reports(self, key: str) -> Iterator[_Report]:
        """Yield the reports that depend on a key, which are none for a key that no agent would write."""
        if len(key) > _LONGEST_KEY:
            return
        match key.removeprefix(keys.ROOT).split("/"):
            case ["announced", host, network, port] | ["reach", network, port, host]:
                announced, copy = keys.announced(host, network, port), keys.reach(network, port, host)
                yield _Location(keys.port(network, port), announced, copy)
            case ["port", _, _]:
                yield from self._locations.get(key, ())
            case ["bound" | "status", host, port]:
                yield _Status(keys.bound(host, port), keys.status(host, port))

    async def _copy_reports(self, reports: Sequence[_Report]) -> bool:
        """Read these reports and write one commit; return whether all of them are now up to date."""
        items = (await self._store.get(list({key for report in reports for key in report}))).items
        read: set[str] = set()
        writes: list[Write] = []
        size_bytes = 0
        for report in reports:
            if isinstance(report, _Location):
                self._index_location(report, items)
            if size_bytes <= _LARGEST_BYTES and (due := report.writes(items)):
                read.update(report)
                writes += due
                size_bytes += sum(len(write.value) for write in due if isinstance(write, Put))
        if not writes:
            return True
        unchanged = [KeyAt(key, items[key].revision if key in items else ABSENT) for key in read]
        outcome = await self._store.commit(unchanged, writes)
        return isinstance(outcome, Committed) and size_bytes <= _LARGEST_BYTES

    def _index_location(self, location: _Location, items: Mapping[str, Item]) -> None:
        known = self._locations.pop(location.port, set()) - {location}
        if location.announced in items:
            known.add(location)
        if known:
            self._locations[location.port] = known
