"""The connection tracker of the calling thread's network namespace."""

import socket
from pathlib import Path


def entries() -> int:
    return int(Path("/proc/sys/net/netfilter/nf_conntrack_count").read_text())


def is_tracking() -> bool:
    """Whether a new connection by TCP gets an entry."""
    before = entries()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        return entries() > before
