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
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from plait.apps.address_backends import checkable_owner
from plait.apps.address_checks import external_check_path
from plait.apps.host_services import aliases
from plait.flows.alias import check_source, external_check_alias
from plait.flows.matches import version_of
from plait.model.messages import socket_text
from plait.model.networks.host_address import checked_from
from plait.model.services import Backend, BackendCheck, BackendHealth, Check, HealthCheck, Service
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.net.devices.host_services import INNER
from plait.net.transport.sockets import is_connected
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
    statuses: tuple[int, ...] = ()

    @property
    def at(self) -> str:
        """The target, as shown in messages."""
        return socket_text(self.address, self.port)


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
        opened.bind(_bind_address(source))
    except OSError:
        opened.close()
        return None
    return opened


def _bind_address(source: str) -> tuple[str, int] | tuple[str, int, int, int]:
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
                        return await _check_udp(probe, by)
                    case Check.HTTP:
                        return await _check_http(probe, by)
                    case Check.TCP:
                        await asyncio.get_running_loop().sock_connect(by, (probe.alias, probe.port))
                        return Finding.GOOD, ""
        except TimeoutError:
            if probe.check is Check.UDP:
                return Finding.SILENT, ""
            if probe.check is Check.TCP and is_connected(by):
                # It has answered, and the agent was too busy to notice in time.
                return Finding.GOOD, ""
            return Finding.BAD, f"{probe.at} does not answer within {probe.timeout_s:g} s"
        except MalformedMessage as error:
            return Finding.BAD, f"{probe.at} sends an invalid response: {error}"
        except OSError as error:
            if error.errno in _OUR_FAULTS:
                return Finding.UNKNOWN, ""
            return Finding.BAD, f"{probe.at}: {os.strerror(error.errno or 0)}"


async def _check_udp(probe: HealthProbe, by: socket.socket) -> ProbeResult:
    """Send an empty datagram: the listening program need not understand it."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendto(by, b"", (probe.alias, probe.port))
    await loop.sock_recv(by, 1)
    return Finding.GOOD, ""


async def _check_http(probe: HealthProbe, by: socket.socket) -> ProbeResult:
    loop = asyncio.get_running_loop()
    await loop.sock_connect(by, (probe.alias, probe.port))
    await loop.sock_sendall(by, encode_request(probe.address, probe.port, probe.path))
    received = b""
    while (status := decode_status(received)) is None:
        more = await loop.sock_recv(by, MAX_STATUS_LINE_BYTES - len(received))
        if not more:
            return Finding.BAD, f"{probe.at} closes the connection without a response"
        received += more
    if status in (probe.statuses or _WELL):
        return Finding.GOOD, ""
    return Finding.BAD, f"{probe.at}{probe.path} answers with status {status}"


class CheckedBackend(msgspec.Struct, frozen=True):
    """A backend that this host checks: at one address of each family that its service serves.

    It is healthy only if all these checks pass, because it gets clients of each family. Without `probes` it
    can't be checked now, because its port is not plugged in. `port` is `Backend.key`; `owners` have the flows
    of its checks. `is_shared`: other hosts could check it, too, and one of them `prevails`.
    """

    service: str
    port: str
    check: HealthCheck
    probes: tuple[HealthProbe, ...]
    owners: tuple[Key, ...] = ()
    is_shared: bool = False

    @property
    def id(self) -> str:
        """The id of the backend."""
        return f"{self.service}/{self.port}"


def checked_at(lens: Lens, at: str) -> tuple[CheckedBackend, ...]:
    """Return this host's checks of a port or of addresses (`Backend.at`), one for each backend; sorted."""
    checks = (_checked_backend(lens, backend) for backend in lens.backends_at(at))
    return tuple(checked for checked in checks if checked is not None)


def _checked_backend(lens: Lens, backend: Backend) -> CheckedBackend | None:
    if backend.port is not None and lens.port(backend.port) is None:
        return None
    service = lens.service(backend.service)
    check = None if service is None else backend.check_in(service)
    if service is None or check is None or (port := backend.checked_port(service)) is None:
        return None
    if backend.declared is not None and backend.declared.is_drained:
        # A check that failed during the container's start would count for an interval after it is healthy.
        return None
    addresses = backend.checked_addresses(service) if lens.host_services() is not None else ()
    paths = [path for address in addresses if (path := _path_to(lens, service, backend, address)) is not None]
    is_shared = backend.port is None and (len(paths) < len(addresses) or any(p.is_shared for p in paths))
    if backend.port is None and not paths:
        return None
    if is_shared and prevails(lens, lens.backend_health(service.id, backend.key)):
        return None
    statuses = check.statuses if isinstance(check, BackendCheck) else ()
    probes = (
        HealthProbe(
            check.check,
            path.alias,
            path.source,
            path.address,
            port,
            check.path,
            check.timeout_ms / 1000,
            statuses,
        )
        for path in paths
    )
    owners = (
        Key("backends of port", backend.at),
        *(Key("station", path.port) for path in paths if path.port),
    )
    return CheckedBackend(service.id, backend.key, check, tuple(probes), owners, is_shared)


class _Path(NamedTuple):
    """The path of checks to an address: a local `port`, or outside. `is_shared`: see `ExternalCheckPath`."""

    address: str
    alias: str
    source: str
    port: str | None
    is_shared: bool = False


def _path_to(lens: Lens, service: Service, backend: Backend, address: str) -> _Path | None:
    endpoint = (
        checkable_owner(lens, service, address) if backend.port is None else lens.endpoint(backend.port)
    )
    if endpoint is not None and endpoint.ofport is not None:
        alias, network = dict(aliases(endpoint)).get(address), lens.network(endpoint.network)
        if alias is None or network is None:
            return None
        source = checked_from(address, network, lens.subnets(network.id), service)
        return _Path(address, alias, source, endpoint.id)
    if backend.port is not None or (outside := external_check_path(lens, service, backend, address)) is None:
        return None
    version = version_of(address)
    return _Path(
        address, external_check_alias(version), check_source(outside.number, version), None, outside.is_shared
    )


def prevails(lens: Lens, health: BackendHealth | None) -> bool:
    """Whether this host leaves a shared check to a verdict's host: the first by name whose agent runs."""
    if health is None or health.host >= lens.here_is():
        return False
    return lens.host(health.host) is not None and not lens.is_unattended(health.host)
