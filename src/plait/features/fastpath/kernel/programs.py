"""The programs of bpf/kernel.bpf.c on the switch's devices, which are indexes. Calls raise OSError."""

import errno
import os
import socket
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress

from plait.features.fastpath.bpf.entries import FlowActions
from plait.features.fastpath.bpf.libbpf import OBJECT, PRIORITY, BpfObject, Direction, detach, left_maps
from plait.features.fastpath.bpf.programs import too_old
from plait.features.fastpath.bpf.ways import WayMaps
from plait.features.fastpath.kernel.connections import IDLE_NS, LEASE_MS, Connections
from plait.net.netfilter.conntrack_entries import Tracker

KERNEL_OBJECT = OBJECT.with_name("kernel.bpf.o")
OLDEST_KERNEL = (6, 1)
"""The first long-term kernel that shows both addresses of a tunnel to a program."""
ENTERING, LEAVING = (Direction.INGRESS, PRIORITY - 1), (Direction.EGRESS, PRIORITY - 2)
"""The places on a device, before those of the guard. They are the same in all versions."""


class KernelPrograms(WayMaps):
    """Newly loaded programs, which learn nothing yet."""

    listed_after_ns = IDLE_NS

    def __init__(self) -> None:
        if reason := too_old(os.uname().release, OLDEST_KERNEL):
            raise OSError(errno.ENOSYS, reason)
        with closing(Tracker()) as tracker:
            tracker.check()
        super().__init__(BpfObject(KERNEL_OBJECT), LEASE_MS)
        self.tracker = Tracker()
        maps = {name: self._object.map(name) for name in ("streams", "admissions", "ways", "removed")}
        self.connections = Connections(maps, self.tracker)

    def close(self) -> None:
        self.tracker.close()
        super().close()

    def attach(self, device: int, kind: str) -> None:
        """Give the programs to the device of a "port" or of a "tunnel"."""
        self.change_device(device)
        self._object.attach_egress(device, f"to_{kind}", LEAVING[1])
        self._object.attach(device, f"from_{kind}", *ENTERING)

    def detach(self, device: int) -> None:
        self.remove_device(device)
        _detach(device)

    def fast_packets(self, flows: Iterable[bytes]) -> int | None:
        """Return the packets that have taken the ways of these flows; None unless each has a valid way."""
        ways = [entry and FlowActions.unpack(entry) for entry in map(self._ways.get, flows)]
        counts = [way.packets for way in ways if way and way.generation == self._generation]
        return sum(counts) if len(counts) == len(ways) else None

    @property
    def counts(self) -> dict[str, int]:
        """Add up the ports' counters, because all processors would contend for a common one."""
        ports = [self.counters(device) for device in self.devices]
        return super().counts | {
            outcome: sum(port[f"{outcome}_packets"] for port in ports) for outcome in ("sent", "received")
        }


def remove_all() -> None:
    """Hand all connections back, and remove this agent's or an earlier one's programs from all devices."""
    devices = [index for index, _ in socket.if_nameindex()]
    for device in devices:
        try:
            maps = left_maps(device, *ENTERING)
        except OSError:
            continue
        with ExitStack() as stack:
            for each in maps.values():
                stack.callback(each.close)
            for each_device in devices:
                stack.callback(_detach, each_device)
            Connections(maps, stack.enter_context(closing(Tracker()))).hand_back_all()
        return


def _detach(device: int) -> None:
    with suppress(OSError):  # The device is gone.
        detach(device, *ENTERING)
        detach(device, *LEAVING)
