"""Ports for servers that bind them later, or again after a restart.

A port that the kernel chose is not safe once it is closed: any other socket may get it next. So these lie
below the kernel's ephemeral range, and each test process has a block of its own.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import cycle, islice

_BLOCK = 400
_BLOCKS = range(20000, 32768 - _BLOCK, _BLOCK)


def free_port() -> int:
    """Return a port that is free for TCP and UDP at every IPv4 address."""
    for port in islice(_own_ports(), _BLOCK):
        with suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("", port))
            udp.bind(("", port))
            return port
    raise OSError(f"all {_BLOCK} ports of this test process are in use")


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


@cache
def _own_ports() -> Iterator[int]:
    """Claim a block by an abstract socket, which the kernel releases when the process ends."""
    for first in _BLOCKS:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as claim:
            claim.bind(f"\0plait-test-ports-{first}")
            claim.detach()
            return cycle(range(first, first + _BLOCK))
    raise OSError(f"other test processes hold all {len(_BLOCKS)} blocks of ports")
