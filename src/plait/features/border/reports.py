"""The store's copy of what this host has learned by BGP, for the choice of addresses, `who` and `why`."""

import asyncio
from collections import defaultdict

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.border.view import MAC, PREFIX, VTEP, VTEPS, foreign_vteps, overlapped_subnet
from plait.model.border import BorderReport, ForeignMac, ForeignPrefix
from plait.model.codec import encode
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.retry import Retry
from plait.store import keys
from plait.store.api import Delete, LeaseLost, Put, Store, StoreError
from plait.store.lease import LeaseKeeper
from plait.tasks import wait_at_most

MAX_REPORTED = 2000
"""The MACs or prefixes in one report, which has to fit into a record."""
_TTL_S = 60.0
"""A report outlasts a restart of its agent."""


def reports(view: View) -> dict[str, bytes]:
    """Return this host's reports by their keys."""
    lens, macs, prefixes = Lens(view), defaultdict(list), defaultdict(list)
    for machine in view.all(ForeignMac):
        if not machine.is_withdrawn:
            macs[machine.segment].append(replace(machine, targets=()))
    for prefix in view.all(ForeignPrefix):
        if overlapped_subnet(lens, prefix) is None:
            prefixes[prefix.segment].append(replace(prefix, targets=()))
    records = {}
    for segment in view.sets(VTEPS):
        report = BorderReport(
            segment=segment,
            host=view.host,
            vteps=tuple(foreign.vtep for foreign in foreign_vteps(lens, segment)),
            macs=tuple(macs[segment][:MAX_REPORTED]),
            prefixes=tuple(prefixes[segment][:MAX_REPORTED]),
        )
        records[keys.foreign(segment, view.host)] = encode(report)
    return records


class BorderReports(Part):
    """Writes the reports under a lease. A host without any takes no lease."""

    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._lease = LeaseKeeper(store, _TTL_S)
        self._written: dict[str, bytes] = {}
        self._changed: asyncio.Event = engine.wakes_on(VTEP, MAC, PREFIX)

    async def run(self) -> None:
        await self._engine.gate.opened()
        retry = Retry()
        while True:
            self._changed.clear()
            try:
                await self._write(reports(self._engine.view))
            except LeaseLost:
                self._lease.forget()
                self._written.clear()
            except StoreError:  # The component "store" reports it.
                await retry.pause()
            else:
                retry.succeeded()
                await wait_at_most(self._changed, self._lease.interval_s if self._written else None)

    async def _write(self, wanted: dict[str, bytes]) -> None:
        await self._lease.renew_if_due()
        for key in self._written.keys() - wanted.keys():
            await self._store.commit([], [Delete(key)])
            del self._written[key]
        for key, value in wanted.items():
            if self._written.get(key) != value:
                self._written[key] = b""  # The commit may succeed without an answer.
                await self._store.commit([], [Put(key, value, await self._lease.ensure())])
                self._written[key] = value
