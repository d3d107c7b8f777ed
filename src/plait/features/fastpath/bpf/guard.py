"""The guard, which rate-limits an endpoint whose own device is on the switch. See shares.bpf.h.

A device is named by its index. Calls raise OSError; those for a device take the kernel's lock of all devices.
"""

import errno
import socket
import time
from collections.abc import Iterable
from contextlib import suppress
from struct import Struct
from typing import Self

from plait.features.fastpath.bpf.libbpf import OBJECT, PRIORITY, BpfObject, Direction, Part, detach, left_maps
from plait.features.fastpath.bpf.shares import Shares

LEASE_S = 60
"""The guard drops frames for this long after an agent has last renewed it."""

_FRAMES = Direction.INGRESS, PRIORITY + 1
_ANSWERS = Direction.EGRESS, PRIORITY + 2
"""The places on a device, which are the same in all versions."""
_MAPS = dict.fromkeys(("rates", "budgets", "projects", "sources", "running", "datagrams", "lease"))
_IN_USERSPACE = Part(("guard_socket", "guard_answers"), _MAPS)
_IN_KERNEL = Part(("guard", "guard_answers"), _MAPS | {"running": 262_144, "datagrams": 32_768})
"""It knows as many flows as the kernel's connection tracker usually holds."""
_ONLY, _UNTIL = bytes(4), Struct("=Q")


class Guard:
    """The guard's programs among `programs`. They drop nothing until they are renewed."""

    def __init__(self, programs: BpfObject) -> None:
        self.shares = Shares(programs)
        self._programs = programs
        self._lease = programs.map("lease")

    @classmethod
    def alone(cls, *, is_kernel: bool) -> Self:
        """Load the guard for a datapath, without the fast path."""
        return cls(BpfObject(OBJECT, _IN_KERNEL if is_kernel else _IN_USERSPACE))

    def renew(self, lease_s: float = LEASE_S) -> None:
        """Renew the lease during which the guard drops frames."""
        self._lease.put(_ONLY, _UNTIL.pack(time.monotonic_ns() + int(lease_s * 1e9)))

    @property
    def for_socket(self) -> int:
        """The descriptor of the filter that the userspace datapath's socket of each device needs."""
        return self._programs.descriptor("guard_socket")

    def attach(self, device: int, *, is_kernel: bool) -> None:
        """Give a device the programs, in place of an earlier agent's."""
        self._programs.attach(device, "guard_answers", *_ANSWERS)
        # The qdisc `ingress` takes the place of `clsact`, and runs the filters of both directions as its own.
        if detach(device, Direction.INGRESS, _ANSWERS[1]):
            raise OSError(errno.EBUSY, "another program has given it the qdisc ingress")
        if is_kernel:
            self._programs.attach(device, "guard", *_FRAMES)


def remove(device: int) -> None:
    """Remove any agent's guard from a device. A missing guard is not an error."""
    detach(device, *_FRAMES)
    detach(device, *_ANSWERS)


def stop_left(devices: Iterable[str]) -> None:
    """End the lease of an earlier agent's guard, if one of these devices (names) has it.

    It would take answers for first packets, once the next guard notes them in maps of its own.
    """
    for device in devices:
        with suppress(OSError, KeyError):
            left = left_maps(socket.if_nametoindex(device), *_ANSWERS)
            try:
                left["lease"].put(_ONLY, _UNTIL.pack(0))
                return
            finally:
                for each in left.values():
                    each.close()
