"""Delete connections from the tracker of the datapath that forwards: the kernel's, or Open vSwitch's own.

The flows that led to them are gone by then. But cached flows forward for another moment, and the next packet
brings a deleted connection back; Open vSwitch also skips some. So connections are deleted in several passes.

Open vSwitch 3.1 needs eight passes (300 entries become 127, 63, 29, 11, 3), and each walks all connections.
It crashes when a flush meets an ICMPv6 connection, so IPv6 is flushed only for TCP, UDP and SCTP; pings
expire in half a minute.
"""

import asyncio
import re
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from pathlib import Path

import structlog

from plait.agent.engine import Engine
from plait.agent.part import CachePart, Parts
from plait.agent.switch.access import SwitchAccess
from plait.model.entities import LiveHost
from plait.net.netfilter import conntrack
from plait.net.ovs.appctl import USERSPACE_DATAPATH, AppctlError, appctl, revalidated
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch.types import KERNEL
from plait.net.transport.stream import Unreachable
from plait.store.reads import portions
from plait.wire.openflow.batch import ModError
from plait.wire.openflow.mods import FlushConnections

log = structlog.get_logger("plait.connections")

_KERNEL = Path("/proc/sys/net/netfilter")
KERNEL_PASSES_MAX = 20
KERNEL_PAUSE_S = 0.05
FEW_CACHED_FLOWS = 1000
"""The switch revalidates so many within a few milliseconds. Waiting for that would take up to a second."""
PASSES = 8
"""Open vSwitch 3.1 skips about every second connection that it is to delete, because it deletes them while it
walks through them: of 300 there are 127, 63, 29, 11, 3 left. So many passes leave one of 256, which ages; no
flow matches it any more.
"""
PORTION = 4
"""Flushes at once: for each the switch walks through all connections that it knows, and forwards nothing
meanwhile. Then it has as long for its packets as it had for these."""

Gone = Callable[[], Set[FlushConnections]]
"""Returns the connections that are still to be deleted. It is called before each portion, because deleting
takes long: connections that are wanted again meanwhile are left alone."""


class Conntrack:
    """The connection tracker of this host's switch. `parts` are notified after connections were deleted.

    `rundir`: the switch's run directory; None if the switch and its kernel are on another machine.
    """

    def __init__(
        self, engine: Engine, access: SwitchAccess, rundir: str | None, parts: Parts | None = None
    ) -> None:
        self._rundir = rundir
        self._engine = engine
        self._access = access
        self._parts = parts or Parts()

    async def delete(self, gone: Gone) -> Sequence[ModError]:
        """Delete connections; return the switch's refusals. Raises SwitchUnavailable."""
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        if here is not None and here.datapath == KERNEL and self._rundir is not None:
            await _outlast_large_cache(self._rundir)
            try:
                await _delete_in_kernel(gone)
                self._parts.notify(CachePart, lambda part: part.connections_deleted())
                return ()
            except OSError as error:
                log.warning(
                    "conntrack entries can't be deleted by netlink, using Open vSwitch instead",
                    reason=str(error),
                )
        async with self._access.briefly() as connection:
            try:
                return await _delete_in_switch(connection, gone)
            finally:
                self._parts.notify(CachePart, lambda part: part.connections_deleted())


async def conntrack_usage(rundir: str, *, is_userspace: bool) -> tuple[int, int] | None:
    """Return the connections in this machine's tracker, and its limit; None if they can't be read."""
    with suppress(AppctlError, Unreachable, OSError, ValueError):
        if is_userspace:
            commands = ("dpctl/ct-get-nconns", "dpctl/ct-get-maxconns")
            texts = [await appctl(rundir, command, USERSPACE_DATAPATH) for command in commands]
        else:
            texts = [(_KERNEL / f"nf_conntrack_{counter}").read_text() for counter in ("count", "max")]
        return int(texts[0]), int(texts[1])
    return None


async def _outlast_large_cache(rundir: str) -> None:
    """Wait for the revalidators if the kernel has so many cached flows that they would outlast the passes."""
    with suppress(AppctlError, Unreachable):
        counts = re.findall(r"flows *: \(current (\d+)\)", await appctl(rundir, "upcall/show"))
        if sum(map(int, counts)) > FEW_CACHED_FLOWS:
            await revalidated(rundir)


async def _delete_in_kernel(gone: Gone) -> None:
    """Delete until none is found. Raises OSError."""
    for _ in range(KERNEL_PASSES_MAX):
        entries = await asyncio.to_thread(conntrack.find, tuple(gone()))
        # Reading a large table takes long. A backend that has returned meanwhile has new connections in it.
        still = gone()
        names = [name for name, matched in entries.items() if not still.isdisjoint(matched)]
        if not names:
            return
        await asyncio.to_thread(conntrack.delete, names)
        await asyncio.sleep(KERNEL_PAUSE_S)


async def _delete_in_switch(connection: OpenFlowConnection, gone: Gone) -> Sequence[ModError]:
    """Return the refusals of the last pass."""
    clock, refused = asyncio.get_running_loop().time, list[ModError]()
    for _ in range(PASSES):
        refused.clear()
        for flushes in portions(list(gone()), PORTION):
            still = gone()
            began = clock()
            refused += await connection.send([flush for flush in flushes if flush in still])
            await asyncio.sleep(clock() - began)
    return refused
