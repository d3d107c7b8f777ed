"""Disagreements between Neutron and Plait, as records that `plait status` shows.

Each object has a record of its own, so that any process can replace or delete it. A record is under the lease
of the process that wrote it. If that process ends, the next audit writes the record again.
"""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from plait.model.codec import decode, encode
from plait.model.entities import Problem, ProblemReport
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Delete, LeaseId, LeaseLost, Put, Store, StoreError, Write
from plait.store.lease import LeaseKeeper
from plait.store.reads import read_all
from plait_neutron.sync.kind import Ref

TTL_S = 60.0
FORMER = "former"
"""In place of a kind, for the remains of a former back end."""
_WRITTEN_TOGETHER = 50


class Note(NamedTuple):
    """The problem of an object. `is_warning`: only a part is left out, and the rest is in force.

    `is_notice`: it does no harm.
    """

    text: str
    is_warning: bool = False
    is_notice: bool = False


class Problems:
    """The records of one cloud, which is the `project` of Plait."""

    def __init__(self, store: Store, project: str) -> None:
        self._store = store
        self._project = project
        self._prefix = keys.problems(f"neutron/{project}/")
        self._lease = LeaseKeeper(store, TTL_S)
        self._has_lease = asyncio.Event()

    async def read(self) -> dict[Ref, Note]:
        """Return the notes of all processes. Raises StoreError."""
        items = (await self._store.snapshot(self._prefix)).items
        return {
            Ref(*key.removeprefix(self._prefix).split("/")): Note(each.text, each.is_warning, each.is_notice)
            for key, item in items.items()
            for each in decode(ProblemReport, item.value).problems
        }

    async def write(self, notes: Mapping[Ref, Note | None]) -> None:
        """Write the notes that differ from the store's; None deletes one. Raises StoreError."""
        wanted = {f"{self._prefix}{ref.kind}/{ref.id}": (ref, note) for ref, note in notes.items()}
        found = await read_all(self._store, sorted(wanted))
        writes: list[Write] = []
        for key, (ref, note) in wanted.items():
            value = None if note is None else self._record(ref, note)
            if value != (found[key].value if key in found else None):
                writes.append(Delete(key) if value is None else Put(key, value, await self._leased()))
        for first in range(0, len(writes), _WRITTEN_TOGETHER):
            try:
                await self._store.commit((), writes[first : first + _WRITTEN_TOGETHER])
            except LeaseLost:
                self._lease.forget()
                raise

    async def expect_server(self, work: str) -> None:
        """Have `plait status` report it whenever no process is elected for `work`. Raises StoreError."""
        text = "no API server reaches this store, so changes in Neutron have no effect: see the servers' logs"
        problem = Problem(kind="neutron", name="servers", project=self._project, text=text)
        value = encode(ProblemReport(reporter="neutron", problems=(problem,), unless_elected=work))
        key = self._prefix.removesuffix("/")
        found = (await self._store.get([key])).items.get(key)
        if found is None or found.value != value:
            await self._store.commit((), [Put(key, value)])

    async def run(self) -> None:
        """Renew the lease for ever, once a record needs one."""
        await self._has_lease.wait()
        async for _ in Retry():
            try:
                await self._lease.ensure()
                await self._lease.renew()
                await self._lease.keep()
            except StoreError as error:
                if isinstance(error, LeaseLost):
                    self._lease.forget()

    async def _leased(self) -> LeaseId:
        lease = await self._lease.ensure()
        self._has_lease.set()
        return lease

    def _record(self, ref: Ref, note: Note) -> bytes:
        problem = Problem(
            kind="neutron",
            name=f"{ref.kind} {ref.id}",
            project=self._project,
            text=note.text,
            is_warning=note.is_warning,
            is_notice=note.is_notice,
        )
        return encode(ProblemReport(reporter="neutron", problems=(problem,)))
