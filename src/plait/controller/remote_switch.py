"""A driver's access to a switch that connects to the controller. The switch keeps every other controller out.

    OpenFlow  the primary role, with the claim's revision as generation (OpenFlow 1.4.0, 6.3.5)
    OVSDB     a lock, which every transaction asserts (RFC 7047, 4.1.8 and 5.2.10)

Rule 1: if the switch grants them, the store is not asked, so a switch may restart while the store is
unavailable.
Rule 2: if it refuses, they are taken by force only after the store has confirmed the claim.

A store that was restored or moved has lower revisions than the switch has seen. So a controller whose claim
holds asks again with the switch's generation plus one.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import ClassVar
from urllib.parse import unquote

from plait.agent.state_cache import is_own
from plait.agent.switch.access import SwitchAccess
from plait.agent.switch.database import SwitchTrouble
from plait.controller.listener import HostConnections
from plait.model.cluster.pool import AgentlessHost
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Underlay
from plait.net.transport.stream import Unreachable
from plait.runtime.retry import Reconnect
from plait.wire.ovsdb.operations import OvsdbError, mutate, select
from plait.wire.ovsdb.values import as_map, optional

LOCK = "plait"
_NOT_OURS = "another controller drives it, or the store can't confirm which one does"

PAUSE_S = 0.05
"""After a write, so that a burst of changes takes few transactions."""
_TABLE, _COLUMN, _PREFIX = "Open_vSwitch", "external_ids", "plait/"
_ESCAPES = {ord(character): f"%{ord(character):02X}" for character in ' "\\=%'}
"""For keys: a host keeps the `leave.sh` that it has joined with, which may fail at these characters."""


class RemoteSwitch:
    """The `SwitchAccess` by a host's `line`, under the claim with this `generation`.

    `is_claimed` asks the store whether that claim still holds.
    """

    is_local: ClassVar[bool] = False

    def __init__(
        self,
        host: AgentlessHost,
        line: HostConnections,
        *,
        generation: int,
        is_claimed: Callable[[], Awaitable[bool]],
    ) -> None:
        self._host = host
        self._target = f"host {host.name}"
        self._line = line
        self._generation = generation
        self._is_claimed = is_claimed
        self._locked: OvsdbConnection | None = None
        self._locking = asyncio.Lock()
        self._led: OpenFlowConnection | None = None

    async def database(self) -> OvsdbConnection:
        async with self._locking:
            connection = self._line.database
            if connection is None:
                raise Unreachable(
                    self._target, "it has no OVSDB connection to this controller: see 'ovs-vsctl show' there"
                )
            if connection is not self._locked or not await connection.has_lock():
                if not await connection.lock(LOCK):
                    if not await self._is_claimed():
                        raise Unreachable(self._target, _NOT_OURS)
                    await connection.lock(LOCK, steals=True)
                self._locked = connection
            return connection.lent()

    async def bridge(self) -> OpenFlowConnection:
        connection = self._line.bridge
        if connection is None:
            raise SwitchUnavailable(
                self._target, "it has no OpenFlow connection to this controller: see 'ovs-vsctl show' there"
            )
        if connection is not self._led:
            try:
                await self._refuse_other_bridge(connection)
                await self._lead(connection)
            except (Unreachable, ConnectionLost, OvsdbError, SwitchRefused) as error:
                raise SwitchUnavailable(self._target, str(error)) from None
            self._led = connection
        return connection

    @asynccontextmanager
    async def briefly(self) -> AsyncIterator[OpenFlowConnection]:
        """Lend the connection for flows: a switch opens only one to each controller."""
        yield await self.bridge()

    def underlay(self, vswitch: Vswitch, address: str) -> Underlay:
        return Underlay(address, "", self._host.underlay_mtu_bytes, 6 if ":" in address else 4)

    async def _lead(self, connection: OpenFlowConnection) -> None:
        if await connection.lead(self._generation):
            return
        # The switch has seen a later claim, or revisions of another store, or of this one before a restore.
        seen = await connection.generation()
        if not await self._is_claimed() or not await connection.lead(seen + 1):
            raise SwitchUnavailable(self._target, _NOT_OURS)

    async def _refuse_other_bridge(self, connection: OpenFlowConnection) -> None:
        """Refuse a bridge that was connected to the pool by mistake: it may carry the host's traffic."""
        name = self._host.bridge
        (found,) = await (await self.database()).transact(
            select("Bridge", [("name", "==", name)], ["datapath_id"])
        )
        calling = f"{connection.features.datapath_id:016x}"
        if not any(optional(row.get("datapath_id")) == calling for row in found.rows):
            raise SwitchUnavailable(
                self._target,
                f"the connected bridge {calling} is not {name!r}: run 'ovs-vsctl del-controller' for it",
            )


class SwitchMemory:
    """The part of the state cache that the store does not have, kept in the host's own OVSDB.

    Call `read` before `load`; `run` writes.

    With it the next controller compiles the same flows, and notices a store that the host does not know. It
    is in `external_ids` of the table Open_vSwitch, which ovs-vswitchd does not read.

    Only records that the host itself decides are read back, because the host can write there, too.

    It is written a moment after the flows, so a controller that dies in between costs its successor some
    flow-mods.
    """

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
        self._records = {unquote(key): value.encode() for key, value in ours if is_own(key)}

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
        written = {key: _PREFIX + key.translate(_ESCAPES) for key in owed}
        fresh = {written[key]: self._records[key].decode() for key in owed if key in self._records}
        former = sorted({*written.values(), *(_PREFIX + key for key in owed)})
        await database.transact(mutate(_TABLE, [], [(_COLUMN, "delete", former), (_COLUMN, "insert", fresh)]))
