"""Ports without the fast path are rate-limited by an eBPF guard on their device; see net/fastpath/guard.py.

    the switch has a port's device --> the device gets the guard, and the port its limits
    the device is recreated        --> the same, because the kernel's datapath takes it without a notification
    the switch has it no more      --> both are removed

Rule 1: no port waits for its guard, and one that can't have it works without; `state` has the reason.
Rule 2: with a rate of 0 no guard is loaded, and an earlier agent's is removed.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.agent.shares.budgets import Budgets
from plait.agent.switch.junctions import Junctions
from plait.agent.switch.packet_sockets import SwitchSockets
from plait.model.entities import LiveHost
from plait.net import links
from plait.net.fastpath import guard, junction
from plait.net.fastpath.guard import LEASE_S, Guard
from plait.net.fastpath.shares import Rates
from plait.net.threads import to_its_end
from plait.net.vswitch import Underlay
from plait.tasks import wait_at_most

log = structlog.get_logger("plait.shares")


class _Guarded(NamedTuple):
    device: str
    ifindex: int


class Guards(Part):
    """The guards of this host. `on_state` is called when their state in the host's record has changed."""

    turn = Turn.DATAPATH

    def __init__(
        self,
        engine: Engine,
        budgets: Budgets,
        rates: Rates,
        *,
        fast_path: Junctions,
        sockets: SwitchSockets,
        on_state: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._budgets = budgets
        self._rates = rates
        self._on_state = on_state
        self._fast_path = fast_path
        self._sockets = sockets
        sockets.filters.append(self._filters)
        self._guard: Guard | None = None
        self._is_kernel = False
        self._state = ""
        self._changed: dict[str, str | None] = {}
        self._guarded: dict[str, _Guarded] = {}
        self._problems: dict[str, str] = {}
        self._notices: socket.socket | None = None
        self._woken = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        """Start with the fast path's guard, which has the same limits, or else with a guard alone."""
        if self._state:
            return
        programs, is_kernel = self._fast_path.programs, not is_userspace
        self._state, self._is_kernel = "off", is_kernel
        if not self._rates.port_per_s:
            return
        try:
            loaded = Guard.alone(is_kernel=is_kernel) if programs is None else programs.guard
            loaded.shares.set_rates(self._rates, is_kernel=is_kernel)
        except OSError as error:
            self._state = f"off: eBPF can't be loaded ({error.strerror or error})"
            log.warning("frames have no budgets, so a flood can slow other ports", reason=self._state)
            return
        self._state, self._guard, self._budgets.shares = "on", loaded, loaded.shares

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        for port in () if self._engine.gate.is_open else devices:
            self._budgets.expect_running(port)
        self._changed |= devices
        self._woken.set()

    @property
    def state(self) -> str:
        """Whether frames are rate-limited, and the reason if they are not, or not everywhere."""
        return f"on, but not at {min(self._problems.values())}" if self._problems else self._state

    def describe(self, here: LiveHost) -> LiveHost:
        if self._sockets.problem and self._filters():
            problem = f"on, but not at ports without the fast path: {self._sockets.problem}"
            return replace(here, budgets=problem)
        return replace(here, budgets=self.state)

    def _filters(self) -> dict[str, int]:
        """Return the program that the userspace datapath's socket of each device needs."""
        if self._guard is None or self._is_kernel:
            return {}
        return dict.fromkeys((each.device for each in self._guarded.values()), self._guard.for_socket)

    async def run(self) -> None:
        """Run for ever: follow the devices, and renew the lease."""
        await self._engine.gate.opened()
        await to_its_end(partial(guard.stop_left, [each for each in self._changed.values() if each]))
        try:
            while True:
                if self._guard is not None:
                    self._guard.renew()
                self._woken.clear()
                await self._carry_out()
                await wait_at_most(self._woken, LEASE_S / 3)
        finally:
            if self._notices is not None:
                asyncio.get_running_loop().remove_reader(self._notices)
                self._notices.close()

    def _watch_links(self) -> None:
        """Follow the kernel's notices about devices, from the first guard on. Raises OSError."""
        if self._notices is None and self._guard is not None:
            self._notices = links.subscribe()
            asyncio.get_running_loop().add_reader(self._notices, self._read, self._notices)

    def _read(self, notices: socket.socket) -> None:
        try:
            made = {name: state.index for name, state in links.changed(notices).items() if state is not None}
        except OSError:  # The kernel has dropped notices, so any device may be new.
            made = {each.device: 0 for each in self._guarded.values()}
        for port, (device, ifindex) in self._guarded.items():
            if made.get(device, ifindex) != ifindex:
                self._changed.setdefault(port, device)
                self._woken.set()

    async def _carry_out(self) -> None:
        changed, self._changed, before = self._changed, {}, self.state
        # All leave first: another port may have the same device now.
        for port in changed:
            self._problems.pop(port, None)
            known = self._guarded.get(port)
            if known is not None and known.device != changed[port]:
                self._budgets.release(port)
                await to_its_end(partial(_remove, self._guarded.pop(port).ifindex))
        for port, device in changed.items():
            if device is not None and not junction.is_end(device):
                await self._attach(port, device)
        if changed:
            self._sockets.check()
        if self.state != before:
            self._on_state()

    async def _attach(self, port: str, device: str) -> None:
        try:
            self._watch_links()
            index = await to_its_end(partial(self._set_up, device))
        except OSError as error:
            if links.exists(device):
                self._problems[port] = f"device {device}: {error.strerror or error}"
                log.warning("the frames of a port have no bound", port=port, reason=self._problems[port])
            return
        if index is not None:
            self._guarded[port] = _Guarded(device, index)
            self._budgets.bound(port, index)

    def _set_up(self, device: str) -> int | None:
        """Return the index of a device that has the guard now. Blocks; raises OSError."""
        state = links.state(device)
        if state is None or state.kind not in junction.KINDS:
            return None
        if self._guard is None:
            _remove(state.index)
            return None
        self._guard.attach(state.index, is_kernel=self._is_kernel)
        return state.index


def _remove(index: int) -> None:
    with suppress(OSError):  # The device is gone, or this machine has no libbpf.
        guard.remove(index)
