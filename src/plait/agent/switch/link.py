"""The OpenFlow connection that all parts of a driver share, and how far the switch has followed it."""

from contextlib import suppress

from plait.net.openflow import OpenFlowConnection, SwitchRefused, SwitchUnavailable
from plait.wire.openflow.multipart import FlowStats


class SwitchLink:
    """`FlowProgramming` sets `connection` and `sent`; `CachedFlows` sets `needs_flushes` and `flushed`."""

    def __init__(self) -> None:
        self.connection: OpenFlowConnection | None = None
        """The switch, once it was compared with what is desired."""
        self.sent = 0
        """How many changes the switch was sent so far."""
        self.needs_flushes = False
        self.flushed = -1
        """`sent` at the last flush. One is due at the start: an earlier agent may have been killed before."""

    @property
    def is_cache_stale(self) -> bool:
        """Whether flows that the switch has cached may be older than the last change."""
        return self.needs_flushes and self.sent != self.flushed

    async def put_out(self, frame: bytes, actions: bytes) -> None:
        """Send a packet that answers no other; without a connection it is dropped."""
        if self.connection is not None:
            with suppress(SwitchUnavailable):
                await self.connection.packet_out(frame, actions)

    async def flows_with(self, cookie: int, mask: int) -> list[FlowStats] | None:
        """Return the flows with a cookie, and their counters; None without a switch."""
        if self.connection is not None:
            with suppress(SwitchUnavailable, SwitchRefused):
                return await self.connection.dump_flows(cookie=cookie, cookie_mask=mask)
        return None
