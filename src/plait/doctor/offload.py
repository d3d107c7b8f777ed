"""The share of recent traffic that Open vSwitch has offloaded to tc.

A packet passes one cached flow before each connection tracker, and one after the last. It counts at that last
one: a packet that tc has left to the switch never returns to tc. Source: ovs-vswitchd(8), dpctl/dump-flows.
"""

import re
from pathlib import Path
from typing import NamedTuple

from plait.net.ovs.appctl import KERNEL_DATAPATH, appctl

_FLOW = re.compile(r"\bbytes:(\d{1,20}),(.*) actions:(.*)")


class OffloadedBytes(NamedTuple):
    """The bytes of all cached flows, of those in tc, and of those that tc has given to a NIC."""

    total: int
    in_tc: int
    in_hardware: int

    def __str__(self) -> str:
        if not self.total:
            return "offload on, no recent traffic"
        tc, hardware = (100 * each // self.total for each in (self.in_tc, self.in_hardware))
        return f"{tc} % of {self.total:,} recent bytes offloaded to tc, {hardware} % to a NIC"


def count_bytes(dump: str) -> OffloadedBytes:
    """Sum up the output of `dpctl/dump-flows -m`."""
    last = [(int(size), place) for size, place, actions in _FLOW.findall(dump) if "recirc(" not in actions]
    marks = "", "dp:tc", "offloaded:yes"
    return OffloadedBytes(*(sum(size for size, place in last if mark in place) for mark in marks))


async def offloaded_bytes(rundir: Path) -> OffloadedBytes:
    """Raises AppctlError, Unreachable."""
    return count_bytes(await appctl(rundir, "dpctl/dump-flows", "-m", KERNEL_DATAPATH))
