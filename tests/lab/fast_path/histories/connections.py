"""TCP connections between real sockets, and what their ends observe. No call blocks."""

import errno
import fcntl
import random
import socket
import struct
import termios
from contextlib import suppress
from typing import NamedTuple

_TCP_REPAIR, _TCP_REPAIR_QUEUE, _TCP_QUEUE_SEQ, _SEND_QUEUE = 19, 20, 21, 2
_SYN_SENT, _CLOSE = 2, 7
"""Options of linux/tcp.h, and states of net/tcp_states.h."""
_PERIOD = 262_139
_STREAM = random.Random(0).randbytes(_PERIOD) * 2
_FULL_SEGMENT_BYTES = 1500


class Observed(NamedTuple):
    """`path_mtu_bytes` is 0 unless the last message needed full segments."""

    received_bytes: int
    has_eof: bool
    is_closed: bool
    error: str
    path_mtu_bytes: int


class End:
    """One end of a connection. It sends a fixed stream, and checks each byte of its peer's."""

    def __init__(self, own: socket.socket, owner: str) -> None:
        own.setblocking(False)
        own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = own
        self._owner = owner
        self.written = self.received = self._sent = 0
        self.is_shut = self.has_eof = self._has_sent_fin = self.is_sending_bulk = False
        self.error = ""

    def write(self, size: int) -> None:
        self.written += size
        self.is_sending_bulk = size > _FULL_SEGMENT_BYTES

    def wrap_soon(self) -> None:
        """Choose the first sequence number shortly before 2 ** 32."""
        self._set(_TCP_REPAIR, 1)
        self._set(_TCP_REPAIR_QUEUE, _SEND_QUEUE)
        self._set(_TCP_QUEUE_SEQ, -1000)
        self._set(_TCP_REPAIR, 0)

    def reset(self) -> None:
        if not self.is_gone:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.socket.close()

    def vanish(self) -> None:
        """Close without a packet."""
        with suppress(OSError), self.socket:
            self._set(_TCP_REPAIR, 1)

    def advance(self) -> None:
        if self.is_gone or self.state == _SYN_SENT:
            return
        try:
            for work in (self._receive, self._send):
                with suppress(BlockingIOError):
                    work()
            number = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) if self.is_closed else 0
        except OSError as error:
            number = error.errno
        self.error = self.error or errno.errorcode.get(number, "")

    def _receive(self) -> None:
        while data := self.socket.recv(_PERIOD):
            assert _STREAM.startswith(data, self.received % _PERIOD), f"wrong data after {self.received}"
            self.received += len(data)
        self.has_eof |= not self.error

    def _send(self) -> None:
        while size := min(self.written - self._sent, _PERIOD):
            # With MSG_MORE, the FIN is a flag of the last data.
            flags = socket.MSG_MORE if self.is_shut else 0
            self._sent += self.socket.send(memoryview(_STREAM)[self._sent % _PERIOD :][:size], flags)
        if self.is_shut and not self._has_sent_fin:
            self._has_sent_fin = True
            self.socket.shutdown(socket.SHUT_WR)

    @property
    def is_gone(self) -> bool:
        return self.socket.fileno() < 0

    @property
    def state(self) -> int:
        return _CLOSE if self.is_gone else self._info()[0]

    @property
    def is_closed(self) -> bool:
        return self.state == _CLOSE

    @property
    def is_acknowledged(self) -> bool:
        return self.is_closed or not any(fcntl.ioctl(self.socket, termios.TIOCOUTQ, bytes(4)))

    def observed(self) -> Observed:
        # To the outside, the switch reports the smallest MTU of all networks behind a SNAT address. The fast
        # path delivers what fits the receiver's.
        has_mtu = self.is_sending_bulk and not self.is_closed and self._owner != "far"
        mtu_bytes = struct.unpack_from("=I", self._info(), 60)[0] if has_mtu else 0  # tcpi_pmtu
        return Observed(self.received, self.has_eof, self.is_closed, self.error, mtu_bytes)

    def _info(self) -> bytes:
        return self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104)

    def _set(self, option: int, value: int) -> None:
        self.socket.setsockopt(socket.IPPROTO_TCP, option, value)


class Connection:
    """`ends` has "client", and "server" once a server has accepted. `accepted`: which one, and from whom."""

    def __init__(self, client: End) -> None:
        self.ends = {"client": client}
        self.accepted = ""

    def observed(self) -> tuple[str, dict[str, Observed]]:
        return self.accepted, {side: end.observed() for side, end in self.ends.items()}

    @property
    def is_complete(self) -> bool:
        """Whether each end has observed all that the other one did."""
        client, server = self.ends["client"], self.ends.get("server")
        if server is None:
            return client.error == "ECONNREFUSED"
        if client.is_gone or server.is_gone:
            return all(end.is_gone or end.error for end in (client, server))
        return all(
            (end.received, end.has_eof, end.error) == (peer.written, peer.is_shut, "")
            and end.is_closed == (end.is_shut and peer.is_shut)
            for end, peer in ((client, server), (server, client))
        )
