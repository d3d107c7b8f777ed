"""Small datagrams from one container to another, in bursts of one system call at each end.

A call for each datagram would cost more than the network does. The next burst follows when the last one has
arrived, so no queue overflows, and no CPU time goes into datagrams that are dropped.
Source: sendmmsg(2), recvmmsg(2).
"""

import ctypes
import os
import socket
import struct
from collections.abc import Callable
from functools import partial

from frame.pair import PORT, Pair
from plait.lab import netns

SIZE_BYTES = 64
BURST = 64
_MESSAGE = struct.Struct("PIPNPNi0PI0P")  # mmsghdr: name, vectors and control with lengths; flags; length
_ONE_SECOND = struct.pack("ll", 1, 0)
_libc = ctypes.CDLL(None, use_errno=True)


def datagrams_a_second(pair: Pair, count: int, clock: Callable[[], float]) -> float:
    """Send `count` datagrams, and return how many arrived in a second of `clock`. Raises OSError."""
    payload = ctypes.create_string_buffer(SIZE_BYTES)
    vector = ctypes.create_string_buffer(struct.pack("PN", ctypes.addressof(payload), SIZE_BYTES))
    messages = ctypes.create_string_buffer(
        _MESSAGE.pack(0, 0, ctypes.addressof(vector), 1, 0, 0, 0, 0) * BURST
    )
    make = partial(socket.socket, type=socket.SOCK_DGRAM)
    with netns.inside(pair.client, make) as client, netns.inside(pair.server, make) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _ONE_SECOND)
        server.bind(("", PORT))
        client.connect((pair.v4, PORT))

        def burst(size: int) -> int:
            sent = _checked(_libc.sendmmsg(client.fileno(), messages, size, 0))
            return _checked(_libc.recvmmsg(server.fileno(), messages, sent, 0, None))

        burst(1)  # The switches decide about the first one.
        before = clock()
        arrived = sum(burst(BURST) for _ in range(count // BURST))
        return arrived / (clock() - before)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
