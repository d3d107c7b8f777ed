"""Keep the pool's controllers in a switch's tables Manager and Controller, as `targets.py` decides.

The switch stores these rows on its disk, and Docker's relay follows those of Manager. So a host finds a new
controller also after a boot.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Set
from math import inf
from typing import NamedTuple

import structlog

from plait.agent.switch.access import SwitchAccess
from plait.agent.switch.database import SwitchTrouble
from plait.controller.targets import Roster, Rosters, TargetChange, TargetRow, change_of
from plait.model.cluster.pool import PROBE_MS
from plait.runtime.retry import Reconnect
from plait.runtime.tasks import wait_at_most
from plait.wire.ovsdb.operations import Condition, Operation, insert, is_row, mutate, require, select
from plait.wire.ovsdb.values import NamedUuid, Uuid, Value, as_map, as_set

log = structlog.get_logger("plait.controller")

_STANDS_FOR = "plait-stands-for"
_COLUMNS = "_uuid", "target", "is_connected", "external_ids"
_CONFIRMED_AFTER_S, _DOUBT_LASTS_S = 15.0, 60.0
"""A target is a double if it is doubted again in this span. A switch reports connections up to 5 s late."""


class _Table(NamedTuple):
    """A table of targets, whose rows the `column` of one row of `parent` refers to."""

    name: str
    parent: str
    where: list[Condition]
    column: str


class SwitchTargets:
    """Keeps the targets of a switch and its `bridge`. A switch connects to a target within `grace_s`.

    `on_lacking` gets the retired targets that the switch does not have.
    """

    def __init__(self, access: SwitchAccess, bridge: str, *, grace_s: float) -> None:
        self.on_lacking: Callable[[Set[str]], None] = lambda targets: None
        self._access = access
        self._grace_s = grace_s
        self._tables = (
            _Table("Manager", "Open_vSwitch", [], "manager_options"),
            _Table("Controller", "Bridge", [("name", "==", bridge)], "controller"),
        )
        self._rosters = Rosters()
        self._due_at: dict[str, float] = {}
        """When each running controller that the switch does not connect to is overdue."""
        self._doubted_at: dict[str, float] = {}
        self._wake = asyncio.Event()

    def follow(self, rosters: Rosters) -> None:
        if rosters != self._rosters:
            due_at = asyncio.get_running_loop().time() + self._grace_s
            uncalled = (target for roster in rosters for target in roster.running - roster.called)
            self._due_at = {target: self._due_at.get(target, due_at) for target in uncalled}
            self._rosters = rosters
            self._wake.set()

    async def run(self) -> None:
        """Run for ever. `SwitchDatabase` reports an unavailable database."""
        reconnect = Reconnect()
        while True:
            self._wake.clear()
            try:
                is_settled = await self.reconcile()
            except SwitchTrouble:
                await reconnect.pause()
                continue
            reconnect.connected()
            if is_settled:
                await self._wake.wait()
            else:
                now = asyncio.get_running_loop().time()
                next_due_at = min((at for at in self._due_at.values() if at > now), default=inf)
                await wait_at_most(self._wake, min(next_due_at - now, self._grace_s))

    async def reconcile(self) -> bool:
        """Take one step. Return whether only a change of the pool can need another. Raises SwitchTrouble."""
        now = asyncio.get_running_loop().time()
        overdue = {target for target, due_at in self._due_at.items() if due_at <= now}
        since = now - _DOUBT_LASTS_S - self._grace_s
        self._doubted_at = {target: at for target, at in self._doubted_at.items() if at > since}
        overdue |= {target for target, at in self._doubted_at.items() if at + _CONFIRMED_AFTER_S <= now}
        lacked: set[str] = set()
        is_settled = True
        for table, roster in zip(self._tables, self._rosters, strict=True):
            left, is_unclear = await self._keep(table, roster, overdue)
            lacked |= (roster.retired - left) | roster.reused
            is_settled &= roster.retired.isdisjoint(left) and not is_unclear
        self.on_lacking(lacked)
        return is_settled and not self._due_at and not self._doubted_at

    async def _keep(self, table: _Table, roster: Roster, overdue: Set[str]) -> tuple[set[str], bool]:
        """Return the targets that are left in the table, and `TargetChange.is_unclear`."""
        database = await self._access.database()
        parents, found = await database.transact(
            select(table.parent, table.where, [table.column]), select(table.name, [], _COLUMNS)
        )
        ids = {id for parent in parents.rows for id in as_set(parent.get(table.column))}
        rows = {id: _row(row) for row in found.rows if isinstance(id := row.get("_uuid"), Uuid) and id in ids}
        change = change_of(rows.values(), roster, overdue)
        for target in change.doubted:
            self._doubted_at.setdefault(target, asyncio.get_running_loop().time())
        if operations := list(_operations(table, rows, change)):
            # A script on the host may replace the rows meanwhile.
            await database.transact(
                require(table.parent, table.where, [{table.column: [*rows]}]), *operations
            )
        if change.added or change.removed:
            added, removed = (",".join(sorted(targets)) for targets in (change.added, change.removed))
            log.info("switch's controllers changed", added=added, removed=removed)
        return {row.target for row in rows.values()} - change.removed, change.is_unclear


def _row(row: Mapping[str, Value]) -> TargetRow:
    stands_for = str(as_map(row.get("external_ids")).get(_STANDS_FOR, "")).split()
    return TargetRow(str(row.get("target")), row.get("is_connected") is True, frozenset(stands_for))


def _operations(table: _Table, rows: Mapping[Uuid, TargetRow], change: TargetChange) -> Iterator[Operation]:
    for number, target in enumerate(sorted(change.added)):
        yield insert(table.name, {"target": target, "inactivity_probe": PROBE_MS}, named=f"new{number}")
        yield mutate(table.parent, table.where, [(table.column, "insert", [NamedUuid(f"new{number}")])])
    note = {_STANDS_FOR: " ".join(sorted(change.stands_for))}
    for id, row in rows.items():
        if row.target in change.removed:
            yield mutate(table.parent, table.where, [(table.column, "delete", [id])])
        elif row.target in change.noted:
            renewal = [("external_ids", "delete", [_STANDS_FOR]), ("external_ids", "insert", note)]
            yield mutate(table.name, is_row(id), renewal)
