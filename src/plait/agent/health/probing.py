"""The backends that this host has to check, and one check of each: by TCP, HTTP or a datagram.

The socket is opened in the namespace of the host's services, bound to the address that the endpoint knows,
and connects to the endpoint's alias. The answer may be endless or malformed: reading it is bounded.

A kernel refuses datagrams only once a second, so 1.5 s of silence after a refusal by UDP mean nothing. The
agent needs CAP_SYS_ADMIN, and under systemd also CAP_SYS_CHROOT and CAP_SYS_PTRACE.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Iterator, Sequence

import msgspec

from plait.apps.host_services import aliases
from plait.model.host_address import checked_from
from plait.model.services import Backend, Check, HealthCheck, Service
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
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


class HealthProbe(msgspec.Struct, frozen=True):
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


def open_sockets(probes: Sequence[HealthProbe]) -> list[socket.socket | None]:
    """Open one socket for each probe in the calling thread's namespace; None where that fails."""
    return [
        open_socket(probe.source, socket.SOCK_DGRAM if probe.check is Check.UDP else socket.SOCK_STREAM)
        for probe in probes
    ]


def open_socket(source: str, kind: socket.SocketKind) -> socket.socket | None:
    """Open a socket with a source address in the calling thread's namespace; None if that fails."""
    is_v6 = ":" in source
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
        opened.bind(_bound(source))
    except OSError:
        opened.close()
        return None
    return opened


def _bound(source: str) -> tuple[str, int] | tuple[str, int, int, int]:
    is_link_local = source.startswith("fe80:")
    return (source, 0, 0, socket.if_nametoindex(INNER)) if is_link_local else (source, 0)


async def ask(probe: HealthProbe, by: socket.socket | None) -> ProbeResult:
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


async def _datagram(probe: HealthProbe, by: socket.socket) -> ProbeResult:
    """Send an empty datagram: the listening program need not understand it."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendto(by, b"", (probe.alias, probe.port))
    await loop.sock_recv(by, 1)
    return Finding.GOOD, ""


async def _http(probe: HealthProbe, by: socket.socket) -> ProbeResult:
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


class CheckedBackend(msgspec.Struct, frozen=True):
    """A backend of this host that is checked: at one address of each family that its service serves.

    It is healthy only if all these checks pass, because it gets clients of each family. Without `probes` it
    can't be checked now, because its port is not plugged in.
    """

    service: str
    port: str
    check: HealthCheck
    probes: tuple[HealthProbe, ...]

    @property
    def id(self) -> str:
        """The id of the backend."""
        return f"{self.service}/{self.port}"


def checked_at(lens: Lens, port: str) -> tuple[CheckedBackend, ...]:
    """Return the checks of a port of this host, one for each service that it is a backend of; sorted."""
    if lens.port(port) is None:
        return ()
    found = (_checked(lens, backend) for backend in lens.backends_at(port))
    return tuple(each for each in found if each is not None)


def _checked(lens: Lens, backend: Backend) -> CheckedBackend | None:
    service = lens.service(backend.service)
    port = None if service is None else service.checked_among(backend.served(service))
    if service is None or service.health is None or port is None or backend.port is None:
        return None
    if backend.declared is not None and backend.declared.is_drained:
        # A check that failed during the container's start would count for an interval after it is healthy.
        return None
    endpoint = lens.endpoint(backend.port)
    if endpoint is None or endpoint.ofport is None or lens.host_services() is None:
        return CheckedBackend(service.id, backend.port, service.health, ())
    probes = _probes(lens, endpoint, backend, service, service.health, port)
    return CheckedBackend(service.id, backend.port, service.health, tuple(probes))


def _probes(
    lens: Lens, endpoint: ResolvedEndpoint, backend: Backend, service: Service, check: HealthCheck, port: int
) -> Iterator[HealthProbe]:
    known = dict(aliases(endpoint))
    network = lens.network(endpoint.network)
    if network is None:
        return
    families = {":" in address for address in service.ips} or {False, True}
    for is_v6 in sorted(families):
        address = next((each for each in backend.ips if (":" in each) == is_v6), None)
        if address is None or address not in known:
            continue
        yield HealthProbe(
            check=check.check,
            alias=known[address],
            source=checked_from(address, network, lens.subnets(network.id), service),
            address=address,
            port=port,
            path=check.path,
            timeout_s=check.timeout_ms / 1000,
        )
