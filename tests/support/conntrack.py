"""The connection tracker of the calling thread's network namespace."""

import ctypes
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from plait.net.devices import namespaces


def entries() -> int:
    return int(Path("/proc/sys/net/netfilter/nf_conntrack_count").read_text())


def is_tracking() -> bool:
    """Whether a new connection by TCP gets an entry."""
    before = entries()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        return entries() > before


@cache
def tracks_anyway() -> bool:
    """Whether a namespace without rules does: on Linux 6.1, once the module `openvswitch` is loaded."""

    def in_new_namespace() -> bool:
        assert ctypes.CDLL(None).unshare(namespaces.CLONE_NEWNET) == 0
        namespaces.run("ip", "link", "set", "lo", "up")
        return is_tracking()

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(in_new_namespace).result()
