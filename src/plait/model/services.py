"""Load-balanced services: one virtual IP for many endpoints.

The client's host chooses the backend, and the backend's host checks its health.

Service          its addresses, ports, and how a client's backend is chosen
Backend          one endpoint of a service, or an address behind it, with its weight
BackendHealth    the health of a backend, as its host reports it
Declaration      the service settings in a container's labels
Orchestration    the service settings of an orchestrator, such as Kubernetes
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from enum import StrEnum
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, FixedAddress, ProjectObject
from plait.model.security.policy import Protocol

MAX_WEIGHT = 16
MAX_SLOTS = 1024
MIN_INTERVAL_MS = 100
AFFINITY_S, MAX_AFFINITY_S = 10800, 65535
"""The time after its last new connection in which a client keeps its backend; OpenFlow has 16 bits for it."""
NAMED = "@"
"""Separates the addresses of a backend from its name."""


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
                f"health check every {self.interval_ms} ms with a timeout of {self.timeout_ms} ms",
                f"choose at least {MIN_INTERVAL_MS} ms, and a timeout that is not longer",
            )
        checks.in_range(self.port, 1, 65535, "health check port")
        if self.rise < 1 or self.fall < 1:
            raise Invalid(f"health check with rise {self.rise} and fall {self.fall}", "both are at least 1")
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable():
            raise Invalid(f"health check path {self.path!r}", "begin with '/', use printable ASCII")

    @property
    def protocol(self) -> Protocol:
        """The protocol of its packets."""
        return Protocol.UDP if self.check is Check.UDP else Protocol.TCP

    def port_among(self, ports: Iterable["ServicePort"]) -> int | None:
        """Return the check's own port, or else the target of the first of these ports of its protocol."""
        targets = (port.target for port in ports if port.protocol is self.protocol)
        return self.port or next((target for target in targets if target != ANY_PORT), None)


class BackendCheck(HealthCheck, frozen=True, gc=False):
    """A backend's own health check. `statuses`: the only healthy ones of HTTP, if there are any."""

    statuses: tuple[int, ...] = ()


class ServicePort(msgspec.Struct, frozen=True, gc=False):
    """Port `number` of the service's addresses, and the backends' port that it forwards to."""

    protocol: Protocol
    number: int
    target: int
    name: str = ""

    def __post_init__(self) -> None:
        if not self.protocol.has_ports:
            raise Invalid(f"{self.protocol} has no ports", "choose tcp, udp or sctp")
        for number in (self.number, self.target):
            checks.in_range(number, 1, 65535, "port")
        # Open vSwitch's own datapath translates addresses of SCTP, never ports.
        if self.protocol is Protocol.SCTP and self.target != self.number:
            raise Invalid(
                f"port {self.number}/sctp can't forward to port {self.target}",
                "SCTP ports are not translated; let the backends listen on the same port",
            )


class _OtherPorts(ServicePort, frozen=True, gc=False):
    """All ports of a protocol that a service does not list. No record has one."""

    def __post_init__(self) -> None:
        pass


ANY_PORT = 0
_OTHER_PORTS = tuple(_OtherPorts(protocol, ANY_PORT, ANY_PORT) for protocol in Protocol if protocol.has_ports)


def _check_unique(ports: tuple[ServicePort, ...], owner: str) -> None:
    numbers = [(port.protocol, port.number) for port in ports]
    if len(set(numbers)) != len(numbers):
        protocol, number = next(each for each in numbers if numbers.count(each) > 1)
        raise Invalid(f"{owner} has port {number}/{protocol} twice", "name each once")


class Readiness(StrEnum):
    """A container's state in its engine. `UNREADY`: not healthy yet, unhealthy, or paused."""

    READY = "ready"
    STOPPING = "stopping"
    UNREADY = "unready"


class DeclaredPublication(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Port `number` on the external `network` (an id), which is to forward to the service's port `target`."""

    network: str
    protocol: Protocol
    number: int
    target: int
    listen: tuple[str, ...] = ()


class Declaration(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The service that a container's labels declare, and the container's state.

    `sequence` is higher for a backend that was added later. `is_drained`: the declarations have drained the
    backend, and not a user. `published_at` has the ports with `listen`, because older agents would publish
    those of `published` at all addresses.
    """

    ports: tuple[ServicePort, ...]
    health: HealthCheck | None = None
    published: tuple[DeclaredPublication, ...] = ()
    readiness: Readiness = Readiness.READY
    sequence: int = 0
    is_drained: bool = False
    published_at: tuple[DeclaredPublication, ...] = ()
    is_confined: bool = False
    """The container is on a confined host."""

    @property
    def publications(self) -> tuple[DeclaredPublication, ...]:
        return *self.published, *self.published_at

    def publishing(self, publications: Collection[DeclaredPublication]) -> "Declaration":
        """Return the declaration with these published ports."""
        return msgspec.structs.replace(
            self,
            published=tuple(publication for publication in publications if not publication.listen),
            published_at=tuple(publication for publication in publications if publication.listen),
        )


class Orchestration(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The settings of a service whose backends an orchestrator chooses. It is no fault if it chooses none.

    `prefers_local`: a host that has backends gives them all connections to its published ports.
    `health_port`: the port at which each host reports whether it has one.
    """

    affinity_s: int = AFFINITY_S
    prefers_local: bool = False
    health_port: int | None = None

    def __post_init__(self) -> None:
        checks.in_range(self.affinity_s, 1, MAX_AFFINITY_S, "affinity timeout")
        checks.in_range(self.health_port, 1, 65535, "health port")


class Service(ProjectObject, frozen=True, kw_only=True, gc=False):
    """A load balancer: one virtual IP per IP version, from a subnet of `network`, for many endpoints.

    It is reachable from the network, and from all networks that routers join with it. `mac` answers for the
    addresses inside the network. `aliases`: DNS names besides its own. `declared`: the ports and the health
    check that labels last gave it; None if a user created it. `is_auxiliary`: it serves a site, and no user
    has named it. `is_local`: clients inside get only the backends of their own host.
    `prefers_local`: they get others only if none of these takes the connection; an older agent ignores it.
    `sticky_ports`: those with client affinity, whatever `affinity` is. `is_retired`: all containers that
    declared it were removed, but it has not ended (`intent/label_objects.py`). `is_kept`: labels have created
    it, and an operator has renamed it, or described it in a file.

    A swarm's service `has_all_ports`: it forwards each port that it does not list to the same port of a
    backend. Its `shared_names` are DNS names that others may have, too, and exist while a backend takes
    connections. An older agent ignores both.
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
    is_local: bool = False
    sticky_ports: tuple[tuple[Protocol, int], ...] = ()
    orchestration: Orchestration | None = None
    prefers_local: bool = False
    is_retired: bool = False
    has_all_ports: bool = False
    shared_names: tuple[str, ...] = ()
    is_kept: bool = False

    def __post_init__(self) -> None:
        checks.name(self.id, "service id")
        checks.name(self.name, "service")
        checks.name(self.project, "project")
        checks.name(self.network, "network id")
        checks.canonical_mac(self.mac)
        for fixed in self.addresses:
            checks.address(fixed.address)
        _check_unique(self.ports, f"service {self.name}")

    @property
    def needs_schema(self) -> int:
        """An agent that does not know `is_local` would choose the backends of all hosts."""
        return 5 if self.is_local or self.sticky_ports else 1

    @property
    def affinity_s(self) -> int:
        """See `AFFINITY_S`."""
        return AFFINITY_S if self.orchestration is None else self.orchestration.affinity_s

    @property
    def balanced_ports(self) -> tuple[ServicePort, ...]:
        """Its ports, and with `has_all_ports` also the number `ANY_PORT` of each protocol."""
        return (*self.ports, *_OTHER_PORTS) if self.has_all_ports else self.ports

    def port_at(self, protocol: Protocol, number: int | None) -> ServicePort | None:
        """Return the port that takes a client's connection; None if the service refuses it."""
        for port in self.ports:
            if (port.protocol, port.number) == (protocol, number):
                return port
        if self.has_all_ports and protocol.has_ports and number:
            return ServicePort(protocol, number, number)
        return None

    def is_sticky(self, port: ServicePort) -> bool:
        """Whether a client of one of its ports keeps its backend."""
        return self.affinity is Affinity.CLIENT or (port.protocol, port.number) in self.sticky_ports

    @property
    def ips(self) -> tuple[str, ...]:
        """The addresses alone, in their order."""
        return tuple(fixed.address for fixed in self.addresses)

    @property
    def checked_port(self) -> int | None:
        """The port of the backends' health check; None if there is no check, or no such port.

        It is the check's own port, or else the target of the service's first port of that protocol.
        """
        return self.checked_among(self.ports)

    def checked_among(self, ports: Iterable[ServicePort]) -> int | None:
        """As `checked_port`, for a backend that serves these ports."""
        return None if self.health is None else self.health.port_among(ports)


class Backend(Entity, frozen=True, kw_only=True, gc=False):
    """One endpoint of a service, at `port`. New connections are distributed over slots, and a backend has as
    many slots as its weight. It keeps the numbers of its slots, so that a change of one backend moves no
    connections of another. `is_draining`: it keeps its connections and gets no new ones. `declared`: None
    if a user added it.

    Without `port` and `network` it is a backend by address: whatever clients reach at `ips`, at most one of
    each IP version. Such backends may share their addresses if each has a `name`, and may have a `health`
    check in place of the service's. `ports`: it serves only these of the service's ports, at their own
    targets; None: all, at the service's targets.
    """

    kind: ClassVar[str] = "backend"

    service: str
    port: str | None = None
    network: str | None = None
    ips: tuple[str, ...]
    slots: tuple[int, ...]
    is_draining: bool = False
    declared: Declaration | None = None
    ports: tuple[ServicePort, ...] | None = None
    name: str = ""
    health: BackendCheck | None = None

    def __post_init__(self) -> None:
        checks.name(self.service, "service id")
        for address in self.ips:
            checks.address(address)
        if self.port is None:
            self._check_addresses()
        else:
            checks.name(self.port, "port id")
        if self.name:
            checks.name(self.name, "backend")
        if self.port is not None and (self.name or self.health is not None):
            raise Invalid("a port can't have its own name or health check as a backend", "use its address")
        if self.ports:
            _check_unique(self.ports, "a backend")
        if not 1 <= len(self.slots) <= MAX_WEIGHT or not all(0 <= slot < MAX_SLOTS for slot in self.slots):
            raise Invalid(f"backend with weight {len(self.slots)}", f"choose 1 to {MAX_WEIGHT}")

    def _check_addresses(self) -> None:
        """A published port's packets pass no router that would drop such addresses, so no record has one."""
        if not self.ips or len({":" in each for each in self.ips}) != len(self.ips):
            raise Invalid(
                f"backend {self.key!r} needs one address, or one of each IP version", "add each alone"
            )
        for each in map(checks.ip, self.ips):
            is_special = each.is_multicast or each.is_unspecified or each.is_loopback or each.is_link_local
            if is_special or str(each) == "255.255.255.255" or getattr(each, "ipv4_mapped", None):
                raise Invalid(f"no packet is routed to backend {each}", "choose a machine's routable address")

    @property
    def needs_schema(self) -> int:
        """An older agent needs a port, and would send every port of the service to the service's target."""
        return 5 if self.port is None or self.ports is not None else 1

    @property
    def key(self) -> str:
        """Unique in its service: `at`, with its name."""
        return backend_key(self.at, self.name)

    @property
    def at(self) -> str:
        """The id of its port, or its addresses joined by a comma."""
        return self.port or ",".join(self.ips)

    @property
    def id(self) -> str:
        """Unique in the cluster."""
        return f"{self.service}/{self.key}"

    @property
    def place(self) -> tuple[str, str] | None:
        """The ids of its network and its port; None for a backend by address."""
        return None if self.network is None or self.port is None else (self.network, self.port)

    def address(self, version: int) -> str | None:
        """Return its address of that IP version (4 or 6) that the service forwards to."""
        return next((each for each in self.ips if (":" in each) == (version == 6)), None)

    def target(self, port: ServicePort) -> int | None:
        """Return its own port behind a port of its service; None if it does not serve that one."""
        if self.ports is None:
            return port.target
        same = (each for each in self.ports if (each.protocol, each.number) == (port.protocol, port.number))
        return next((each.target for each in same), None)

    def served(self, service: Service) -> tuple[ServicePort, ...]:
        """Return the service's `balanced_ports` that it serves, each with its own target."""
        if self.ports is None:
            return service.balanced_ports
        targets = ((each, self.target(each)) for each in service.ports)
        return tuple(msgspec.structs.replace(each, target=to) for each, to in targets if to is not None)

    def check_in(self, service: Service) -> HealthCheck | None:
        """Return its health check: its own, or its service's."""
        return self.health or service.health

    def checked_port(self, service: Service) -> int | None:
        """As `Service.checked_port`."""
        check = self.check_in(service)
        return None if check is None else check.port_among(self.served(service))

    def checked_addresses(self, service: Service) -> list[str]:
        """Return its address of each IP version that the service has, IPv4 first."""
        versions = sorted({6 if ":" in each else 4 for each in service.ips} or (4, 6))
        return [address for version in versions if (address := self.address(version)) is not None]

    @property
    def weight(self) -> int:
        return len(self.slots)


def backend_key(at: str, name: str) -> str:
    """See `Backend.key`."""
    return f"{at}{NAMED}{name}" if name else at


def passed_over(
    service: Service, taking: Sequence[Backend], is_checked: Callable[[Backend], bool]
) -> set[str]:
    """Return the keys of the backends by address that no host checks, while a checked one can replace them.

    An address may belong to a machine that is stopped, and so has no host. If none is checked, all take
    connections: adding a health check refuses no client.
    """

    def work(backend: Backend) -> tuple[object, ...]:
        ports = ((each.protocol, each.number) for each in backend.served(service))
        return *ports, *(":" in each for each in backend.checked_addresses(service))

    unchecked = {
        each.key: work(each)
        for each in taking
        if each.port is None and each.checked_port(service) is not None and not is_checked(each)
    }
    covered = {work(each) for each in taking if each.key not in unchecked} if unchecked else ()
    return {key for key, own in unchecked.items() if own in covered}


class BackendHealth(Entity, frozen=True, kw_only=True, gc=False):
    """Result of a backend's health check, from the host that checks it. `port` is `Backend.key`.

    A backend without this record counts as healthy, but see `passed_over`.
    """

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
