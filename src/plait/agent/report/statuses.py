"""The states of this host's ports in the store, where frontends read them.

All of this host's records are read back once, and again after a store outage, because an earlier agent may
have written them, or a backup may have restored them. Then their ports are judged again.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from time import monotonic

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.report.own_records import OwnRecords
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import PortState, PortStatus
from plait.store import keys
from plait.store.api import Delete, Item, Put, Store, StoreError, Write

log = structlog.get_logger("plait.ports")


class Statuses(OwnRecords[PortStatus]):
    """Writes the states of this host's ports, where frontends read them. `judge_again` gets the ids of ports.

    `not_up_since`: for ports that are down or in error, when they arrived or were last up (`monotonic`).
    """

    WHAT = "states of ports"

    def __init__(self, engine: Engine, store: Store, judge_again: Callable[[Iterable[str]], None]) -> None:
        super().__init__(store)
        self._engine = engine
        self._judge_again = judge_again
        self._stored: dict[str, PortStatus] = {}
        self.not_up_since: dict[str, float] = {}
        self.read_again()

    def read_again(self) -> None:
        """Read all records back, because the store may have others."""
        self._is_doubted = True
        self._wake.set()

    def stored(self, port: str) -> PortStatus | None:
        """Return the state that the store has."""
        return self._stored.get(port)

    def counts(self) -> dict[str, int]:
        """Return the number of ports by stored state."""
        states = [status.state for status in self._stored.values()]
        return {state.value: states.count(state) for state in PortState}

    def last(self, port: str) -> PortStatus | None:
        """Return the state that was set last, whether the store has it yet or not."""
        for pending in (self._waiting, self._writing):
            if port in pending:
                return pending[port]
        return self._stored.get(port)

    def knows(self, port: str) -> bool:
        """Whether the store has a state of the port, or may get one."""
        return port in self._waiting or port in self._writing or port in self._stored

    async def _write_all(self) -> None:
        if self._is_doubted:
            await self._read_back()
        await super()._write_all()

    async def _read_back(self) -> None:
        self._is_doubted = False
        prefix = keys.status_prefix(self._engine.view.host)
        try:
            items = (await self._store.snapshot(prefix)).items
        except StoreError:
            self._is_doubted = True
            raise
        found: dict[str, PortStatus] = {}
        for key, item in items.items():
            id = key.removeprefix(prefix)
            try:
                found[id] = codec.decode(PortStatus, item.value)
            except Invalid as error:
                log.warning("status record is unreadable, writing it anew", key=key, reason=str(error))
                # Put in a status that differs from every real one, so that it is written again.
                found[id] = PortStatus(port=id, host=self._engine.view.host, state=PortState.ERROR)
        before, self._stored = self._stored, found
        self._judge_again((before.keys() | found.keys()) - self._writing.keys())

    def _differs(self, id: str, record: PortStatus | None) -> bool:
        return _without_time(self._stored.get(id)) != _without_time(record)

    def _depends_on(self, id: str) -> Sequence[str]:
        return (keys.bound(self._engine.view.host, id),)

    def _due(self, id: str, record: PortStatus | None, found: Mapping[str, Item]) -> Write:
        host = self._engine.view.host
        if record is None or keys.bound(host, id) not in found:
            return Delete(keys.status(host, id))
        return Put(keys.status(host, id), codec.encode(record))

    def _settled(self, id: str, record: PortStatus | None, write: Write | None) -> None:
        if isinstance(write, Delete):
            self._stored.pop(id, None)
        elif write is not None and record is not None:
            self._stored[id] = record
            log.info(f"port {record.state}", port=id, took_ms=record.took_ms, reason=record.reason or None)
        if record is not None and record.state is not PortState.UP:
            self.not_up_since.setdefault(id, self._engine.received_at.get(id, monotonic()))
            return
        self.not_up_since.pop(id, None)
        if record is not None:
            self._engine.received_at.pop(id, None)


def _without_time(status: PortStatus | None) -> PortStatus | None:
    return None if status is None else msgspec.structs.replace(status, took_ms=None)
