"""The packet sockets by which the userspace datapath reads devices, tuned for throughput.

Open vSwitch opens one for every device, and has no options for them, so they are borrowed
(`lent_sockets.py`). Two options are worth it: see docs/design/open-vswitch.md.

- Buffer: the kernel gives 208 KiB by default (`net.core.rmem_default`), some 90 full frames, where a single
  TCP stream has a thousand under way.
- Own frames: a frame that the switch sends by a device comes back on the socket, to be dropped by its filter.

Where packets come from other hosts, a filter leaves out those that go past the switch (see fastpath/): the
programs behind it deliver them, and bring those back that they can't. At an endpoint's device, a filter
leaves out floods (fastpath/bpf/guard.py).

Source: packet(7), socket(7), unix(7).
"""

import socket
import struct
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from plait.net.transport.lent_sockets import borrow, enlarge

_SOL_PACKET, _PACKET_IGNORE_OUTGOING = 263, 23
_SO_GET_FILTER, _SO_DETACH_FILTER, _SO_ATTACH_BPF = 26, 27, 50

Filters = Mapping[str, int]
"""eBPF programs (their descriptors) that choose the packets which a device's socket gets, by device."""
_NONE: Filters = {}
Tuned = Mapping[str, str]
"""The devices of the sockets that are set, by the sockets' names; "" for a socket without a device."""
_UNKNOWN: Tuned = {}


def tune(control: Path, known: Tuned = _UNKNOWN, filters: Filters = _NONE) -> Tuned:
    """Set the packet sockets of the daemon that listens at `control`; a larger buffer is kept.

    Returns all its sockets; those that are `known` from the last time are left alone. Raises OSError.
    """
    return borrow(listener(control), partial(_tune, filters), known)


def still_tuned(known: Tuned, before: Filters, after: Filters) -> Tuned:
    """Return the sockets that a change of filters leaves as they are. One without a device may get it yet."""
    changed = {device for device, _ in before.items() ^ after.items()}
    return {name: device for name, device in known.items() if device and device not in changed}


def listener(control: Path) -> int:
    """Return the id of the process that listens at a unix socket. Raises OSError."""
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(control))
        pid, _, _ = struct.unpack("=iII", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(pid)


def _tune(filters: Filters, shared: socket.socket) -> str:
    """Set a socket, and return its device."""
    if shared.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) != socket.AF_PACKET:
        return ""
    shared.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    enlarge(shared)
    device: str = shared.getsockname()[0]
    if (program := filters.get(device)) is not None:
        shared.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_BPF, program)
    elif _has_program(shared):
        shared.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
    return device


def _has_program(shared: socket.socket) -> bool:
    """Return whether a socket has an eBPF program: unlike the switch's own filter, it can't be read."""
    try:
        shared.getsockopt(socket.SOL_SOCKET, _SO_GET_FILTER, 1024)
    except PermissionError:
        return True
    return False
