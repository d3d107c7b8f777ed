"""An automatic underlay address follows the host's address, which DHCP may bring late or change.

an address comes or goes --a moment--> choose again --another one, twice--> the agent restarts with it
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

import structlog

from plait.agent.part import Part
from plait.agent.switch.underlay import source_towards_store, underlay_address
from plait.net import source_address
from plait.net.netlink import device_with_address

log = structlog.get_logger("plait.underlay")

SETTLES_S = 2.0
"""Routes follow an address within this time."""


class OwnAddress(Part):
    """Calls `restart` once a newly started agent would choose another address than `address`."""

    def __init__(self, address: str, store: str, restart: Callable[[], None]) -> None:
        self._address = address
        self._store = store
        self._restart = restart

    async def run(self) -> None:
        """Run until the restart."""
        with source_address.subscribe() as changes:
            former: str | None = self._address
            while True:
                await asyncio.sleep(SETTLES_S)
                _drain(changes)
                chosen = await asyncio.to_thread(self._choose)
                if chosen == self._address:
                    with suppress(OSError):  # ENOBUFS: there were many changes.
                        await asyncio.get_running_loop().sock_recv(changes, 1)
                elif chosen is not None and chosen == former:
                    log.warning("this host's address has changed, restarting", was=self._address, now=chosen)
                    self._restart()
                    return
                former = chosen

    def _choose(self) -> str | None:
        """Return None while the host has no address. Without a route to the store, a present one stays."""
        try:
            if device_with_address(self._address.partition("%")[0]) is not None:
                return source_towards_store(self._store) or self._address
            return underlay_address(None, self._store)
        except OSError:
            return None


def _drain(changes: socket.socket) -> None:
    with suppress(OSError):
        while changes.recv(1):
            pass
