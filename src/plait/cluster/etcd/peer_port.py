"""A filter that closes the peer port of this manager's etcd to all addresses but those of managers.

The kernel chooses the source of a manager's connections, and a new or moved manager is in no list yet. So a
manager also proves its source by a request with its certificate, which needs no quorum, and which each
renewal repeats. A cluster at etcd's usual ports has no filter.
"""

import asyncio
import time
from ipaddress import ip_address

import structlog

from plait.cluster import options
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.membership import OWN_PORT
from plait.net.devices import namespaces
from plait.net.netfilter import nftables

log = structlog.get_logger("plait.manager")

REMEMBER_S = 3600.0
CHECK_S = 60.0
"""The managers change, and a reload of the host's firewall may remove the table."""


class PeerPort:
    """The filter. The service's unit removes it."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._proven_at: dict[str, float] = {}
        self._problem = ""
        self._table = nftables.Table("inet plait_etcd")

    def admit(self, address: str) -> None:
        """Open the port to a manager, before this returns."""
        self._proven_at[address.partition("%")[0]] = time.monotonic()
        self._ensure_filter()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            self._ensure_filter()
            await asyncio.sleep(CHECK_S)

    def _ensure_filter(self) -> None:
        if etcd.port(self._files) != OWN_PORT:
            return
        port, oldest = OWN_PORT + 1, time.monotonic() - REMEMBER_S
        self._proven_at = {address: at for address, at in self._proven_at.items() if at > oldest}
        known = (at for addresses in options.manager_addresses(self._files) for at in addresses)
        managers = map(ip_address, sorted({*self._proven_at, *known}))
        rules = (
            f"ip{'6' * (manager.version == 6)} saddr {manager} tcp dport {port} accept"
            for manager in managers
        )
        closed = *rules, f"tcp dport {port} tcp flags syn drop"
        try:
            self._table.ensure(nftables.chain("input", closed, hook="filter hook input priority filter"))
        except (namespaces.NamespaceUnusable, OSError) as error:
            if self._problem != str(error):
                log.warning("etcd's peer port can't be filtered", reason=str(error))
            self._problem = str(error)
