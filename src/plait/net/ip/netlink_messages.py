"""Netlink's messages: requests to the kernel, and its answers.

Source: netlink(7); include/uapi/linux/netlink.h.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress

DUMP = 0x300
CREATE, EXCLUSIVELY, REPLACE = 0x400, 0x200, 0x100
"""Flags of a request: DUMP returns all objects; the others create one, fail if it exists, or replace it."""

_HEADER = struct.Struct("=IHHII")  # nlmsghdr: length, type, flags, sequence, port
_ATTRIBUTE = struct.Struct("=HH")  # nlattr: length, type
_REQUEST, ACKNOWLEDGE = 0x1, 0x4
_ERROR, _DONE = 2, 3
_TOGETHER = 64
"""Requests whose answers fit into a socket's default buffer."""
_SO_RCVBUFFORCE = 33
_NOTICES_BYTES = 8 << 20
"""Unread notices of a socket. The kernel's default holds fewer than ten new veth pairs cause."""

Request = tuple[int, int, bytes]
"""The type, flags and body of a message."""


def request_change(kind: int, flags: int, body: bytes) -> None:
    """Have the kernel change a link, an address or a route. Raises OSError if it refuses."""
    for _ in ask(socket.NETLINK_ROUTE, kind, flags | ACKNOWLEDGE, body):
        pass


def request_changes(requests: Sequence[Request]) -> dict[int, OSError]:
    """As `request_change`, with one system call for many; return the refusals by position. Raises OSError."""
    refusals: dict[int, OSError] = {}
    with socket.socket(
        socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE
    ) as kernel:
        for first in range(0, len(requests), _TOGETHER):
            portion = requests[first : first + _TOGETHER]
            answers = exchange(kernel, *((kind, flags | ACKNOWLEDGE, body) for kind, flags, body in portion))
            refusals |= {at: each for at, each in enumerate(answers, first) if isinstance(each, OSError)}
    return refusals


def exchange(kernel: socket.socket, *requests: Request) -> list[bytes | OSError]:
    """Send requests that get one short answer each; return its body, or the refusal. Raises OSError."""
    kernel.send(b"".join(_message(*request) for request in requests))
    answers: list[bytes | OSError] = []
    for _ in requests:
        kind, body = next(messages(kernel.recv(4096)))
        code = -struct.unpack_from("=i", body)[0] if kind == _ERROR else 0
        answers.append(OSError(code, os.strerror(code)) if code else body)
    return answers


def commit(kernel: socket.socket, batch: Sequence[Request]) -> None:
    """Send a transaction of netfilter's, which the kernel answers only to refuse it. Raises OSError."""
    kernel.send(b"".join(_message(*request) for request in batch))
    with suppress(BlockingIOError):
        code = -struct.unpack_from("=i", kernel.recv(4096, socket.MSG_DONTWAIT), _HEADER.size)[0]
        raise OSError(code, os.strerror(code))


def _message(kind: int, flags: int, body: bytes) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, _REQUEST | flags, 1, 0) + body


def ask(protocol: int, kind: int, flags: int, body: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (type, body) of each message of the answer, until the kernel marks its end."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol) as kernel:
        kernel.bind((0, 0))
        kernel.send(_message(kind, flags, body))
        while True:
            data = kernel.recv(256 * 1024)
            for answer, payload in messages(data):
                if answer == _DONE:
                    return
                if answer == _ERROR:
                    code = -struct.unpack_from("=i", payload)[0]
                    if code:
                        raise OSError(code, os.strerror(code))
                    return
                yield answer, payload
            if not data:
                raise OSError(errno.EIO, "netlink ended in the middle of an answer")


def join(protocol: int, *groups: int) -> socket.socket:
    """Return a socket that gets the notices of these multicast groups, and does not block. Raises OSError."""
    changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
    with suppress(PermissionError):
        changes.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _NOTICES_BYTES)
    changes.bind((0, sum(1 << group - 1 for group in groups)))
    return changes


def attribute(kind: int, value: bytes) -> bytes:
    """Return an attribute with its length before and its padding behind it. Attributes in a row can be the
    value of another."""
    return (_ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value).ljust(
        _aligned(_ATTRIBUTE.size + len(value)), b"\0"
    )


def attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (type, value) of each attribute."""
    at, header = 0, _ATTRIBUTE.size
    while at + header <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, at)
        yield kind, data[at + header : at + length]
        at += _aligned(length) or header


def messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (type, body) of each message in `data`."""
    while len(data) >= _HEADER.size:
        length, kind, *_ = _HEADER.unpack_from(data)
        yield kind, data[_HEADER.size : length]
        data = data[max(_aligned(length), _HEADER.size) :]


def _aligned(length: int) -> int:
    return (length + 3) & ~3
