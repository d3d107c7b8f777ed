"""The store's copy of what this host has learned by BGP, for the choice of addresses, `who` and `why`."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.border.faults import REPORT_FULL
from plait.features.border.model import Border
from plait.features.border.moves import foreign_owner
from plait.features.border.view import (
    MAC,
    MACS,
    PREFIX,
    PREFIXES,
    VTEP,
    VTEPS,
    foreign_holders,
    foreign_vteps,
    overlapped_subnet,
)
from plait.model.codec import encode
from plait.model.health.faults import Fault
from plait.model.routing.border import BorderReport, ForeignMac, ForeignPrefix
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.runtime.retry import Retry
from plait.runtime.tasks import wait_at_most
from plait.store import keys
from plait.store.api import Delete, LeaseLost, Put, Store, StoreError
from plait.store.lease import LeaseKeeper

MAX_REPORTED = 2000
"""The MACs or prefixes in one report, which has to fit into a record."""
_PAUSE_S = 0.5
"""Between two writes, so that an unsteady fabric does not load the store."""
_TTL_S = 60.0
"""A report outlasts a restart of its agent."""


def reports(view: View) -> dict[str, bytes]:
    """Return this host's reports by their keys."""
    lens, records = Lens(view), {}
    for segment in view.sets(VTEPS):
        macs, prefixes = (
            islice(view.members(kind, segment).values(), MAX_REPORTED) for kind in (MACS, PREFIXES)
        )
        machines = [machine for machine in macs if isinstance(machine, ForeignMac)]
        report = BorderReport(
            segment=segment,
            host=view.host,
            vteps=tuple(foreign.vtep for foreign in foreign_vteps(lens, segment)),
            macs=tuple(replace(machine, targets=(), sequence=0) for machine in machines),
            prefixes=tuple(
                replace(prefix, targets=())
                for prefix in prefixes
                if isinstance(prefix, ForeignPrefix) and overlapped_subnet(lens, prefix) is None
            ),
            owners=_owners(lens, segment, machines),
        )
        records[keys.foreign(segment, view.host)] = encode(report)
    return records


def _owners(lens: Lens, network: str, machines: Iterable[ForeignMac]) -> tuple[tuple[str, str], ...]:
    """Return `BorderReport.owners`."""
    if (border := lens.get(Border, "")) is not None and border.is_of_plane:
        return ()  # The plane chooses by its own rules.
    addresses = {ip for machine in machines for ip in machine.ips}
    duplicates = sorted(ip for ip in addresses if len(foreign_holders(lens, network, ip)) > 1)
    return tuple((ip, owner.mac) for ip in duplicates if (owner := foreign_owner(lens, network, ip)))


def full_reports(view: View) -> Iterator[Fault]:
    """Yield a notice for each kind of route that a report has no room for."""
    for kind, what in ((MACS, "machines"), (PREFIXES, "prefixes")):
        if any(len(view.members(kind, segment)) > MAX_REPORTED for segment in view.sets(VTEPS)):
            yield REPORT_FULL(most=MAX_REPORTED, what=what)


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
            self._engine.faults.set("border reports", *full_reports(self._engine.view))
            try:
                await self._write(reports(self._engine.view))
            except LeaseLost:
                self._lease.forget()
                self._written.clear()
            except StoreError:  # The component "store" reports it.
                await retry.pause()
            else:
                retry.succeeded()
                await asyncio.sleep(_PAUSE_S)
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
