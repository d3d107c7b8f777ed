"""The fast path beside the userspace datapath: what its programs may repeat, and when; see net/fastpath.

    flows were confirmed           --> what was learned is forgotten
    the switch's cache was flushed --> the programs learn again

Rule 1: nothing is learned while cached flows of the switch may be behind (see `cached_flows.py`), or while
its connection tracker checks sequence numbers: it does not see the packets that go past it.
Rule 2: where the kernel has no such programs, all packets pass the switch, and `state` has the reason.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.api.calls import Handler
from plait.agent.engine import Engine
from plait.agent.part import Part, SwitchOnly, Turn
from plait.agent.shares.budgets import Budgets
from plait.agent.switch.junctions import Junctions
from plait.agent.switch.link import SwitchLink
from plait.agent.switch.openings import Openings
from plait.agent.switch.packet_sizes import PacketSizes
from plait.agent.switch.packet_sockets import SwitchSockets
from plait.agent.switch.past_counters import decided_past
from plait.agent.switch.wires import BEHIND_CUTTER, Wires, leave
from plait.model.entities import LiveHost
from plait.net.appctl import AppctlError, appctl
from plait.net.fastpath import junction
from plait.net.fastpath.programs import Programs, stop_left
from plait.net.openflow import OpenFlowConnection
from plait.net.stream import Unreachable
from plait.net.vswitch import Underlay

log = structlog.get_logger("plait.fastpath")

GRACE_MS = 10.0
"""How long flows keep forwarding while they are revalidated, after changes that removed nothing."""


class FastPath(Part):
    """The fast path of this host. `place`: see `Junctions`. `rundir`: the switch's run directory."""

    turn = Turn.DATAPATH

    def __init__(
        self,
        engine: Engine,
        switch: SwitchLink,
        sockets: SwitchSockets,
        budgets: Budgets,
        *,
        reasons: Sequence[SwitchOnly],
        is_wanted: bool,
        place: str,
        rundir: str,
    ) -> None:
        self.wires = Wires(engine, on_filter=sockets.check, on_changed=self._forget)
        sockets.filters.append(self.wires.filters)
        self.junctions = Junctions(
            engine, budgets, place, reasons=reasons, on_gone=self._forget, on_links=self.wires.links_changed
        )
        self.openings = Openings(engine, BEHIND_CUTTER)
        self.sizes = PacketSizes()
        self.subparts = self.junctions, self.openings, self.sizes
        self._engine = engine
        self._place = place
        self._is_wanted = is_wanted
        self._rundir = rundir
        self._switch = switch
        self._state = "off"
        self._confirmed = (0, 0)
        self._is_behind = True
        self._ignores_sequences = False

    @property
    def leads(self) -> bool:
        """Whether new endpoints get a junction."""
        return self.junctions.programs is not None and self._is_wanted

    # -- the switch

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        """Load the programs if the switch is the userspace datapath, and repeat tunnels of this underlay."""
        if self.junctions.programs is None:
            self._stop_left()
            self._state = "off" if is_userspace else "off: the kernel forwards"
            if not is_userspace:
                return
            try:
                if not self._is_wanted:
                    leave(Path(self._rundir))
                    if not junction.existing(self._place):
                        return
                self.junctions.use(Programs(), is_on=self._is_wanted)
            except OSError as error:
                self._state = f"off: {error.strerror or error}"
                log.warning("no fast path, all packets pass the switch", reason=self._state)
                return
        self._state = "on" if self._is_wanted else "off"
        if self._is_wanted and self.junctions.programs is not None:
            self.wires.use(self.junctions.programs, underlay)
            self.openings.use(self.junctions.programs)
            self.sizes.use(self.junctions.programs)

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        self.wires.use_uplinks(devices)

    def _stop_left(self) -> None:
        """Stop an earlier agent's programs: they know nothing of flows that change from now on."""
        for device in junction.existing(self._place):
            with suppress(OSError, KeyError):
                stop_left(socket.if_nametoindex(device))
                return

    async def prepare(self, connection: OpenFlowConnection) -> None:
        """Have a switch that was just started accept connections of which it does not see all packets."""
        self._ignores_sequences = False
        self._forget()
        if not self._is_wanted:
            return
        try:
            await appctl(self._rundir, "dpctl/ct-disable-tcp-seq-chk")
            self._ignores_sequences = True
            self._forget()
        except (AppctlError, Unreachable) as error:
            if self.junctions.programs is not None:
                self._state = f"off: the switch checks sequence numbers ({error})"
                log.warning("no fast path, all packets pass the switch", reason=str(error))

    @property
    def state(self) -> str:
        """Whether it is on, and why not, or not everywhere."""
        if self._state == "on" and self.wires.problem:
            return f"on, within this host only: {self.wires.problem}"
        return self._state

    # -- learning

    def confirmed(self) -> None:
        """Invalidate the entries learned from former flows, so that no later packet uses an outdated one.

        If flows were only added, connections continue for `GRACE_MS` while they are revalidated.
        """
        sent, replacements = self._switch.sent, self._engine.replacements
        if sent == self._confirmed[0]:
            return  # The switch got nothing, and will flush nothing.
        self._is_behind |= replacements != self._confirmed[1]
        self._forget()
        self._confirmed = sent, self._confirmed[1] if self._engine.switch.pending else replacements

    def cache_flushed(self) -> None:
        """Learn again: the switch decides by its present flows now."""
        self._is_behind = False
        self._forget()
        if not self._engine.behind and not self._engine.switch.pending:
            self.junctions.flows_settled()

    def connections_deleted(self) -> None:
        """Forget the connections that were deleted from conntrack."""
        self._forget(grace_ms=0)

    def _forget(self, *, grace_ms: float = GRACE_MS) -> None:
        if self.junctions.programs is not None:
            learns = self._ignores_sequences and not self._is_behind
            with _logged():
                self.junctions.programs.forget(learns=learns, grace_ms=grace_ms if learns else 0)
                self.openings.flows_changed()

    # -- reporting

    def describe(self, here: LiveHost) -> LiveHost:
        return replace(here, fast_path=self.state)

    def handlers(self) -> Mapping[str, Handler]:
        return {"fast_path": self.ways}

    @property
    def report(self) -> dict[str, Any]:
        """Return the state, and the packet counts by outcome."""
        programs = self.junctions.programs
        return {"state": self.state, **({} if programs is None else programs.counts)}

    async def rules(self) -> tuple[Counter[str], Counter[str]]:
        """Return packets that went past the switch, and their bytes, by the rules that decided on them."""
        programs = self.junctions.programs
        if programs is None:
            return Counter(), Counter()
        kinds = await asyncio.to_thread(lambda: list(programs.kinds()))
        return await decided_past(self._engine, kinds, self.junctions.ports)

    async def ways(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer a call: the flows that go past the switch, and the ports (ids) that they join.

        `packet_bytes`: the most that their sender may put into one packet, if it is here.
        """
        programs, ports = self.junctions.programs, self.junctions.ports
        ways = [
            msgspec.to_builtins(way)
            | {
                "ports": [ports[each] for each in way.devices if each in ports],
                "packet_bytes": None if way.sender is None else self.sizes.limit(way.sender),
            }
            for way in ([] if programs is None else await asyncio.to_thread(lambda: list(programs.ways())))
        ]
        return {"host": self._engine.view.host, "state": self.state, "ways": ways}


@contextmanager
def _logged() -> Iterator[None]:
    """Log a kernel error, which means that it is out of memory. Entries expire with their lease anyway."""
    try:
        yield
    except OSError as error:
        log.error("the fast path can't be changed", reason=str(error))
