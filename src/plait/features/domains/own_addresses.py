"""The addresses that no answer may open, while hosts and networks change."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.features.domains.view import OF_GROUP, own_addresses
from plait.model.entities import LiveHost
from plait.model.security.domains import is_public, with_public_addresses
from plait.model.security.openings import OwnAddresses
from plait.model.view.records import Key
from plait.net.ip.netlink import all_addresses, subscribe_to_addresses
from plait.runtime.tasks import notices

QUIET_S = 1.0
"""The shortest time between two passes, because each container that starts causes one."""
_KINDS = frozenset({"host", "network", "subnet", "joined", "ports of group"})


class OwnAddressFollower(Part):
    """Reports this host's public addresses, and calls `on_change` with each group whose set has changed."""

    def __init__(self, driver: Driver, on_change: Callable[[str], None]) -> None:
        self._driver, self._view = driver, driver.engine.view
        self._on_change = on_change
        self._local: frozenset[str] = frozenset()
        self._is_local_stale = driver.has_agent
        self._of_groups: dict[str, OwnAddresses] = {}
        self._checked: dict[str, OwnAddresses] = {}
        """The sets that all learned addresses of each group were checked against."""
        self._wake = asyncio.Event()
        driver.engine.on_dirty(self._on_dirty, endpoints=False)

    def are_known(self) -> bool:
        """Read this host's addresses if they have changed. Return False if that fails."""
        if self._is_local_stale:
            with suppress(OSError):
                self._local, self._is_local_stale = frozenset(filter(is_public, all_addresses())), False
                self._of_groups.clear()
        return not self._is_local_stale

    def describe(self, here: LiveHost) -> LiveHost:
        self.are_known()
        return with_public_addresses(here, self._local)

    async def run(self) -> None:
        """Run for ever."""
        reported: frozenset[str] | None = None
        with notices({subscribe_to_addresses: self._notice} if self._driver.has_agent else {}):
            self._is_local_stale = self._driver.has_agent
            while True:
                self._wake.clear()
                if not self.are_known():
                    self._wake.set()
                if reported != (reported := self._local):
                    self._driver.appear_again()
                sets = {each: self.of(each) for each in self._view.sets(OF_GROUP)}
                before, self._checked = self._checked, sets.copy()
                for group, own in sets.items():
                    if own != before.get(group):
                        self._on_change(group)
                await asyncio.sleep(QUIET_S)
                await self._wake.wait()

    def of(self, group: str) -> OwnAddresses:
        """Return Plait's own addresses for a security group."""
        if group not in self._of_groups:
            known = own_addresses(self._view, group)
            self._of_groups[group] = known._replace(
                of_hosts={**dict.fromkeys(self._local, ()), **known.of_hosts}
            )
            if self._checked.get(group) != self._of_groups[group]:
                self._checked.pop(group, None)
        return self._of_groups[group]

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._of_groups and any(key.kind in _KINDS for key in dirty):
            self._of_groups.clear()
            self._wake.set()

    def _notice(self, changes: socket.socket) -> None:
        with suppress(OSError):  # ENOBUFS: notices were lost.
            changes.recv(1 << 16)
        self._is_local_stale = True
        self._wake.set()
