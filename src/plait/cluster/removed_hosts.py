"""Ends the connections of deleted hosts to this manager's etcd, because a watch outlives its user.

`ss --kill` exits with 0 even if the kernel can't end connections (without CONFIG_INET_DIAG_DESTROY). So the
connections are listed again afterwards, and `plait status` shows those that remain until they have ended.
"""

import asyncio
import subprocess
from contextlib import suppress
from typing import NamedTuple

import structlog

from plait.model.codec import encode
from plait.model.problems import Problem, ProblemReport
from plait.net.threads import to_its_end
from plait.store import keys
from plait.store.api import Put, Store, StoreError

log = structlog.get_logger("plait.manager")

CHECK_S = 2.0
REPORT_TTL_S = 8.0
"""A report is written again after each check, and so expires soon after the last connection has ended."""


class _Connection(NamedTuple):
    """The two ends of a connection, each as `address:port`."""

    etcd: str
    peer: str


class RemovedHosts:
    """`etcd_port`: the port at which this manager's etcd serves hosts."""

    def __init__(self, store: Store, *, etcd_port: int) -> None:
        self._store = store
        self._etcd_port = etcd_port
        self._remaining: dict[tuple[str, str], set[_Connection]] = {}
        """The connections that could not be ended, by the name and address of their host."""

    async def disconnect(self, host: str, address: str) -> None:
        """End the present connections of a host. Later ones are harmless, because its user is deleted."""
        log.info("shuts out a host", host=host, at=address)
        before = await self._connections(address)
        done = await self._ss(address, "--kill")
        if remaining := before & await self._connections(address):
            self._remaining[host, address] = remaining
        if remaining or done.returncode:
            why = done.stderr.strip() or "the kernel does not support it"
            log.warning("could not end its connections", host=host, why=why)

    async def run(self) -> None:
        """Report the remaining connections, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            for (host, address), remaining in list(self._remaining.items()):
                remaining.intersection_update(await self._connections(address))
                if not remaining:
                    del self._remaining[host, address]
                    continue
                with suppress(StoreError):  # The verdict shows a store that fails.
                    await self._report(host, min(remaining).etcd)

    async def _report(self, host: str, etcd: str) -> None:
        text = f"the deleted host {host} can still read the store: run 'systemctl restart etcd' there"
        report = ProblemReport(reporter="manager", problems=(Problem(kind="etcd", name=etcd, text=text),))
        lease = await self._store.grant(REPORT_TTL_S)
        await self._store.commit((), [Put(keys.problems(f"etcd/{etcd}/{host}"), encode(report), lease)])

    async def _connections(self, address: str) -> set[_Connection]:
        rows = (line.split() for line in (await self._ss(address)).stdout.splitlines())
        return {_Connection(*row[3:5]) for row in rows if row[:1] == ["ESTAB"]}

    async def _ss(self, address: str, *options: str) -> subprocess.CompletedProcess[str]:
        ends = "src", f":{self._etcd_port}", "dst", f"[{address}]" if ":" in address else address
        command = ["ss", *options, "--tcp", "--numeric", "--no-header", *ends]
        return await to_its_end(lambda: subprocess.run(command, capture_output=True, text=True, check=False))
