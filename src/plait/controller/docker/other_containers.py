"""Keeps DNS working for the containers of the relay's host that are not in Plait's networks.

`net/host_uplink/docker_dns.py` explains the translation, which an agent writes with its host uplink.

Rule 1: it needs no controller, and outlasts the relay.
Rule 2: `plait docker setup --undo` removes it, as soon as no container asks Plait's resolver.
"""

import asyncio
from pathlib import Path

import structlog

from plait.cluster.docker import keeps_resolver
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.docker.dockerd import DAEMON_JSON
from plait.net.host_uplink import docker_dns
from plait.net.netfilter import nftables

log = structlog.get_logger("plait.docker")

TABLE = f"ip {docker_dns.RELAYS_TABLE}"
_READS_EVERY_S = 1.0


def chains(server: str) -> tuple[str, ...]:
    """Return the chains that lead the queries of bridges, and of the host's own network, to a server."""
    translation = f"{docker_dns.QUERY} dnat to {server}"
    # The kernel has chosen the source by the default route, but the server may be behind another NIC.
    source = f"ct status dnat ct original ip daddr {LINK_LOCAL_V4} meta iif 0 masquerade"
    return (
        nftables.chain(
            "bridges", [f'meta iifkind "bridge" {translation}'], hook="nat hook prerouting priority -99"
        ),
        nftables.chain("host", [translation], hook="nat hook output priority -99"),
        nftables.chain("sources", [source], hook="nat hook postrouting priority 101"),
    )


class DnsTranslation:
    """Follows Docker's configuration `file`, and the host's DNS servers."""

    def __init__(self, file: Path = DAEMON_JSON) -> None:
        self._file = file
        self._table = nftables.Table(TABLE)
        self._has_failed = False

    def reconcile(self, *, is_suspect: bool = False) -> None:
        """Write the table if it differs. Blocks. `is_suspect`: another program has changed it."""
        if not (docker_dns.has_resolver(self._file) or keeps_resolver()):
            self._table = nftables.Table(TABLE)  # The next setup writes it again.
            return
        if (server := docker_dns.stand_in(self._file)) is None:
            return
        try:
            self._table.ensure(*chains(server), is_suspect=is_suspect)
        except NamespaceUnusable as error:
            if not self._has_failed:
                log.warning(
                    "other containers' DNS queries can't be translated, trying again", reason=str(error)
                )
            self._has_failed = True
        else:
            self._has_failed = False

    async def run(self) -> None:
        """Run for ever."""
        foreign, is_suspect = nftables.ForeignChanges(), True
        with nftables.subscribe() as notices:
            while True:
                await asyncio.to_thread(self.reconcile, is_suspect=is_suspect)
                await asyncio.sleep(_READS_EVERY_S)
                is_suspect = foreign.concern(docker_dns.RELAYS_TABLE, notices)
