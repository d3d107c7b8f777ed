"""Access to a switch: connections to its database and to its bridge, whichever side opens them."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import ClassVar, Protocol

from plait.net.openflow import OpenFlowConnection
from plait.net.ovsdb import OvsdbConnection
from plait.net.stream import TlsFiles
from plait.net.vswitch import Underlay, Vswitch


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
        connection = await self.bridge()
        try:
            yield connection
        finally:
            await connection.close()

    def underlay(self, vswitch: Vswitch, address: str) -> Underlay:
        return vswitch.underlay(address)
