"""Sends a keepalive on each TCP connection that a container has opened, without access to its sockets.

    an ACK with wrong numbers, over loopback --> the container's kernel answers with the right ones
    that answer once more, one byte earlier  --> the server answers, too

Neither application notices. Source: RFC 9293, 3.10.7.4 and 3.8.4.
"""

import socket
import struct
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from plait.net.containers.listeners import SocketEnd, client_connections
from plait.net.devices.namespaces import inside
from plait.wire.internet import PROTO_TCP, TCP_ACK
from plait.wire.ip_packet import payload_checksum

_TCP = struct.Struct("!HHIIBBH")  # ports, sequence, acknowledgement, offset, flags, window
_IPV4, _IPV6 = (socket.AF_INET, socket.IPPROTO_IP, 19), (socket.AF_INET6, socket.IPPROTO_IPV6, 75)
"""With the option IP_TRANSPARENT of each, which allows a foreign source address."""
_ETH_P_ALL, _TCP_BYTES = 3, 20
_LAYOUTS = {0x0800: (9, 20), 0x86DD: (6, 40)}
"""By EtherType, the offsets of the protocol and of the TCP header in a packet without options."""
_MOST_READ = 1000


def send_keepalives(namespace: str | Path) -> None:
    """Blocks. Raises OSError if the namespace is gone."""
    inside(namespace, _send_all)


def _send_all() -> None:
    if not (connections := client_connections()):
        return
    kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
    with socket.socket(socket.AF_PACKET, kind, socket.htons(_ETH_P_ALL)) as capture:
        for client, server in connections:
            # A connection that does not answer has ended, or is busy and needs no keepalive.
            with suppress(OSError):
                _send_ack(server, client, 0, 0, 0)
                sequence, acknowledged, window = _read_answer(capture, client.port)
                _send_ack(client, server, (sequence - 1) % 2**32, acknowledged, window)


def _read_answer(capture: socket.socket, port: int) -> tuple[int, int, int]:
    """Return the numbers of a segment that has left from a port. Raises BlockingIOError without one."""
    for _ in range(_MOST_READ):
        packet, (_, ether_type, direction, *_) = capture.recvfrom(64)
        protocol_at, tcp_at = _LAYOUTS.get(ether_type, (0, len(packet)))
        if direction == socket.PACKET_OUTGOING and len(packet) >= tcp_at + _TCP.size:
            source, _, sequence, acknowledged, _, flags, window = _TCP.unpack_from(packet, tcp_at)
            if (packet[protocol_at], source, flags) == (PROTO_TCP, port, TCP_ACK):
                return sequence, acknowledged, window
    raise BlockingIOError


def _send_ack(source: SocketEnd, target: SocketEnd, sequence: int, acknowledged: int, window: int) -> None:
    addresses = ip_address(source.address).packed + ip_address(target.address).packed
    segment = _TCP.pack(source.port, target.port, sequence, acknowledged, _TCP_BYTES << 2, TCP_ACK, window)
    total = payload_checksum(addresses, PROTO_TCP, segment.ljust(_TCP_BYTES, b"\0"))
    segment += struct.pack("!H2x", total)
    family, level, transparent = _IPV6 if ":" in target.address else _IPV4
    # Not with an own IP header: for IPv6, that kept a Linux kernel from deleting the device for 100 s.
    with socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, PROTO_TCP) as raw:
        raw.setsockopt(level, transparent, 1)
        raw.bind((source.address, 0))
        raw.sendto(segment, (target.address, 0))
