"""Capacity in the kernel's connection tracker, where a connection has up to four entries instead of one.

Rule 1: only the kernel's defaults are changed, never an operator's value, and nothing outlasts a boot.
Rule 2: the settings follow from the tracker's state alone, so the agent remembers nothing.

Source: Documentation/networking/nf_conntrack-sysctl.rst, and `nf_conntrack_init_start`.
"""

import os
from contextlib import suppress
from pathlib import Path

import structlog

from plait.model.routing.host_uplink import HAIRPIN_PORTS

log = structlog.get_logger("plait.shares")

BUSY_ENTRIES = len(HAIRPIN_PORTS) // 2
"""Closed connections expire early from here on, because each also holds a port of its range for SNAT."""
_USUAL_WAIT_S, _SHORT_WAIT_S = 120, 11
"""The second is no round number, so that it can be told from an operator's."""
_TIME_WAIT = "tcp_timeout_time_wait"
_MEMORY_BYTES_PER_ENTRY, _MOST_ENTRIES = 4096, 1 << 20
"""An entry takes about 300 bytes, and only while it is in use."""


def entries_for(memory_bytes: int) -> int:
    """Return the tracker's size: a power of two, and at least four times the kernel's default."""
    return min(1 << (memory_bytes // _MEMORY_BYTES_PER_ENTRY - 1).bit_length(), _MOST_ENTRIES)


class KernelTracker:
    """A setting that can't be written stays, as the size does in a container."""

    def __init__(self, settings: Path = Path("/proc/sys/net/netfilter")) -> None:
        self._settings = settings
        self._entries = entries_for(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))

    def adjust(self, total: int, limit: int) -> int:
        """Enlarge the tracker, and set the lifetime of closed connections. Return the new limit."""
        with suppress(OSError):
            # By default there is a bucket for each entry.
            if limit < self._entries and limit == self._read("buckets"):
                self._write("max", self._entries)
                limit, buckets = self._entries, max(limit, self._entries // 2)
                self._write("buckets", buckets)
        busy = min(limit // 4 or BUSY_ENTRIES, BUSY_ENTRIES)
        with suppress(OSError):
            if total >= busy and self._read(_TIME_WAIT) == _USUAL_WAIT_S:
                self._write(_TIME_WAIT, _SHORT_WAIT_S)
            elif total < busy // 5 and self._read(_TIME_WAIT) == _SHORT_WAIT_S:
                self._write(_TIME_WAIT, _USUAL_WAIT_S)
        return limit

    def _read(self, name: str) -> int:
        return int((self._settings / f"nf_conntrack_{name}").read_text())

    def _write(self, name: str, value: int) -> None:
        (self._settings / f"nf_conntrack_{name}").write_text(str(value))
        log.info("connection tracker adjusted", setting=f"nf_conntrack_{name}", value=value)
