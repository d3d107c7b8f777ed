"""Report the state of this host's ports: as status to frontends, and as endpoints to other hosts. A port is
up when the switch has confirmed its flows, never before.

    view, switch state --port_state.py--> (status, endpoint) --> announce the endpoint --> Statuses

State, not history: a port is judged again after every change that concerns it, and only differences are
written. Endpoints are announced before the status is written: a plane may work without the store.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from time import monotonic

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.part import ConnectionPart, Turn
from plait.agent.report.own_records import OwnRecords
from plait.agent.report.port_state import PortEvaluator, PortVerdict
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Endpoint, Network, Port, PortState, PortStatus
from plait.model.view.announced import with_backends
from plait.model.view.records import Key
from plait.reach.api import Reach, ReachUnavailable
from plait.runtime.retry import Retry
from plait.store import keys
from plait.store.api import Delete, Item, Put, Store, StoreError, Write

log = structlog.get_logger("plait.ports")


class Reporting(ConnectionPart):
    """The task that announces endpoints and writes the ports' statuses."""

    turn = Turn.REPORTS

    def __init__(
        self,
        engine: Engine,
        store: Store,
        reach: Reach,
        device_problem: Callable[[Port], str | None],
        is_group_complete: Callable[[str], bool],
        *,
        announces_backends: bool = False,
    ) -> None:
        self._announces_backends = announces_backends
        self._progress = asyncio.Event()
        self._to_repeat: set[str] = set()
        self._engine = engine
        self._reach = reach
        self.statuses = Statuses(engine, store, self._judge_again)
        self._judge = PortEvaluator(engine, device_problem, is_group_complete, self.statuses.stored)
        self._dirty: set[str] = set()
        self._waiting: set[str] = set()
        self._wake = asyncio.Event()
        self._announced: dict[str, Endpoint] = {}
        self._maybe_announced: dict[str, Endpoint] = {}
        self._announcing: frozenset[str] = frozenset()
        self._listeners: dict[str, set[asyncio.Event]] = {}
        self._must_read_endpoints = True
        self._may_report = asyncio.Event()
        engine.on_dirty(self._on_dirty)

    def switch_lost(self) -> None:
        """Let no port come up until the switch confirms flows again."""
        self._judge.is_switch_ready = False

    def confirmed(self) -> None:
        """The switch confirmed a portion: ports that waited may be up."""
        self._judge.is_switch_ready = True
        self._progress.set()
        if self._waiting:
            self._dirty |= self._waiting
            self._waiting.clear()
            self._wake.set()

    def allow_writes(self, is_allowed: bool) -> None:
        """Set whether ports are announced and written: only while this agent owns its host's name."""
        self.statuses.allow_writes(is_allowed)
        if is_allowed:
            self._may_report.set()
        else:
            self._may_report.clear()

    def allow_announcements(self) -> None:
        """Announce endpoints before the store has confirmed the host's name; statuses wait for that."""
        self._may_report.set()

    def assert_again(self) -> None:
        """Read this host's records again, because the store was unavailable and may have been restored."""
        self._must_read_endpoints = True
        self._wake.set()
        self.statuses.read_again()

    def check_all(self) -> None:
        """Evaluate all ports again."""
        self._judge_again({port.id for port in self._engine.view.all(Port)} | self._announced.keys())

    def _judge_again(self, ports: Iterable[str]) -> None:
        self._dirty.update(ports)
        self._wake.set()

    def repeat(self, ports: Collection[str]) -> None:
        """Report ports again that the store has only now, because it keeps no reports of unknown ports."""
        self._to_repeat.update(ports)
        self._judge_again(ports)

    async def in_force(self, port: Port) -> PortStatus:
        """Return a port's status once the switch has it with its groups, or once it can't come up.

        It is DOWN only if the port or its network is disabled.
        """
        may_be_up = port.enabled
        while True:
            known = self._engine.view.get(Port, port.id)
            # The view may lag behind `port`. Once it has had the disabled port, an operator may enable that.
            may_be_up |= known is not None and not known.enabled
            if known and may_be_up and {*port.groups, *port.ips} <= {*known.groups, *known.ips}:
                verdict = self._judge.judge_all([port.id])[port.id]
                network = self._engine.view.get(Network, known.network)
                is_disabled = not known.enabled or (network is not None and not network.enabled)
                if verdict and verdict.status and (is_disabled or verdict.status.state is not PortState.DOWN):
                    return verdict.status
            self._progress.clear()
            await self._progress.wait()

    async def decided(self, port: Port) -> PortStatus:
        """Return a port's status, once it is up and announced to other hosts, or once it can't come up."""
        is_judged = asyncio.Event()
        self._listeners.setdefault(port.id, set()).add(is_judged)
        try:
            while True:
                status = self.statuses.last(port.id)
                if status is not None and status.sequence == port.sequence and status.state != PortState.DOWN:
                    return status
                is_judged.clear()
                await is_judged.wait()
        finally:
            self._listeners[port.id].discard(is_judged)
            if not self._listeners[port.id]:
                del self._listeners[port.id]

    def _on_dirty(self, dirty: set[Key]) -> None:
        self._progress.set()
        for key in dirty:
            if key.kind in ("port", "station"):
                if (
                    self._engine.view.get(Port, key.id) is not None
                    or self.statuses.knows(key.id)
                    or key.id in self._announced
                    # A port may be removed while it is announced, and has to be withdrawn then.
                    or key.id in self._announcing
                ):
                    self._dirty.add(key.id)
                self._dirty.update(self._engine.view.members("subports", key.id))
            elif key.kind in ("network", "subnets"):
                self._dirty |= self._engine.view.members("ports of network", key.id).keys()
            elif key.kind in ("backend", "backend health") and self._announces_backends:
                if self._engine.view.get(Port, port := key.id.partition("/")[2]) is not None:
                    self._dirty.add(port)
            elif key.kind == "group":
                self._dirty |= self._engine.view.members("ports of group", key.id).keys()
            elif key.kind in ("room", "tunnels", "uplinks"):
                self.check_all()
        if self._dirty:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever. Announcements and writes are retried when they fail; neither waits for the other."""
        await self._engine.gate.opened()
        self._wake.set()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._announce_dirty(), name="endpoints announced")
            tasks.create_task(self.statuses.run(), name="port statuses written")

    async def _announce_dirty(self) -> None:
        """Announce endpoints to other hosts first, because packets wait for that; then write statuses."""
        while await self._wake.wait():
            # A new change does not wait for the pause, because another plane may carry it.
            async for retry in Retry(wake=self._wake):
                await self._may_report.wait()
                self._wake.clear()
                to_check: set[str] = set()
                try:
                    if self._must_read_endpoints:
                        await self._remember_endpoints()
                    to_check, self._dirty = self._dirty, set()
                    await self._report(self._verdicts(to_check))
                    break
                except ReachUnavailable as error:
                    log.log(
                        retry.level,
                        "ports can't be announced, trying again",
                        ports=len(to_check),
                        reason=str(error),
                    )
                    self._dirty |= to_check

    def _verdicts(self, to_check: Iterable[str]) -> dict[str, PortVerdict]:
        verdicts = {}
        for id, verdict in self._judge.judge_all(to_check).items():
            if verdict is None:
                self._waiting.add(id)
            elif verdict.endpoint is not None and self._announces_backends:
                verdicts[id] = PortVerdict(verdict.status, with_backends(verdict.endpoint, self._engine.view))
            else:
                verdicts[id] = verdict
        return verdicts

    async def _remember_endpoints(self) -> None:
        """Read back all announcements of this host, including those of an earlier agent.

        So only differences are announced, and outdated endpoints are withdrawn.
        """
        self._must_read_endpoints = False
        try:
            announced = await self._reach.own_records()
        except ReachUnavailable:
            self._must_read_endpoints = True
            raise
        self.check_all()
        self._announced = {endpoint.port: endpoint for endpoint in announced.values()}
        self.check_all()

    # -- reporting

    async def _report(self, verdicts: dict[str, PortVerdict]) -> None:
        self._announcing = frozenset(verdicts)
        self._mark_uncertain(
            [self._announced[id] for id in self._to_repeat & verdicts.keys() if id in self._announced]
        )
        self._to_repeat -= verdicts.keys()
        try:
            try:
                await self._announce(verdicts)
            except ReachUnavailable:
                # Only one of several planes may have failed: the others need the withdrawals, too.
                await self._withdraw(verdicts)
                raise
            await self._withdraw(verdicts)
        finally:
            self._announcing = frozenset()
        for id, verdict in verdicts.items():
            self.statuses.set(id, verdict.status)
        for id in self._listeners.keys() & verdicts.keys():
            for listener in self._listeners[id]:
                listener.set()

    async def _announce(self, verdicts: dict[str, PortVerdict]) -> None:
        announce = [
            verdict.endpoint
            for id, verdict in verdicts.items()
            if verdict.endpoint is not None and self._announced.get(id) != verdict.endpoint
        ]
        if announce:
            self._mark_uncertain(announce)
            await self._reach.announce(*announce)
            for announced in announce:
                self._announced[announced.port] = announced
                del self._maybe_announced[announced.port]

    async def _withdraw(self, verdicts: dict[str, PortVerdict]) -> None:
        withdraw = [
            endpoint
            for id, verdict in verdicts.items()
            if verdict.endpoint is None
            and (endpoint := self._announced.get(id) or self._maybe_announced.get(id)) is not None
        ]
        if withdraw:
            self._mark_uncertain(withdraw)
            await self._reach.withdraw(*withdraw)
            for gone in withdraw:
                del self._maybe_announced[gone.port]

    def _mark_uncertain(self, endpoints: Iterable[Endpoint]) -> None:
        """Note that the planes may or may not have these, because a failed call may be partly applied."""
        for endpoint in endpoints:
            self._announced.pop(endpoint.port, None)
            self._maybe_announced[endpoint.port] = endpoint


class Statuses(OwnRecords[PortStatus]):
    """Writes the states of this host's ports, where frontends read them. `judge_again` gets the ids of ports.

    `not_up_since`: for ports that are down or in error, when they arrived or were last up (`monotonic`).

    All of this host's records are read back once, and again after a store outage, because an earlier agent
    may have written them, or a backup may have restored them. Then their ports are judged again.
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
        prefix = keys.status.prefix(self._engine.view.host)
        try:
            items = (await self._store.snapshot(prefix)).items
        except StoreError:
            self._is_doubted = True
            raise
        statuses: dict[str, PortStatus] = {}
        for key, item in items.items():
            id = key.removeprefix(prefix)
            try:
                statuses[id] = codec.decode(PortStatus, item.value)
            except Invalid as error:
                log.warning("status record is unreadable, writing it anew", key=key, reason=str(error))
                # Put in a status that differs from every real one, so that it is written again.
                statuses[id] = PortStatus(port=id, host=self._engine.view.host, state=PortState.ERROR)
        before, self._stored = self._stored, statuses
        self._judge_again((before.keys() | statuses.keys()) - self._writing.keys())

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
