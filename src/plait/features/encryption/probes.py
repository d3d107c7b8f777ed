"""Probes of another host's endpoints, which leave the path that carries packets alone.

    "echo NONCE", in the mesh --> the other agent listens beside WireGuard for a moment, by raw sockets
    a datagram with NONCE to each endpoint --> its firewall --> WireGuard ignores it, the agent returns it

So an echo proves the host, its port in all firewalls, both directions and the size of packets. To try an
endpoint in WireGuard instead would lose packets, because a peer has only one.
Source: raw(7); Linux, networking/filter.rst; RFC 3542, section 3.1.
"""

import asyncio
import ctypes
import re
import secrets
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress

from plait.features.encryption.questions import ECHO, Questions
from plait.model.underlay.mesh import endpoint

ECHO_WITHIN_S, LISTEN_S = 1.0, 3.0
_MOST_LISTENERS = 32
_UDP = struct.Struct("!HHHH")  # ports, length, checksum
_SO_ATTACH_FILTER, _CHECKSUM_AT = 26, 6
_LOAD_WORD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_HEADER_BYTES = {socket.AF_INET: 20, socket.AF_INET6: 0}
"""The bytes before UDP's header in a raw socket."""


class Probes:
    """Sends probes, and returns those that come to this host's UDP `port`."""

    def __init__(self, questions: Questions, port: int) -> None:
        self._questions = questions
        self._port = port
        self._listeners: dict[socket.socket, asyncio.TimerHandle] = {}
        questions.answers[ECHO] = self._answer

    async def working(self, address: str, endpoints: Sequence[str], size_bytes: int) -> list[str]:
        """Return the endpoints at which the host with that address in the mesh returns such datagrams."""
        nonce = secrets.token_hex(16)
        if await self._questions.ask(address, ECHO, nonce) is None:
            return []
        probe = nonce.encode().ljust(size_bytes, b"\0")
        echoes = await asyncio.gather(*(_is_returned(probe, each) for each in endpoints))
        return [each for each, is_returned in zip(endpoints, echoes, strict=True) if is_returned]

    async def _answer(self, sender: str, nonce: str) -> str | None:
        if len(self._listeners) >= _MOST_LISTENERS or not re.fullmatch("[0-9a-f]{32}", nonce):
            return None
        for family in _HEADER_BYTES:
            with suppress(OSError):  # The kernel has no IPv6.
                self._listen(family, nonce.encode())
        return "ready"

    def _listen(self, family: socket.AddressFamily, nonce: bytes) -> None:
        """Return the probes with this nonce, for `LISTEN_S`. Raises OSError."""
        loop, raw = asyncio.get_running_loop(), _raw_socket(family, nonce)

        def echo() -> None:
            with suppress(OSError, struct.error):
                packet, sender = raw.recvfrom(1 << 16)
                source, port, length, _ = _UDP.unpack_from(packet, _HEADER_BYTES[family])
                probe = packet[_HEADER_BYTES[family] + _UDP.size :]
                if port == self._port != source and probe.startswith(nonce):
                    raw.sendto(_UDP.pack(port, source, length, 0) + probe, sender)

        loop.add_reader(raw, echo)
        self._listeners[raw] = loop.call_later(LISTEN_S, self._end, raw)

    def _end(self, raw: socket.socket) -> None:
        self._listeners.pop(raw).cancel()
        asyncio.get_running_loop().remove_reader(raw)
        raw.close()

    def close(self) -> None:
        for raw in list(self._listeners):
            self._end(raw)


def _raw_socket(family: socket.AddressFamily, nonce: bytes) -> socket.socket:
    """Return a socket that gets copies of the datagrams that begin like `nonce`, and not the mesh's."""
    steps = (
        (_LOAD_WORD, 0, 0, _HEADER_BYTES[family] + _UDP.size),
        (_JUMP_IF_EQUAL, 0, 1, int.from_bytes(nonce[:4], "big")),
        (_RETURN, 0, 0, 1 << 16),
        (_RETURN, 0, 0, 0),
    )
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in steps))
    raw = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_UDP)
    raw.setsockopt(
        socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program))
    )
    if family == socket.AF_INET6:
        raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_CHECKSUM, _CHECKSUM_AT)
    return raw


async def _is_returned(probe: bytes, to: str) -> bool:
    family = socket.AF_INET6 if to.startswith("[") else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        sender.connect(endpoint(to))
        sender.send(probe)
        async with asyncio.timeout(ECHO_WITHIN_S):
            return await asyncio.get_running_loop().sock_recv(sender, len(probe)) == probe
    return False
