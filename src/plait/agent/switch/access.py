"""Access to a switch, whichever side opens the connections, and the one that all parts of a driver share."""

import re
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import ClassVar, Protocol

from plait.model.messages import Message
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Underlay
from plait.net.transport.stream import TlsFiles
from plait.runtime.tasks import closed_after
from plait.wire.openflow.multipart import FlowStats

OLDEST = (3, 1)
"""The first that can flush single connections (NXT_CT_FLUSH): without that, connections by a
translation or to a backend that is gone would live on."""


class SwitchAccess(Protocol):
    """The connections to one switch."""

    @property
    def is_local(self) -> bool:
        """Whether the switch runs on this process's kernel, in its network namespace."""
        ...

    async def database(self) -> OvsdbConnection:
        """Return a connection that the caller closes. Raises Unreachable, ConnectionLost, OvsdbError."""
        ...

    async def bridge(self) -> OpenFlowConnection:
        """Return the connection for flows, which the caller closes. Raises SwitchUnavailable."""
        ...

    def briefly(self) -> AbstractAsyncContextManager[OpenFlowConnection]:
        """Lend a connection to the bridge for a few requests. Raises SwitchUnavailable."""
        ...

    def underlay(self, vswitch: Vswitch, address: str) -> Underlay:
        """Return where tunnels leave the host. Raises SwitchMisconfigured."""
        ...


@dataclass(frozen=True, slots=True)
class LocalSwitch:
    """The switch on this machine, which the agent connects to at `ovsdb` and `openflow`."""

    is_local: ClassVar[bool] = True

    ovsdb: str
    openflow: str
    tls: TlsFiles | None = None

    async def database(self) -> OvsdbConnection:
        return await OvsdbConnection.connect(self.ovsdb, self.tls)

    async def bridge(self) -> OpenFlowConnection:
        return await OpenFlowConnection.connect(self.openflow, ssl=self.tls)

    @asynccontextmanager
    async def briefly(self) -> AsyncIterator[OpenFlowConnection]:
        async with closed_after(await self.bridge()) as connection:
            yield connection

    def underlay(self, vswitch: Vswitch, address: str) -> Underlay:
        return vswitch.underlay(address)


class SwitchLink:
    """The shared OpenFlow connection, and how far the switch has followed it.

    `FlowProgramming` sets `connection` and `sent`; `CachedFlows` sets `needs_flushes` and `flushed`.
    """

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


def version_problem(software: str) -> str:
    """Return why a switch can't be used, by the version that it reports; "" for one that can.

    A switch without a version like "3.1.0" is accepted.
    """
    version = re.match(r"(\d+)\.(\d+)", software)
    if version is None or (int(version[1]), int(version[2])) >= OLDEST:
        return ""
    oldest = ".".join(map(str, OLDEST))
    return Message(
        f"Open vSwitch {software} is too old, so its flows are left unchanged",
        f"install {oldest} or newer, which Debian 12 and Ubuntu 24.04 have",
    )
