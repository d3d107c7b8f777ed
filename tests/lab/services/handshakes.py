"""A TCP client that repeats its SYN when a test says so, not after a second."""

import socket
import struct
from ipaddress import ip_address
from random import randrange

from plait.lab import netns
from plait.lab.answering import PATIENCE_S, Client, family_of
from plait.wire.internet import PROTO_TCP, TCP_SYN, checksum


class Handshake:
    """The opening of one connection, by a raw socket."""

    def __init__(self, client: Client, address: str, port: int) -> None:
        self._socket = netns.inside(
            client.namespace, lambda: socket.socket(family_of(address), socket.SOCK_RAW, PROTO_TCP)
        )
        self._socket.settimeout(PATIENCE_S)
        self._socket.connect((address, 0))
        own_port = randrange(10_000, 30_000)
        self._answer_ports = struct.pack("!HH", port, own_port)
        header = struct.pack("!HHIIBBH", own_port, port, randrange(1 << 31), 0, 5 << 4, TCP_SYN, 1024)
        ends = b"".join(ip_address(each).packed for each in (self._socket.getsockname()[0], address))
        total = checksum(ends + struct.pack("!HH", PROTO_TCP, 20) + header)
        self._syn = header + struct.pack("!HH", total, 0)

    def send_syn(self) -> None:
        self._socket.send(self._syn)

    def next_flags(self) -> int:
        """Return the TCP flags of the next answer."""
        while True:
            segment = self._socket.recv(2000)
            if self._socket.family == socket.AF_INET:
                segment = segment[20:]
            if segment.startswith(self._answer_ports):
                return segment[13]

    def close(self) -> None:
        self._socket.close()


def resets_sent(client: Client) -> int:
    """Return how many TCP resets a namespace has sent."""

    def read() -> int:
        with open("/proc/thread-self/net/snmp") as file:
            names, values = (line.split() for line in file if line.startswith("Tcp:"))
        return int(values[names.index("OutRsts")])

    return netns.inside(client.namespace, read)
