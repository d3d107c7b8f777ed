"""The TCP and UDP ports of this host: whether one is free, and which process has it. Source: proc(5).

The kernel's datapath has a socket for each tunnel port. The userspace one has none, and takes packets
before the kernel looks for a socket: another program could open the port, and would miss all packets.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import product
from pathlib import Path

_LISTEN = "0A"
_EVERYWHERE = ("0.0.0.0", "::")
PORT_HOLDER = "plait.net.host_uplink.relay"
"""The module of the process that holds published ports."""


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


def is_connected(connecting: socket.socket) -> bool:
    with suppress(OSError):
        return bool(connecting.getpeername())
    return False


def refusal(protocol: str, number: int, code: int, address: str = "") -> tuple[str, str]:
    """Return the reason and the remedy for a port that can't be bound at `address`, by the error's number."""
    if code == errno.EADDRINUSE:
        rivals = users(protocol, number, address)
        if rivals and all(map(is_port_holder, rivals)):
            return "a published port has it", "choose another port"
        if not rivals and ":" not in address:  # A socket of IPv6 may serve IPv4, too. Plait's never do.
            rivals = users(protocol, number, "::")
        named = (f"process {name!r} (pid {pid})" for pid, name in rivals.items() if not is_port_holder(pid))
        return f"{next(named, 'another program, or the kernel,')} has it", "stop that, or choose another port"
    if code == errno.EADDRNOTAVAIL:
        return "the host does not have that address", "choose one that 'ip address' shows"
    return os.strerror(code), "choose another port"


def users(protocol: str, number: int, address: str = "") -> dict[int, str]:
    """Return the names of the processes that listen at a port, by pid.

    With `address`, only the sockets of its IP version count that overlap it.
    """
    found = {}
    sockets = {f"socket:[{inode}]" for inode in _inodes(protocol, number, address)}
    for folder in Path("/proc").glob("[0-9]*") if sockets else ():
        with suppress(OSError):
            if not sockets.isdisjoint(_targets(folder / "fd")):
                found[int(folder.name)] = (folder / "comm").read_text().strip()
    return found


def is_port_holder(pid: int) -> bool:
    """Whether a process is the one that holds published ports."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:3] == [b"-m", PORT_HOLDER.encode()]
    return False


def queued_bytes(number: int) -> int:
    """Return the memory of the datagrams that wait to be read at a UDP port."""
    return sum(int(row[4].partition(":")[2], 16) for row in _listeners("udp", number))


def _inodes(protocol: str, number: int, address: str) -> set[str]:
    return {
        row[9]
        for row in _listeners(protocol, number)
        if not address or _overlap(ip_address(address), _address_in(row[1].partition(":")[0]))
    }


def _listeners(protocol: str, number: int) -> Iterator[list[str]]:
    """Yield the columns of each socket that listens at a port. Source: proc_net(5)."""
    for table in (protocol, f"{protocol}6"):
        with suppress(FileNotFoundError):
            for row in map(str.split, Path("/proc/thread-self/net", table).read_text().splitlines()[1:]):
                if int(row[1].partition(":")[2], 16) == number and (protocol == "udp" or row[3] == _LISTEN):
                    yield row


def _address_in(words: str) -> IPv4Address | IPv6Address:
    """Return an address that /proc shows as 32-bit words in hexadecimal, each in the host's byte order."""
    numbers = struct.unpack(f">{len(words) // 8}I", bytes.fromhex(words))
    return ip_address(struct.pack(f"={len(numbers)}I", *numbers))


def _overlap(one: IPv4Address | IPv6Address, other: IPv4Address | IPv6Address) -> bool:
    return one.version == other.version and (one == other or one.is_unspecified or other.is_unspecified)


def _targets(descriptors: Path) -> set[str]:
    found = set()
    for each in descriptors.iterdir():
        with suppress(OSError):
            found.add(os.readlink(each))
    return found


class UdpPorts:
    """Holds a socket for each port, bound to the underlay address. The sockets are never read."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._held: dict[int, socket.socket] = {}

    def hold(self, ports: Iterable[int]) -> frozenset[int]:
        """Hold these ports and no others; returns those that another program has."""
        wanted, taken = set(ports), set()
        for port in self._held.keys() - wanted:
            self._held.pop(port).close()
        for port in sorted(wanted - self._held.keys()):
            try:
                self._held[port] = bound("udp", self._address, port)
            except OSError as error:
                # Other errors, such as an address that is gone for a moment, show no other program.
                if error.errno == errno.EADDRINUSE:
                    taken.add(port)
        return frozenset(taken)


def in_use(ports: Iterable[int]) -> frozenset[int]:
    """Return those of these ports that a socket has at any address: the kernel's datapath needs them all."""
    found = set()
    for port, address in product(set(ports), _EVERYWHERE):
        try:
            bound("udp", address, port).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                found.add(port)
    return frozenset(found)
