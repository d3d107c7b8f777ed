"""The next hops of tunnels, resolved by the switch before a tenant's packet needs them.

The userspace datapath drops the packet that makes it resolve a neighbour. So each host is first sent a frame
of no network, which may be dropped. An agent has its kernel ask instead (`agent/switch/underlay.py`).
"""

import asyncio
from contextlib import suppress

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.agent.switch.access import SwitchLink
from plait.agent.switch.underlay import REFRESH_S
from plait.flows.actions import tunnel_to
from plait.model.entities import LiveHost
from plait.model.view.records import Tunnels
from plait.net.openflow import OpenFlowConnection
from plait.wire.openflow.actions import output

_FRAME = bytes(60)


class TunnelNeighbours(Part):
    """Sends the frames for the host at the underlay `address`."""

    turn = Turn.DATAPATH

    def __init__(self, engine: Engine, switch: SwitchLink, address: str) -> None:
        self._engine = engine
        self._switch = switch
        self._address = address
        self._greeted: set[str] = set()
        self._wake = engine.wakes_on("host", "tunnels")

    async def prepare(self, connection: OpenFlowConnection) -> None:
        """Send all frames again, because the switch may have restarted."""
        self._greeted.clear()

    def confirmed(self) -> None:
        """Send the first frames, once the switch is connected."""
        if not self._greeted:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_S):
                    while await self._wake.wait():
                        self._wake.clear()
                        await self._greet()
            self._greeted.clear()
            self._wake.set()

    async def _greet(self) -> None:
        tunnels = self._engine.view.get(Tunnels, "")
        if self._switch.connection is None or tunnels is None or not tunnels.ofports:
            return
        (_, ofport), *_ = tunnels.ofports
        is_v6 = ":" in self._address
        vteps = {host.vtep for host in self._engine.view.all(LiveHost) if host.vtep_is_v6 == is_v6}
        new, self._greeted = vteps - self._greeted - {self._address}, vteps
        for vtep in sorted(new):
            await self._switch.put_out(_FRAME, tunnel_to(vtep) + output(ofport))
