"""The packet sockets by which the userspace datapath reads devices, tuned for throughput.

Open vSwitch opens one for every device, and has no options for them. But any process may set a socket's
options once pidfd_getfd(2) has lent it the socket. Two are worth it: see docs/design/open-vswitch.md.

- Buffer: the kernel gives 208 KiB by default (`net.core.rmem_default`), some 90 full frames, where a single
  TCP stream has a thousand under way.
- Own frames: a frame that the switch sends by a device comes back on the socket, to be dropped by its filter.

Where packets come from other hosts, a filter leaves out those that go past the switch (see fastpath/): the
programs behind it deliver them, and bring those back that they can't. At an endpoint's device, a filter
leaves out floods (fastpath/bpf/guard.py).

Raising `net.core.rmem_default` instead would change every socket of the machine.
Source: packet(7), socket(7), unix(7).
"""

import ctypes
import errno
import os
import socket
import struct
from collections.abc import Iterator, Mapping, Set
from pathlib import Path

ROOM_BYTES = 1 << 20
"""Some 450 full frames with the kernel's bookkeeping, which a busy switch forwards in 5 ms. More gains
little, and a sender that fills it delays all other frames of the same device."""

SO_RCVBUFFORCE = 33
"""socket(7): like SO_RCVBUF, but beyond what `net.core.rmem_max` allows. Python has no name for it."""

_SOL_PACKET, _PACKET_IGNORE_OUTGOING = 263, 23
_SO_GET_FILTER, _SO_DETACH_FILTER, _SO_ATTACH_BPF = 26, 27, 50
_PIDFD_GETFD = 438  # on every architecture
_libc = ctypes.CDLL(None, use_errno=True)

Filters = Mapping[str, int]
"""eBPF programs (their descriptors) that choose the packets which a device's socket gets, by device."""
_NONE: Filters = {}


def tune(control: Path, known: Set[str] = frozenset(), filters: Filters = _NONE) -> frozenset[str]:
    """Set the packet sockets of the daemon that listens at `control`; a larger buffer is kept.

    Returns the names of all its sockets; those that are `known` from the last time are left alone. Raises
    OSError.
    """
    pid = _listener(control)
    process = os.pidfd_open(pid)
    try:
        found = dict(_sockets(pid))
        for name in found.keys() - known:
            _tune(process, found[name], filters)
    finally:
        os.close(process)
    return frozenset(found)


def _listener(control: Path) -> int:
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(control))
        pid, _, _ = struct.unpack("=iII", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    if not pid:
        raise PermissionError(errno.EPERM, "its process is not visible from this PID namespace")
    return int(pid)


def _sockets(pid: int) -> Iterator[tuple[str, int]]:
    """Yield each socket's name, which no other socket has, and its descriptor."""
    directory = f"/proc/{pid}/fd"
    for descriptor in os.listdir(directory):
        try:
            name = os.readlink(f"{directory}/{descriptor}")
        except FileNotFoundError:
            continue  # closed meanwhile
        if name.startswith("socket:"):
            yield name, int(descriptor)


def _tune(process: int, descriptor: int, filters: Filters) -> None:
    lent = _libc.syscall(_PIDFD_GETFD, process, descriptor, 0)
    if lent < 0:
        number = ctypes.get_errno()
        if number == errno.EBADF:
            return  # closed meanwhile
        raise OSError(number, f"its sockets can't be reached: {os.strerror(number)}")
    # Python would ask for the family by the socket's name, which one of AF_XDP does not have.
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, fileno=lent) as shared:
        if shared.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) != socket.AF_PACKET:
            return
        shared.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        if shared.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < ROOM_BYTES:
            # The kernel doubles what is asked for.
            shared.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, ROOM_BYTES // 2)
        if filters and (program := filters.get(shared.getsockname()[0])) is not None:
            shared.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_BPF, program)
        elif _has_program(shared):
            shared.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def _has_program(shared: socket.socket) -> bool:
    """Return whether a socket has an eBPF program: unlike the switch's own filter, it can't be read."""
    try:
        shared.getsockopt(socket.SOL_SOCKET, _SO_GET_FILTER, 1024)
    except PermissionError:
        return True
    return False
