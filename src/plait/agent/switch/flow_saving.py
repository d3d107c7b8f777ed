"""Keeps the desired flows in the file that the switch's unit loads (`net/ovs/vswitch/saved_flows.py`).

Rule 1: a change is in the file before it is sent, so the file is never older than the switch.
Rule 2: a file that lacks a change is removed. The switch then restarts empty, and drops all packets.

A change costs two writes to memory. A file that has doubled is rewritten once the switch has its flows.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import IO

import structlog

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import ConnectionPart, DevicePart, Parts, UnderlayPart
from plait.compile import FlowEntry, Touched
from plait.flows.pipeline import Table
from plait.model.health import fault_kinds
from plait.model.view.records import Attachment
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch import saved_flows
from plait.net.ovs.vswitch.saved_flows import Entries, Header, Journal, SavedFlow
from plait.runtime.retry import EAGER_RETRY_S, LAST_RETRY_S, Retry

log = structlog.get_logger("plait.flows")

SPARE_BYTES = 1024 * 1024
"""The file may grow to twice its size after the last rewrite, plus this many bytes."""
LOADS_WITHIN_S = 20.0
"""The switch's unit ends its loader after this time."""
_SOURCE = "saved flows"


class FlowSaving(ConnectionPart, DevicePart):
    """The last agent's file stays until this agent's view is complete, as its flows do in the switch."""

    def __init__(self, engine: Engine, parts: Parts, config: Config) -> None:
        self._engine = engine
        self._parts = parts
        self._file = saved_flows.file_of(config.socket, config.bridge)
        self._header = Header(saved_flows.FORMAT, config.openflow, str(config.ovs_rundir.absolute()))
        self._journal: Journal | None = None
        self._limit_bytes = 0
        self._failure = ""
        self._devices: dict[str, str] = {}
        self._moved: set[str] = set()
        """The ports whose devices have changed since the last write."""
        self._lock: IO[bytes] | None = None
        self._wake = asyncio.Event()
        engine.on_compiled = self._append

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        retry = Retry(first_s=LAST_RETRY_S)
        while True:
            self._wake.clear()
            if self._journal is None or self._journal.size > self._limit_bytes:
                self._rewrite()
            elif self._moved:
                self._append(Touched(set(), set()))
            if self._journal is None:
                await retry.pause()
                continue
            retry.succeeded()
            await self._wake.wait()
            await self._engine.switch_idle()

    async def leave(self, *, for_good: bool) -> None:
        self._unlock()
        if for_good:  # A soft reboot keeps /run.
            self._remove()
        self._close()

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        for port, device in devices.items():
            if device is None:
                self._devices.pop(port, None)
            else:
                self._devices[port] = device
            self._moved.add(port)
            self._wake.set()

    # -- the agent fills the switch, and the loader does not

    async def prepare(self, connection: OpenFlowConnection) -> None:
        if self._journal is None:
            self._rewrite()
        with suppress(OSError, TimeoutError):  # The agent then undoes the loader's flows as foreign ones.
            async with asyncio.timeout(LOADS_WITHIN_S):
                async for _ in Retry(first_s=EAGER_RETRY_S, last_s=EAGER_RETRY_S):
                    if (lock := saved_flows.try_lock(self._file)) is not None:
                        self._lock = lock
                        break

    def serving(self, state: str) -> None:
        self._unlock()

    def switch_lost(self) -> None:
        self._unlock()

    def _unlock(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    # -- the file

    def _append(self, touched: Touched) -> None:
        if self._journal is None:
            return
        try:
            self._journal.append(self._entries(touched))
        except OSError as error:
            self._give_up(error)
            return
        if self._journal.size > self._limit_bytes:
            self._wake.set()

    def _rewrite(self) -> None:
        compiler = self._engine.compiler
        self._close()
        self._moved.update(self._devices)
        everything = Touched(set(compiler.flows), set(compiler.groups), set(compiler.meters))
        try:
            self._journal = Journal(self._file, self._header, self._entries(everything))
        except OSError as error:
            self._give_up(error)
            return
        self._limit_bytes = 2 * self._journal.size + SPARE_BYTES
        self._failure = ""
        self._engine.faults.clear(_SOURCE)

    def _entries(self, touched: Touched) -> Entries:
        compiler = self._engine.compiler
        flows = {key: _saved(compiler.flows.get(key)) for key in touched.flows}
        # A port may get its number, and so its first flows, some time after its device.
        admitted = {flow.port for key, flow in flows.items() if flow and key[0] == Table.CLASSIFY}
        ports, self._moved = self._moved | admitted, set()
        return Entries(
            flows=flows,
            groups={id: each.group if (each := compiler.groups.get(id)) else None for id in touched.groups},
            meters={
                key.id: found.meter if (found := compiler.meters.get(key)) else None for key in touched.meters
            },
            places=self._places(ports),
            commands=[command for part in self._underlay_parts for command in part.switch_commands()],
        )

    @cached_property
    def _underlay_parts(self) -> list[UnderlayPart]:
        return self._parts.of(UnderlayPart)

    def _places(self, ports: Iterable[str]) -> dict[str, tuple[str, int] | None]:
        attachments = {port: self._engine.view.get(Attachment, port) for port in ports}
        return {
            port: None if attachment is None else (self._devices.get(port, ""), attachment.ofport)
            for port, attachment in attachments.items()
        }

    def _give_up(self, error: OSError) -> None:
        reason = error.strerror or str(error)
        if reason != self._failure:
            log.warning("flows can't be saved, trying again", path=str(self._file), reason=reason)
        self._failure = reason
        self._close()
        self._remove()
        self._engine.faults.set(_SOURCE, fault_kinds.FLOWS_UNSAVED(reason=reason, folder=self._file.parent))
        self._wake.set()

    def _remove(self) -> None:
        with suppress(OSError):
            self._file.unlink()

    def _close(self) -> None:
        if self._journal is not None:
            self._journal.close()
            self._journal = None


def _saved(entry: FlowEntry | None) -> SavedFlow | None:
    if entry is None:
        return None
    return SavedFlow(
        entry.instructions, entry.cookie, entry.owner.id if entry.owner.kind == "station" else ""
    )
