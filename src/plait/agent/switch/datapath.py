"""The care that Open vSwitch's datapaths need after flows were confirmed; see docs/design/open-vswitch.md.

The userspace datapath (3.1) updates cached flows in place and finds them by packet fields. Where two match,
the wrong one changes and the other stays for as long as packets use it. So the agent purges the cache, which
loses no packets.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from pathlib import Path

import structlog

from plait.agent.engine import Engine
from plait.agent.part import CachePart, ConnectionPart, Parts, Turn, UnderlayPart
from plait.agent.switch.access import SwitchLink
from plait.model.messages import Message
from plait.net.devices import link_notices
from plait.net.ip.netlink import takes_missed_packets
from plait.net.ovs.appctl import AppctlError, appctl, control_socket
from plait.net.ovs.packet_sockets import Filters, Tuned, listener, still_tuned, tune
from plait.net.ovs.vswitch.types import Underlay
from plait.net.transport.stream import Unreachable
from plait.runtime.retry import Reconnect

log = structlog.get_logger("plait.flows")

AFTER_S = 0.02
"""Time for the switch to check its cache itself. A flush stops its packets for 2 ms, among them the first
ones that the change was made for."""

PAUSE = 10
"""The pause is so many times as long as the flush, which takes longer with a larger cache. So a busy switch
spends a tenth of its time on flushes at most, and an idle one is soon in step."""
TIMED = 8
"""The shortest of so many flushes counts. During bulk work an answer waits behind bundles and compiles, and
a flush of 1 ms seems to take 100."""

SOCKETS_DELAY_S = 0.5
"""The delay lets new ports come up first. It is also the shortest interval; a socket takes 3 us."""

_SWITCH_ENDED = (Unreachable, ConnectionError, FileNotFoundError, ProcessLookupError)
"""Errors that a switch causes while it ends, or after it has ended."""

KERNEL_DELAY_S = 1.0
"""An Open vSwitch that has just started gives the kernel its sockets before that."""
NOT_TAKEN = Message(
    "Open vSwitch receives no packets from the kernel, as 3.1.0 does if it starts within 10 s of boot",
    "restart it (systemctl restart openvswitch-switch)",
)


class CachedFlows(UnderlayPart):
    """Flushes the switch's cached flows after its OpenFlow flows have changed.

    Open vSwitch caches the result of its flows for every kind of packet, and checks the cache when flows
    change. In the userspace datapath of 3.1 this check may miss a cached flow, which then stays wrong for as
    long as packets use it.

        flows changed --a moment--> flush the cache --a pause--> wait for the next change

    `target`: the switch's run directory. `parts` are notified when the cache is not stale any more.
    """

    turn = Turn.DATAPATH

    def __init__(self, target: str, switch: SwitchLink, parts: Parts | None = None) -> None:
        self._target = target
        self._switch = switch
        self._parts = parts or Parts()
        self._wake = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self._switch.needs_flushes = is_userspace
        self.confirmed()

    def confirmed(self) -> None:
        """Flush soon if flows have changed, now that the switch has confirmed them."""
        if self._switch.is_cache_stale:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        clock = asyncio.get_running_loop().time
        reconnect = Reconnect()
        took_s: deque[float] = deque(maxlen=TIMED)
        while True:
            await self._wake.wait()
            await asyncio.sleep(AFTER_S)
            self._wake.clear()
            sent, began = self._switch.sent, clock()
            try:
                await appctl(self._target, "revalidator/purge")
            except (AppctlError, Unreachable) as error:
                if reconnect.is_new(str(error)):
                    log.warning(
                        "datapath's flow cache can't be purged and may be stale, trying again",
                        reason=str(error),
                    )
                self._wake.set()
                await reconnect.pause()
                continue
            took_s.append(clock() - began)
            self._switch.flushed = sent
            if not self._switch.is_cache_stale:
                self._parts.notify(CachePart, lambda part: part.cache_flushed())
            reconnect.connected()
            await asyncio.sleep(PAUSE * min(took_s))


class SwitchSockets(UnderlayPart):
    """Sets the sockets by which the userspace datapath reads devices.

    `rundir`: the switch's run directory. Each of `filters` returns those of some sockets.

    `on_problem` is called when `problem` has changed: the reason why the sockets can't be set.

        flows confirmed: there may be new devices --a moment later--> their sockets are set

    This affects only the switch's throughput, and the frame rate limits of ports without the fast path.
    """

    turn = Turn.DATAPATH

    def __init__(self, rundir: Path, on_problem: Callable[[], None] = lambda: None) -> None:
        self.problem = ""
        self.filters: list[Callable[[], Filters]] = []
        self._rundir = rundir
        self._is_needed = False
        self._on_problem = on_problem
        self._wake = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self._is_needed = is_userspace
        self.check()

    def confirmed(self) -> None:
        self.check()

    def check(self) -> None:
        """Set the sockets soon, because the switch may have opened devices."""
        if self._is_needed:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        known: Tuned = {}
        filters: Filters = {}
        while True:
            await self._wake.wait()
            await asyncio.sleep(SOCKETS_DELAY_S)
            self._wake.clear()
            wanted = {device: program for source in self.filters for device, program in source().items()}
            if wanted != filters:
                known, filters = still_tuned(known, filters, wanted), wanted
            try:
                known = await asyncio.to_thread(tune, control_socket(self._rundir), known, filters)
                problem = ""
            except _SWITCH_ENDED:
                continue  # The switch restarts: `check` is called when it is back.
            except OSError as error:
                if not self.problem:
                    log.warning(
                        "switch's socket buffers can't be enlarged, so net.core.rmem_default applies",
                        reason=str(error),
                    )
                problem = str(error)
            if problem != self.problem:
                self.problem = problem
                self._on_problem()


class QuietLinks(ConnectionPart):
    """Hides the set-up of the links of `parts` from ovs-vswitchd. Without that, starts are only slower."""

    def __init__(self, rundir: Path, parts: Parts) -> None:
        self._rundir = rundir
        self._parts = parts
        self._wake = asyncio.Event()

    def switch_connected(self) -> None:
        self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while await self._wake.wait():
            self._wake.clear()
            try:
                await asyncio.to_thread(self._hide)
            except (OSError, Unreachable) as error:
                log.info("the switch reconfigures at each step of a container's link", reason=str(error))

    def _hide(self) -> None:
        link_notices.hide_from(listener(control_socket(self._rundir)), self._parts.link_names)


class KernelPackets(UnderlayPart):
    """Checks that Open vSwitch receives upcalls, the packets that miss the kernel datapath's flow cache.

    Version 3.1.0 does not if it started within 10 s of the machine's boot: it counts no processor then, and
    gives the kernel no socket for them ("ovs-thread: Fix cpus not read for the first 10s", 3.1.1). Its ports
    and flows look well, but nothing is forwarded until it is started again.

        flows confirmed: Open vSwitch may have started anew --a moment--> ask the kernel, until all is well
    """

    turn = Turn.DATAPATH

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._is_needed = False
        self._wake = asyncio.Event()

    def use_datapath(self, underlay: Underlay, *, is_userspace: bool) -> None:
        self._is_needed = not is_userspace
        self.confirmed()

    def confirmed(self) -> None:
        """Ask the kernel soon, because Open vSwitch may have started again."""
        if self._is_needed:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        was_taken = True
        while True:
            await self._wake.wait()
            await asyncio.sleep(KERNEL_DELAY_S)
            self._wake.clear()
            try:
                is_taken = await asyncio.to_thread(takes_missed_packets)
            except OSError:
                continue  # The switch has ended, or its datapath is not in this namespace.
            if not is_taken:
                self._wake.set()
                if was_taken:
                    log.error("the switch forwards nothing", reason=NOT_TAKEN)
            was_taken = is_taken
            self._engine.faults.set_state("kernel datapath", "ok" if is_taken else NOT_TAKEN)
