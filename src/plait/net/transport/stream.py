"""Opening byte streams: unix sockets, TCP and TLS, by the names that Open vSwitch gives them."""

import asyncio
import os
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar, assert_never

from plait.runtime.input_file import load_authorities, load_key_pair

P = TypeVar("P", bound=asyncio.BaseProtocol)

DIAL_TIMEOUT_S = 5.0

_SILENCE = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_USER_TIMEOUT: 12_000}
"""The kernel probes an idle connection, and ends it after 12 s without an answer (tcp(7))."""
_FORMS = "unix:/path/to/socket, tcp:host:port or ssl:host:port"

OUTSIDE_LIFETIME = (9, 10)
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


class Unreachable(Exception):
    """Nothing answers at `target`. `reason` has the cause and the remedy."""

    def __init__(self, target: str, reason: str) -> None:
        super().__init__(f"cannot connect to {target}: {reason}")
        self.reason = reason


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of PEM files: the trusted CA, and our own certificate."""

    ca: str
    certificate: str
    private_key: str


@dataclass(frozen=True, slots=True)
class UnixTarget:
    """A socket in the file system."""

    path: str


@dataclass(frozen=True, slots=True)
class TcpTarget:
    """A host (name or address) and a port."""

    host: str
    port: int
    is_tls: bool


def parse_target(target: str) -> UnixTarget | TcpTarget:
    """Return the socket that `target` names; IPv6 addresses are in brackets. Raises Unreachable."""
    scheme, _, rest = target.partition(":")
    if scheme == "unix" and rest:
        return UnixTarget(rest)
    host, _, port = rest.rpartition(":")
    host = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if scheme in ("tcp", "ssl") and host and port.isdecimal() and 0 < int(port) < 65536:
        return TcpTarget(host, int(port), scheme == "ssl")
    raise Unreachable(target, f"not a target: write {_FORMS}")


async def dial(
    target: str, tls: TlsFiles | None = None, *, timeout_s: float = DIAL_TIMEOUT_S, alpn: str = ""
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A connected stream to `target`; `alpn` names the protocol inside TLS. Raises Unreachable."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(loop=loop)
    transport, protocol = await attach(
        target, lambda: asyncio.StreamReaderProtocol(reader, loop=loop), tls, timeout_s=timeout_s, alpn=alpn
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def attach(
    target: str,
    protocol: Callable[[], P],
    tls: TlsFiles | None = None,
    *,
    timeout_s: float = DIAL_TIMEOUT_S,
    alpn: str = "",
) -> tuple[asyncio.Transport, P]:
    """A protocol connected to `target`, for bytes without a task between. Raises Unreachable."""
    parsed = parse_target(target)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            match parsed:
                case UnixTarget(path):
                    return await loop.create_unix_connection(protocol, path)
                case TcpTarget(host, port, is_tls):
                    context = _tls_context(target, tls) if is_tls else None
                    if context is not None and alpn:
                        context.set_alpn_protocols([alpn])
                    return await loop.create_connection(protocol, host, port, ssl=context)
                case _:
                    assert_never(parsed)
    except TimeoutError:
        reason = f"no answer within {timeout_s:g} s: is the host up and the port open?"
        raise Unreachable(target, reason) from None
    except ssl.SSLError as error:
        raise Unreachable(target, f"TLS: {error.reason or error}: {_way_out_of_tls(error)}") from None
    except OSError as error:
        raise Unreachable(target, _explain(parsed, error)) from None


def hand_over(transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
    """Give an accepted connection, whose reading is paused, to the protocol that serves it."""
    if transport.is_closing():
        protocol.connection_lost(None)
        return
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()


def notice_silence(transport: asyncio.BaseTransport) -> None:
    """Enable TCP keepalive, so that the kernel closes a connection whose peer has vanished."""
    connection = transport.get_extra_info("socket")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _SILENCE.items():
        connection.setsockopt(socket.IPPROTO_TCP, option, value)


def cut(transport: asyncio.WriteTransport) -> None:
    """End a connection at once, unless it is ending: Python 3.11 can't abort a closed one with TLS."""
    if not transport.is_closing():
        transport.abort()


def _explain(parsed: UnixTarget | TcpTarget, error: OSError) -> str:
    text = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
    match parsed, error:
        case UnixTarget(), FileNotFoundError():
            return f"{text}: is Open vSwitch running, and is this its run directory?"
        case UnixTarget(), PermissionError():
            return f"{text}: run as root or as a member of the socket's group"
        case UnixTarget(), ConnectionRefusedError():
            return f"{text}: the socket is left over from a process that ended; start it again"
        case TcpTarget(host=host), socket.gaierror():
            return f"the name {host!r} is not known: {error.strerror}"
        case _, ConnectionRefusedError():
            return f"{text}: nothing listens there; check address and port"
    return text


def _way_out_of_tls(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in OUTSIDE_LIFETIME:
            return (
                f"{error.verify_message}: check both clocks, or else renew the peer's certificate or the CA"
            )
        return "the peer's certificate is not signed by the given CA"
    return "does the peer speak TLS on this port, and does it trust our certificate?"


def _tls_context(target: str, tls: TlsFiles | None) -> ssl.SSLContext:
    """Both sides show certificates that the CA signed; names are not compared, as with every ssl: of OVS."""
    if tls is None:
        raise Unreachable(target, "ssl needs the files of a CA, a certificate and a private key")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    try:
        load_authorities(context, tls.ca)
    except OSError as error:  # ssl.SSLError is one
        raise Unreachable(target, f"no CA certificate in {tls.ca}: {error}") from None
    try:
        load_key_pair(context, tls.certificate, tls.private_key)
    except OSError as error:
        files = f"{tls.certificate} and {tls.private_key}"
        raise Unreachable(target, f"no certificate with its private key in {files}: {error}") from None
    return context
