"""One health check of one endpoint: a TCP connection, an HTTP request or a datagram.

The socket is opened in the namespace of the host's services, bound to the address that the endpoint knows,
and connects to the endpoint's alias. The answer may be endless or malformed: reading it is bounded.

A kernel refuses datagrams only once a second, so 1.5 s of silence after a refusal by UDP mean nothing. The
agent needs CAP_SYS_ADMIN, and under systemd also CAP_SYS_CHROOT and CAP_SYS_PTRACE.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Sequence

import msgspec

from plait.model.services import Check
from plait.net.host_services import INNER
from plait.protocols.health import Finding
from plait.wire.errors import MalformedMessage
from plait.wire.http_status import MAX_STATUS_LINE_BYTES, decode_status, encode_request

_IP_RECVERR, _IPV6_RECVERR = 11, 25  # ip(7), ipv6(7): also of a socket that is not connected
_IP_BIND_ADDRESS_NO_PORT = 24  # ip(7): the source port is chosen once the destination is known
_OUR_FAULTS = frozenset(
    getattr(errno, name)
    for name in ("EADDRINUSE", "EADDRNOTAVAIL", "ENETUNREACH", "ENETDOWN", "EMFILE", "ENFILE", "ENOBUFS")
) | {errno.ENOMEM, errno.EPERM, errno.EINVAL, errno.ENODEV, errno.EAFNOSUPPORT}
_WELL = range(200, 400)

ProbeResult = tuple[Finding, str]
"""The finding, and the reason if it is bad."""


class Probe(msgspec.Struct, frozen=True):
    """One check: its protocol and target. Packets go to the `alias` of `address`, from `source`."""

    check: Check
    alias: str
    source: str
    address: str
    port: int
    path: str
    timeout_s: float

    @property
    def at(self) -> str:
        """The target, as shown in messages."""
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


def open_sockets(probes: Sequence[Probe]) -> list[socket.socket | None]:
    """Open one socket for each probe in the calling thread's namespace; None where that fails."""
    return [_open(probe) for probe in probes]


def _open(probe: Probe) -> socket.socket | None:
    is_v6 = ":" in probe.source
    kind = socket.SOCK_DGRAM if probe.check is Check.UDP else socket.SOCK_STREAM
    try:
        opened = socket.socket(socket.AF_INET6 if is_v6 else socket.AF_INET, kind | socket.SOCK_NONBLOCK)
    except OSError:
        return None
    try:
        if kind == socket.SOCK_DGRAM:
            # The refusal quotes the endpoint's address, not its alias: a connected socket would not get it.
            opened.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 1)
            if is_v6:
                opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVERR, 1)
        else:
            opened.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
        opened.bind(_bound(probe.source))
    except OSError:
        opened.close()
        return None
    return opened


def _bound(source: str) -> tuple[str, int] | tuple[str, int, int, int]:
    is_link_local = source.startswith("fe80:")
    return (source, 0, 0, socket.if_nametoindex(INNER)) if is_link_local else (source, 0)


async def ask(probe: Probe, by: socket.socket | None) -> ProbeResult:
    """Do one check by a socket of `open_sockets`, which is closed then."""
    if by is None:
        return Finding.UNKNOWN, ""
    with by:
        try:
            async with asyncio.timeout(probe.timeout_s):
                match probe.check:
                    case Check.UDP:
                        return await _datagram(probe, by)
                    case Check.HTTP:
                        return await _http(probe, by)
                    case Check.TCP:
                        await asyncio.get_running_loop().sock_connect(by, (probe.alias, probe.port))
                        return Finding.GOOD, ""
        except TimeoutError:
            if probe.check is Check.UDP:
                return Finding.SILENT, ""
            if probe.check is Check.TCP and _is_connected(by):
                # It has answered, and the agent was too busy to notice in time.
                return Finding.GOOD, ""
            return Finding.BAD, f"{probe.at} does not answer within {probe.timeout_s:g} s"
        except MalformedMessage as error:
            return Finding.BAD, f"{probe.at} sends an invalid response: {error}"
        except OSError as error:
            if error.errno in _OUR_FAULTS:
                return Finding.UNKNOWN, ""
            return Finding.BAD, f"{probe.at}: {os.strerror(error.errno or 0)}"


def _is_connected(connecting: socket.socket) -> bool:
    try:
        connecting.getpeername()
    except OSError:
        return False
    return True


async def _datagram(probe: Probe, by: socket.socket) -> ProbeResult:
    """Send an empty datagram: the listening program need not understand it."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendto(by, b"", (probe.alias, probe.port))
    await loop.sock_recv(by, 1)
    return Finding.GOOD, ""


async def _http(probe: Probe, by: socket.socket) -> ProbeResult:
    loop = asyncio.get_running_loop()
    await loop.sock_connect(by, (probe.alias, probe.port))
    await loop.sock_sendall(by, encode_request(probe.address, probe.port, probe.path))
    received = b""
    while (status := decode_status(received)) is None:
        more = await loop.sock_recv(by, MAX_STATUS_LINE_BYTES - len(received))
        if not more:
            return Finding.BAD, f"{probe.at} closes the connection without a response"
        received += more
    if status in _WELL:
        return Finding.GOOD, ""
    return Finding.BAD, f"{probe.at}{probe.path} answers with status {status}"
