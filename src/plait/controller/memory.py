"""The part of a host's state cache that the store does not have, kept in the host's own OVSDB.

With it the next controller compiles the same flows, and notices a store that the host does not know. It is in
`external_ids` of the table Open_vSwitch, which ovs-vswitchd does not read.

Rule 1: only records that the host itself decides are read back, because the host can write there, too.

It is written a moment after the flows, so a controller that dies in between costs its successor some
flow-mods.
"""

import asyncio
from collections.abc import Iterable, Mapping

from plait.agent.last_view import is_own
from plait.agent.switch.access import SwitchAccess
from plait.agent.switch.database import SwitchTrouble
from plait.retry import Reconnect
from plait.wire.ovsdb.operations import mutate, select
from plait.wire.ovsdb.values import as_map

PAUSE_S = 0.05
"""After a write, so that a burst of changes takes few transactions."""
_TABLE, _COLUMN, _PREFIX = "Open_vSwitch", "external_ids", "plait/"


class SwitchMemory:
    """The `LastView` of a host without an agent. Call `read` before `load`; `run` writes."""

    def __init__(self, access: SwitchAccess) -> None:
        self.problem: str | None = None
        self._access = access
        self._records: dict[str, bytes] = {}
        self._owed: set[str] = set()
        self._wake = asyncio.Event()

    async def read(self) -> None:
        """Raises one of `SwitchTrouble`."""
        (found,) = await (await self._access.database()).transact(select(_TABLE, [], [_COLUMN]))
        pairs = (
            (str(key), str(value)) for row in found.rows for key, value in as_map(row.get(_COLUMN)).items()
        )
        ours = ((key.removeprefix(_PREFIX), value) for key, value in pairs if key.startswith(_PREFIX))
        self._records = {key: value.encode() for key, value in ours if is_own(key)}

    def load(self) -> Mapping[str, bytes]:
        return dict(self._records)

    def save(self, changes: Iterable[tuple[str, bytes | None]]) -> None:
        for key, value in changes:
            if is_own(key) and self._records.get(key) != value:
                if value is None:
                    del self._records[key]
                else:
                    self._records[key] = value
                self._owed.add(key)
                self._wake.set()

    async def run(self) -> None:
        """Write changes until cancelled. `SwitchDatabase` reports an unavailable database."""
        reconnect = Reconnect()
        while True:
            await self._wake.wait()
            self._wake.clear()
            owed, self._owed = self._owed, set()
            try:
                await self._write(owed)
            except SwitchTrouble:
                self._owed |= owed
                self._wake.set()
                await reconnect.pause()
            else:
                reconnect.connected()
                await asyncio.sleep(PAUSE_S)

    async def _write(self, owed: set[str]) -> None:
        database = await self._access.database()
        fresh = {_PREFIX + key: self._records[key].decode() for key in owed if key in self._records}
        former = sorted(_PREFIX + key for key in owed)
        await database.transact(mutate(_TABLE, [], [(_COLUMN, "delete", former), (_COLUMN, "insert", fresh)]))
