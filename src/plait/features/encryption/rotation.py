"""The rotation of this host's key, when it is 90 days old or on request, and this host's help with others'.

    due --> the record gets a `detour_key` --> all pairs hold on the detour --> the successor is on disk
        --> the store has it --> the main device has it --> all pairs return

Rule 1: wait for each living host that answers in the mesh, because its packets would be lost. A request with
`force` waits for `FORCED_AFTER_S`, and not at all for agents without detours.
Rule 2: packets flow in every state, so each step may take any time.
"""

import asyncio
from collections.abc import Set
from contextlib import aclosing
from time import monotonic, time
from typing import TYPE_CHECKING

from plait.agent.engine import Engine
from plait.features.encryption.detours import Installed
from plait.features.encryption.kernel.mesh_path import UNUSABLE
from plait.intent.errors import some
from plait.model.entities import LiveHost
from plait.model.mesh import (
    KEY_COMPONENT,
    KEY_LASTS_S,
    QUESTIONS_PORT,
    KeyRequest,
)
from plait.reach.refusals import Refusals
from plait.store import keys
from plait.store.api import Store
from plait.store.follow import Changes, Full, follow
from plait.tasks import until_one_ends, wait_at_most

if TYPE_CHECKING:
    from plait.features.encryption.mesh import Mesh

FIRST_PAUSE_S, LAST_PAUSE_S = 0.25, 3.0
"""Between rounds; the pause grows while nothing changes. Packets on the former path arrive meanwhile."""
IDLE_S = 60.0
FORCED_AFTER_S = 20.0
"""Also the time after which `plait status` names the hosts that a rotation waits for."""


class Rotation:
    """Rotates this host's key, and takes part in the rotations of other hosts."""

    def __init__(self, mesh: "Mesh", engine: Engine, refusals: Refusals) -> None:
        self._mesh = mesh
        self._detours = mesh.detours
        self._engine = engine
        self._refusals = refusals
        self._request: KeyRequest | None = None
        self._began_at: dict[str, float] = {}
        self._wake = asyncio.Event()

    def hosts_changed(self) -> None:
        """Take a round soon, because a record has changed."""
        self._wake.set()

    async def run(self, store: Store, host: str) -> None:
        """Run for ever."""
        await until_one_ends(self._follow_requests(store, keys.rekey(host)), self._take_rounds())

    async def _follow_requests(self, store: Store, key: str) -> None:
        async with aclosing(follow(store, key)) as followed:
            async for event in followed:
                match event:
                    case Full(_, items):
                        value = items.get(key)
                    case Changes(_, [*_, last]):
                        value = last.value
                    case _:
                        continue
                self._request = self._refusals.decode(KeyRequest, key, value)
                self._wake.set()

    async def _take_rounds(self) -> None:
        pause_s = FIRST_PAUSE_S
        while True:
            await asyncio.sleep(FIRST_PAUSE_S)
            self._wake.clear()
            installed, before = self._mesh.installed, self._detours.stances
            if installed is None or not self._engine.gate.is_open:
                continue
            living = {each.name for each in self._engine.view.all(LiveHost)}
            try:
                problem = await self._take_round(installed, living)
            except UNUSABLE as error:
                problem = f"keys can't change: {error}"
            self._engine.components.set(KEY_COMPONENT, problem or "ok")
            is_same = before == self._detours.stances
            pause_s = min(1.5 * pause_s, LAST_PAUSE_S) if is_same else FIRST_PAUSE_S
            is_announced = any(each.detour_key for each in (installed.here, *installed.members.values()))
            is_busy = problem or self._detours.stances or is_announced
            await wait_at_most(self._wake, pause_s - FIRST_PAUSE_S if is_busy else IDLE_S)

    async def _take_round(self, installed: Installed, living: Set[str]) -> str:
        """Return what keeps this host's key from changing; "" if nothing does."""
        here = installed.here
        request = self._request if self._request and self._request.public_key == here.public_key else None
        is_forced = request is not None and request.force
        # A key from the far future was made by a wrong clock.
        is_due = request is not None or abs(time() - here.key_made_at) >= KEY_LASTS_S
        older = [each.name for each in installed.members.values() if not each.has_detours]
        in_the_way = [] if is_forced else sorted(living & set(older))
        is_changing = bool(here.detour_key) or (is_due and not in_the_way)
        await self._detours.take_round(installed, living, is_wanted=is_changing)
        by_force = f"or accept lost packets there: plait host rotate-key {here.name} --force"
        if in_the_way and (is_due or is_changing):
            return f"the key waits for {some('host', in_the_way)} with an older agent: upgrade, {by_force}"
        if is_changing and (awaited := self._advance(installed, living - set(older), is_forced=is_forced)):
            way_out = f"start the agent, let UDP port {QUESTIONS_PORT} pass on the devices wg-*, {by_force}"
            return f"the key waits for {some('host', awaited)}: {way_out}"
        return ""

    def _advance(self, installed: Installed, hosts: Set[str], *, is_forced: bool) -> list[str]:
        """Announce the change, or make it; return those of `hosts` that it has waited for too long."""
        key = installed.here.public_key
        self._began_at = {key: self._began_at.get(key, monotonic())}
        if installed.here.detour_key != self._detours.key:
            self._mesh.announce_detour(key, self._detours.key)
            return []
        held = {there.name for at, there in installed.members.items() if self._detours.held.get(at) == key}
        members = {there.name for there in installed.members.values()}
        awaited = sorted((members & hosts) - held - self._mesh.contacts.silent)
        is_late = monotonic() - self._began_at[key] >= FORCED_AFTER_S
        if awaited and not (is_forced and is_late):
            return awaited if is_late else []
        self._mesh.replace_key(key)
        return []
