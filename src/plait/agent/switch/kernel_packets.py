"""Check that Open vSwitch receives upcalls, the packets that miss the kernel datapath's flow cache.

Version 3.1.0 does not if it started within 10 s of the machine's boot: it counts no processor then, and gives
the kernel no socket for them ("ovs-thread: Fix cpus not read for the first 10s", 3.1.1). Its ports and flows
look well, but nothing is forwarded until it is started again.

    flows confirmed: Open vSwitch may have started anew --a moment--> the kernel is asked, until all is well
"""

import asyncio

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.net.netlink import takes_missed_packets
from plait.net.vswitch import Underlay

log = structlog.get_logger("plait.switch")

DELAY_S = 1.0
"""An Open vSwitch that has just started gives the kernel its sockets before that."""
NOT_TAKEN = (
    "Open vSwitch receives no packets from the kernel, as 3.1.0 does if it starts within 10 s of boot: "
    "restart it (systemctl restart openvswitch-switch)"
)


class KernelPackets(Part):
    """Reports its state only if the datapath is the kernel's."""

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
            await asyncio.sleep(DELAY_S)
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
            self._engine.components.set("kernel datapath", "ok" if is_taken else NOT_TAKEN)
