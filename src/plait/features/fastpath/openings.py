"""Add long-lived connections that opened on the fast path to the switch's conntrack; see bpf/.

    every quarter of a second  --> those that have lasted for a while are introduced
    flows change               --> all are, because their packets ask the switch from now on

Rule 1: connections open past the switch only while this runs.
Rule 2: none does where a rule or a security group logs connections, because the log would miss it, or where a
group is not stateful, because its rules judge a client's port, too. None does while the host is observed.
"""

import asyncio
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.features.fastpath.bpf.veth import BEHIND_CUTTER
from plait.model.security.policy import Action, Group, Rule
from plait.model.view.records import Key, Observed
from plait.runtime.tasks import wait_at_most

if TYPE_CHECKING:
    from plait.features.fastpath.bpf.programs import Programs

TICK_S = 0.25
LASTS_S = 0.1
"""Most connections for one request are closed by then."""
_HOLDS_S = 8 * TICK_S
"""If this task stalls this long, no more connections open on the fast path. A busy agent may be late."""


class Openings(Part):
    """Begins with `use`. Packets sent behind the cutter reach them; see `Programs.opened`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.programs: Programs | None = None
        self._hindering: set[str] = set()
        self._have_changed = asyncio.Event()
        engine.on_dirty(self._on_dirty, "rule", "group", "observed")

    def use(self, programs: "Programs") -> None:
        self.programs = programs
        self._have_changed.set()

    def flows_changed(self) -> None:
        """Introduce all at once."""
        self._have_changed.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in dirty:
            if key.kind == "rule":
                rule = self._engine.view.get(Rule, key.id)
                self._note(key.id, hinders=rule is not None and rule.log)
            elif key.kind == "group":
                group = self._engine.view.get(Group, key.id)
                self._note(key.id, hinders=group is not None and _judges_each(group))
            elif key.kind == "observed":
                self._note(key.id, hinders=self._engine.view.get(Observed, key.id) is not None)

    def _note(self, id: str, *, hinders: bool) -> None:
        (self._hindering.add if hinders else self._hindering.discard)(id)

    async def run(self) -> None:
        """Run for ever."""
        try:
            while True:
                await wait_at_most(self._have_changed, None if self.programs is None else TICK_S)
                lasts_s = 0 if self._have_changed.is_set() else LASTS_S
                self._have_changed.clear()
                if self.programs is not None:
                    self.programs.let_open(0 if self._hindering else _HOLDS_S)
                    if self.programs.has_openings:
                        await asyncio.to_thread(self._introduce, self.programs, lasts_s)
        finally:
            if self.programs is not None:
                self.programs.let_open(0)
                self._introduce(self.programs, 0)

    def _introduce(self, programs: "Programs", lasts_s: float) -> None:
        """Send the SYNs of connections that have lasted for so long through the switch."""
        with suppress(OSError):
            # No socket without need: closing a packet socket waits for the kernel's readers, some 10 ms.
            if not (due := list(programs.opened(before_s=lasts_s))):
                return
            with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as out:
                for mark, frame in due:
                    out.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark.to_bytes(4, sys.byteorder))
                    out.sendto(frame, (BEHIND_CUTTER, 0))


def _judges_each(group: Group) -> bool:
    """Whether a security group requires that the switch sees each new connection."""
    return not group.stateful or (group.log is not None and group.log.covers(Action.ALLOW))
