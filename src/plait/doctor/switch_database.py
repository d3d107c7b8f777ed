"""Reads the switch's database for the checks."""

from collections.abc import Sequence
from contextlib import suppress

from plait.agent.options.config import Config
from plait.net.ovs.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.ovs.vswitch.index import MONITORED, SwitchIndex
from plait.wire.ovsdb.replica import RowChange

_COLUMNS = {
    **MONITORED,
    "Open_vSwitch": (*MONITORED["Open_vSwitch"], "other_config", "external_ids"),
    "Port": (*MONITORED["Port"], "qos"),
    "Interface": (*MONITORED["Interface"], "ingress_policing_rate"),
    "Controller": ("target", "is_connected"),
}


class DatabaseReader:
    """Keeps its last reading while the database is unchanged, so that repeated checks cost one echo.

    It disconnects at the first change, because following the changes would slow each new port down.
    """

    def __init__(self) -> None:
        self._last: tuple[OvsdbConnection, SwitchIndex] | None = None

    async def read(self, config: Config) -> SwitchIndex:
        """Raises Unreachable, ConnectionLost, OvsdbError."""
        if self._last is not None and self._last[0].target == config.ovsdb:
            with suppress(ConnectionLost):
                await self._last[0].call("echo")
                return self._last[1]
        await self.close()
        database, index = (
            await OvsdbConnection.connect(config.ovsdb, config.tls, keepalive_s=None),
            SwitchIndex(),
        )
        is_read = False

        def take(changes: Sequence[RowChange]) -> None:
            nonlocal is_read
            if is_read:
                database.disconnect()
            else:
                is_read = True
                index.apply(changes)

        try:
            await database.monitor(_COLUMNS, listener=take)
        except BaseException:
            await database.close()
            raise
        self._last = database, index
        return index

    async def close(self) -> None:
        last, self._last = self._last, None
        if last is not None:
            await last[0].close()
