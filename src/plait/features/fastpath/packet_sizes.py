"""Larger packets between containers of this host, by which one stream carries more; see devices/packet_sizes.

    an endpoint sends bulk to others here, and none to elsewhere --> its packets may be larger
    it sends bulk to elsewhere                                   --> they may not

Rule 1: an endpoint has one limit for all its connections. A larger packet that leaves this host is cut in
software: it arrives, but such a stream carries less than half.
Rule 2: the limit follows from what the programs saw last, whatever an agent did before.

Joining packets at the receiver instead costs more than it saves.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from plait.agent.part import Part
from plait.net.devices.packet_sizes import LARGE_BYTES, USUAL_BYTES, set_sent
from plait.runtime.threads import to_its_end

if TYPE_CHECKING:
    from plait.features.fastpath.bpf.programs import Programs

TICK_S = 0.1
CALM_S = 2.0
"""The time without bulk to elsewhere after which packets may be larger."""


class PacketSizes(Part):
    """The bytes that endpoints may put into one packet. It begins with `use`."""

    def __init__(self) -> None:
        self._limits: dict[int, int] = {}
        """By the index of their device; only of endpoints that have sent bulk past the switch."""
        self._programs: Programs | None = None
        self._is_on = asyncio.Event()

    def use(self, programs: "Programs") -> None:
        self._programs = programs
        self._is_on.set()

    def limit(self, device: int) -> int:
        """Return the limit of the endpoint with this device."""
        return self._limits.get(device, USUAL_BYTES)

    async def run(self) -> None:
        """Run for ever."""
        await self._is_on.wait()
        while self._programs is not None:
            await asyncio.sleep(TICK_S)
            wanted = {
                device: LARGE_BYTES if near_s > away_s + CALM_S else USUAL_BYTES
                for device, near_s, away_s in self._programs.bulk()
            }
            changed = wanted.items() - self._limits.items()
            self._limits = wanted
            for device, size_bytes in changed:
                with suppress(OSError):  # The container ends, or its kernel knows no larger packets.
                    await to_its_end(partial(set_sent, device, size_bytes))
