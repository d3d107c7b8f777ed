"""Confirm the barriers of security groups and address groups, for callers that wait; see
intent/policy/barriers.py.

    a group's barrier enters the view --> the switch has all flows --> its cache follows --> `Health.barriers`

Rule 1: a barrier is confirmed only when no packet can pass by earlier flows, be it by the switch's cache or
by the fast path.
Rule 2: a barrier counts only once the view has the memberships that it awaits, which come by announcements.
Rule 3: other parts catch up first, because the resolver enforces rules, too.
"""

import asyncio
from collections.abc import Callable

import structlog

from plait.agent.engine import Engine
from plait.agent.part import CachePart, Parts, Turn
from plait.agent.switch.access import SwitchLink
from plait.model.entities import Barriers, LiveHost
from plait.model.security.policy import AddressGroup, Group
from plait.model.view.records import Key
from plait.net.ovs.appctl import AppctlError, revalidated
from plait.net.ovs.vswitch.types import USERSPACE
from plait.net.transport.stream import Unreachable
from plait.runtime.retry import Retry

log = structlog.get_logger("plait.flows")


class BarrierReport(CachePart):
    """Calls `on_confirmed` with the barriers of all groups here whenever packets obey new ones.

    `rundir`: the switch's run directory; None: it is out of reach, so its cache can't be awaited.
    """

    turn = Turn.BARRIERS

    def __init__(
        self,
        engine: Engine,
        parts: Parts,
        switch: SwitchLink,
        rundir: str | None,
        *,
        on_confirmed: Callable[[Barriers], None],
    ) -> None:
        self._engine = engine
        self._parts = parts
        self._rundir = rundir
        self._switch = switch
        self._on_confirmed = on_confirmed
        self._early = {group.id: group for group in engine.view.all(Group) if group.barrier}
        """The security groups whose barriers rule 2 holds back."""
        self._wanted = {group.id: group.barrier for group in engine.view.all(AddressGroup) if group.barrier}
        self._admit_complete_groups()
        self._confirmed: dict[str, int] = {}
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty)

    def cache_flushed(self) -> None:
        self.confirmed()

    def confirmed(self) -> None:
        if self._wanted != self._confirmed:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        retry = Retry()
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._wanted == self._confirmed or not self._has_all_flows():
                continue
            reached = dict(self._wanted)
            for part in self._parts.overriding(CachePart, CachePart.catch_up):
                await part.catch_up()
            try:
                await self._wait_for_revalidation()
            except (AppctlError, Unreachable) as error:
                log.log(retry.level, "rules can't be confirmed, trying again", reason=str(error))
                await retry.pause()
                self._wake.set()
                continue
            retry.succeeded()
            self._confirmed = reached
            self._on_confirmed(tuple(sorted(reached.items())))

    def _on_dirty(self, dirty: set[Key]) -> None:
        for id in (key.id for key in dirty if key.kind == "group"):
            group = self._engine.view.get(Group, id)
            if group is not None and group.barrier:
                self._early[id] = group
            else:
                self._early.pop(id, None)
                self._wanted.pop(id, None)
        for id in (key.id for key in dirty if key.kind == "address group"):
            addresses = self._engine.view.get(AddressGroup, id)
            if addresses is not None and addresses.barrier:
                self._wanted[id] = addresses.barrier
            else:
                self._wanted.pop(id, None)
        self._admit_complete_groups()
        self.confirmed()

    def _admit_complete_groups(self) -> None:
        for group in list(self._early.values()):
            endpoints = ((self._engine.view.endpoint(port), groups) for port, groups in group.awaited)
            if all(endpoint is None or set(endpoint.groups) == set(groups) for endpoint, groups in endpoints):
                self._wanted[group.id] = self._early.pop(group.id).barrier

    def _has_all_flows(self) -> bool:
        engine = self._engine
        is_switch_ready = self._switch.connection is not None and not self._switch.is_cache_stale
        return engine.gate.is_open and engine.is_in_step and not engine.switch.refusals and is_switch_ready

    async def _wait_for_revalidation(self) -> None:
        """Wait until the switch has checked the kernel's cached flows, which the agent does not flush."""
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        if self._rundir is not None and (here is None or here.datapath != USERSPACE):
            await revalidated(self._rundir)
