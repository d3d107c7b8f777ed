"""Find out whether a port of the host is free, and which process has it. Source: proc(5)."""

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path

_LISTEN = "0A"


def bound(protocol: str, address: str, number: int) -> socket.socket:
    """Return a socket that has a port for itself. Raises OSError."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
    try:
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if protocol == "tcp":
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind((address, number))
        if protocol == "tcp":
            made.listen(socket.SOMAXCONN)
    except OSError:
        made.close()
        raise
    made.setblocking(False)
    return made


def refusal(protocol: str, number: int, code: int) -> tuple[str, str]:
    """Return the reason and the remedy for a port that can't be bound, by the error's number."""
    if code == errno.EADDRINUSE:
        named = (f"process {name!r} (pid {pid})" for pid, name in users(protocol, number).items())
        return f"{next(named, 'another program, or the kernel,')} has it", "stop that, or choose another port"
    if code == errno.EADDRNOTAVAIL:
        return "the host does not have that address", "choose one that 'ip address' shows"
    return os.strerror(code), "choose another port"


def users(protocol: str, number: int) -> dict[int, str]:
    """Return the names of the processes that listen at a port, by pid."""
    found = {}
    sockets = {f"socket:[{inode}]" for inode in _inodes(protocol, number)}
    for folder in Path("/proc").glob("[0-9]*") if sockets else ():
        with suppress(OSError):
            if not sockets.isdisjoint(_targets(folder / "fd")):
                found[int(folder.name)] = (folder / "comm").read_text().strip()
    return found


def _inodes(protocol: str, number: int) -> set[str]:
    found = set()
    for table in (protocol, f"{protocol}6"):
        with suppress(FileNotFoundError):
            for line in Path("/proc/thread-self/net", table).read_text().splitlines()[1:]:
                _, local, _, state, *_, inode = line.split()[:10]
                if int(local.rpartition(":")[2], 16) == number and (protocol == "udp" or state == _LISTEN):
                    found.add(inode)
    return found


def _targets(descriptors: Path) -> set[str]:
    found = set()
    for each in descriptors.iterdir():
        with suppress(OSError):
            found.add(os.readlink(each))
    return found
