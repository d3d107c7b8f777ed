"""Load-balanced services: one virtual IP for many endpoints.

The client's host chooses the backend, and the backend's host checks its health.

Service          its addresses, ports, and how a client's backend is chosen
Backend          one endpoint of a service, with its weight
BackendHealth    the health of a backend, as its host reports it
Declaration      the service settings in a container's labels
"""

from enum import StrEnum
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, FixedAddress, ProjectObject
from plait.model.policy import Protocol

MAX_WEIGHT = 16
MAX_SLOTS = 1024
MIN_INTERVAL_MS = 100


class Affinity(StrEnum):
    """Session affinity: a backend is chosen for each connection, or once for each client address."""

    NONE = "none"
    CLIENT = "client"


class Check(StrEnum):
    """The kind of health check: a healthy backend accepts a TCP connection, answers an HTTP GET with 2xx or
    3xx, or does not refuse a UDP packet (ICMP port unreachable)."""

    TCP = "tcp"
    HTTP = "http"
    UDP = "udp"


class HealthCheck(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A health check, which runs every `interval_ms` and fails after `timeout_ms`.

    The backend is unhealthy after `fall` failures in a row, and healthy again after `rise` successes. `port`
    None: the backend's port.
    """

    check: Check
    port: int | None = None
    path: str = "/"
    interval_ms: int = 2000
    timeout_ms: int = 1000
    rise: int = 1
    fall: int = 1

    def __post_init__(self) -> None:
        if self.interval_ms < MIN_INTERVAL_MS or not 1 <= self.timeout_ms <= self.interval_ms:
            raise Invalid(
                f"health check every {self.interval_ms} ms with a timeout of {self.timeout_ms} ms: "
                f"choose at least {MIN_INTERVAL_MS} ms, and a timeout that is not longer"
            )
        checks.in_range(self.port, 1, 65535, "health check port")
        if self.rise < 1 or self.fall < 1:
            raise Invalid(f"health check with rise {self.rise} and fall {self.fall}: both are at least 1")
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable():
            raise Invalid(f"health check path {self.path!r}: begin with '/', use printable ASCII")


class ServicePort(msgspec.Struct, frozen=True, gc=False):
    """Port `number` of the service's addresses, and the backends' port that it forwards to."""

    protocol: Protocol
    number: int
    target: int
    name: str = ""

    def __post_init__(self) -> None:
        if not self.protocol.has_ports:
            raise Invalid(f"{self.protocol} has no ports: choose tcp, udp or sctp")
        for number in (self.number, self.target):
            checks.in_range(number, 1, 65535, "port")
        # Open vSwitch's own datapath translates addresses of SCTP, never ports.
        if self.protocol is Protocol.SCTP and self.target != self.number:
            raise Invalid(
                f"port {self.number}/sctp can't forward to port {self.target}: SCTP ports are not "
                "translated; let the backends listen on the same port"
            )


class Readiness(StrEnum):
    """A container's state in its engine. `UNREADY`: not healthy yet, unhealthy, or paused."""

    READY = "ready"
    STOPPING = "stopping"
    UNREADY = "unready"


class DeclaredPublication(msgspec.Struct, frozen=True, gc=False):
    """Port `number` on the external `network` (an id), which is to forward to the service's port `target`."""

    network: str
    protocol: Protocol
    number: int
    target: int


class Declaration(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The service that a container's labels declare, and the container's state.

    `sequence` is higher for a backend that was added later. `is_drained`: the declarations have drained the
    backend, and not a user.
    """

    ports: tuple[ServicePort, ...]
    health: HealthCheck | None = None
    published: tuple[DeclaredPublication, ...] = ()
    readiness: Readiness = Readiness.READY
    sequence: int = 0
    is_drained: bool = False


class Service(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A load balancer: one virtual IP per IP version, from a subnet of `network`, for many endpoints.

    It is reachable from the network, and from all networks that routers join with it. `mac` answers for the
    addresses inside the network. `aliases`: DNS names besides its own. `declared`: the ports and the health
    check that labels last gave it; None if a user created it. `is_auxiliary`: no user has named it, so it is
    deleted with its last backend.
    """

    kind: ClassVar[str] = "service"

    id: str
    name: str
    network: str
    mac: str
    project: str = DEFAULT_PROJECT
    addresses: tuple[FixedAddress, ...] = ()
    ports: tuple[ServicePort, ...] = ()
    affinity: Affinity = Affinity.NONE
    health: HealthCheck | None = None
    aliases: tuple[str, ...] = ()
    declared: Declaration | None = None
    is_auxiliary: bool = False

    def __post_init__(self) -> None:
        checks.name(self.id, "service id")
        checks.name(self.name, "service")
        checks.name(self.project, "project")
        checks.name(self.network, "network id")
        checks.canonical_mac(self.mac)
        for fixed in self.addresses:
            checks.address(fixed.address)
        numbers = [(port.protocol, port.number) for port in self.ports]
        if len(set(numbers)) != len(numbers):
            protocol, number = next(each for each in numbers if numbers.count(each) > 1)
            raise Invalid(f"service {self.name} has port {number}/{protocol} twice: name each once")

    @property
    def ips(self) -> tuple[str, ...]:
        """The addresses alone, in their order."""
        return tuple(fixed.address for fixed in self.addresses)

    @property
    def checked_port(self) -> int | None:
        """The port of the backends' health check; None if there is no check, or no such port.

        It is the check's own port, or else the target of the service's first port of that protocol.
        """
        if self.health is None or self.health.port is not None:
            return None if self.health is None else self.health.port
        wanted = Protocol.UDP if self.health.check is Check.UDP else Protocol.TCP
        return next((port.target for port in self.ports if port.protocol is wanted), None)


class Backend(Entity, frozen=True, kw_only=True, gc=False):
    """One endpoint of a service, at `port`. New connections are distributed over slots, and a backend has as
    many slots as its weight. It keeps the numbers of its slots, so that a change of one backend moves no
    connections of another. `is_draining`: it keeps its connections and gets no new ones. `declared`: None
    if a user added it."""

    kind: ClassVar[str] = "backend"

    service: str
    port: str
    network: str
    ips: tuple[str, ...]
    slots: tuple[int, ...]
    is_draining: bool = False
    declared: Declaration | None = None

    def __post_init__(self) -> None:
        checks.name(self.service, "service id")
        checks.name(self.port, "port id")
        for address in self.ips:
            checks.address(address)
        if not 1 <= len(self.slots) <= MAX_WEIGHT or not all(0 <= slot < MAX_SLOTS for slot in self.slots):
            raise Invalid(f"backend with weight {len(self.slots)}: choose 1 to {MAX_WEIGHT}")

    @property
    def id(self) -> str:
        """Unique in the cluster."""
        return f"{self.service}/{self.port}"

    @property
    def weight(self) -> int:
        return len(self.slots)


class BackendHealth(Entity, frozen=True, kw_only=True, gc=False):
    """Result of a backend's health check, from its host. A backend without this record counts as healthy."""

    kind: ClassVar[str] = "backend health"

    service: str
    port: str
    host: str
    is_alive: bool
    reason: str = ""

    @property
    def id(self) -> str:
        """The id of its backend."""
        return f"{self.service}/{self.port}"
