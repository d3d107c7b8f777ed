"""Sockets of another process, which pidfd_getfd(2) lends to this one so that it can set their options.

Raising `net.core.rmem_default` instead would change every socket of the machine. Source: socket(7).
"""

import ctypes
import errno
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from typing import TypeVar

T = TypeVar("T")

ROOM_BYTES = 1 << 20
"""Some 450 full frames with the kernel's bookkeeping, which a busy switch forwards in 5 ms. More gains
little, and a sender that fills it delays all other frames of the same socket."""

SO_RCVBUFFORCE = 33
"""socket(7): like SO_RCVBUF, but beyond what `net.core.rmem_max` allows. Python has no name for it."""

_PIDFD_GETFD = 438  # on every architecture
_libc = ctypes.CDLL(None, use_errno=True)


def borrow(pid: int, work: Callable[[socket.socket], T], known: Mapping[str, T]) -> dict[str, T]:
    """Give each socket of a process to `work`, but for those that are `known` from the last time.

    Returns the results for all its sockets, by their names. Raises OSError.
    """
    if not pid:
        raise PermissionError(errno.EPERM, "its process is not visible from this PID namespace")
    process = os.pidfd_open(pid)
    try:
        found = dict(_sockets(pid))
        results = {name: result for name, result in known.items() if name in found}
        for name in found.keys() - known.keys():
            lent = _libc.syscall(_PIDFD_GETFD, process, found[name], 0)
            if lent >= 0:
                # Python would ask for the family by the socket's name, which one of AF_XDP does not have.
                with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, fileno=lent) as shared:
                    results[name] = work(shared)
            elif (number := ctypes.get_errno()) != errno.EBADF:  # which means: closed meanwhile
                raise OSError(number, f"its sockets can't be reached: {os.strerror(number)}")
    finally:
        os.close(process)
    return results


def enlarge(shared: socket.socket) -> None:
    """Give a socket a receive buffer of `ROOM_BYTES`, unless it has a larger one."""
    if shared.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < ROOM_BYTES:
        # The kernel doubles what is asked for.
        shared.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, ROOM_BYTES // 2)


def _sockets(pid: int) -> Iterator[tuple[str, int]]:
    """Yield each socket's name, which no other socket has, and its descriptor."""
    directory = os.open(f"/proc/{pid}/fd", os.O_RDONLY)
    try:
        for descriptor in os.listdir(directory):
            try:
                name = os.readlink(descriptor, dir_fd=directory)
            except FileNotFoundError:
                continue  # closed meanwhile
            if name.startswith("socket:"):
                yield name, int(descriptor)
    finally:
        os.close(directory)
