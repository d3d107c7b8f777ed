"""The request for a service."""

import re

import msgspec
from msgspec import UNSET, UnsetType

from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.model.services import Affinity, Check, HealthCheck, Orchestration, Service, ServicePort

MAX_PORTS = 128
"""A client's host has a flow for each port, slot and IP version."""
MAX_ALIASES = 16
TASKS = "tasks."
"""Prefix of a service's name that resolves to all of its endpoints."""

_PORT_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,13}[A-Za-z0-9])?\Z")


class ServiceSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A requested service: `network` and `subnets` by name or id; Plait chooses the fields left out.

    Without `addresses` and `subnets` it gets one address of each IP version that the network has subnets of.
    `is_declared`: its ports and its health check follow the labels of its containers. `is_local`: clients
    inside get only the backends of their own host. `Service` explains the other fields.
    """

    name: str
    network: str
    ports: tuple[ServicePort, ...]
    subnets: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    affinity: Affinity = Affinity.NONE
    health: HealthCheck | None = None
    aliases: tuple[str, ...] = ()
    is_declared: bool = False
    is_auxiliary: bool = False
    is_local: bool = False
    sticky_ports: tuple[tuple[Protocol, int], ...] = ()
    orchestration: Orchestration | None = None
    prefers_local: bool = False
    has_all_ports: bool = False
    shared_names: tuple[str, ...] = ()


class HealthCheckChange(msgspec.Struct, frozen=True, kw_only=True):
    """Requested changes of a health check; UNSET leaves a field as it is."""

    check: Check | UnsetType = UNSET
    port: int | UnsetType | None = UNSET
    path: str | UnsetType = UNSET
    interval_ms: int | UnsetType = UNSET
    timeout_ms: int | UnsetType = UNSET
    rise: int | UnsetType = UNSET
    fall: int | UnsetType = UNSET

    def of(self, before: HealthCheck | None) -> HealthCheck | None:
        """Return `before` with the requested changes. Raises Invalid.

        A shorter interval shortens the timeout, unless one is given; another kind of check begins anew.
        """
        wanted = {field: value for field, value in msgspec.structs.asdict(self).items() if value is not UNSET}
        if not wanted:
            return before
        check = wanted.get("check")
        if check is not None and (before is None or before.check is not check):
            before = HealthCheck(check)
        if before is None:
            raise Invalid("this setting needs a health check", "choose one with --health")
        if "interval_ms" in wanted:
            wanted.setdefault("timeout_ms", min(before.timeout_ms, max(1, wanted["interval_ms"])))
        return msgspec.structs.replace(before, **wanted)


def parse_port(text: str) -> ServicePort:
    """`NUMBER[:TARGET][/PROTOCOL][=NAME]`, like `80:8080/tcp=http`. Raises Invalid."""
    rest, equals, name = text.strip().partition("=")
    numbers, slash, protocol = rest.partition("/")
    number, colon, target = numbers.partition(":")
    unreadable = Invalid(f"port {text!r} can't be read", "write it like 80, 80:8080 or 80:8080/tcp=http")
    if (colon and not target) or (slash and not protocol) or (equals and not name):
        raise unreadable
    if not all(each.isascii() and each.isdigit() and len(each) <= 5 for each in (number, target or number)):
        raise unreadable
    try:
        chosen = spelling.protocol(protocol or "tcp").protocol
    except Invalid:
        raise Invalid(
            f"protocol {protocol!r} of port {text!r} is unknown", "choose tcp, udp or sctp"
        ) from None
    if name and not _PORT_NAME.match(name):
        raise Invalid(
            f"port name {name!r} is no service name", "use 1 to 15 letters, digits and '-' (RFC 6335, 5.1)"
        )
    return ServicePort(chosen, int(number), int(target or number), name)


def parse_health(text: str) -> HealthCheckChange:
    """`tcp`, `udp`, or `http` with the path that is asked for, like `http:/healthz`. Raises Invalid."""
    kind, colon, path = text.strip().partition(":")
    try:
        check = Check(kind.lower())
    except ValueError:
        raise Invalid(f"health check {text!r} is unknown", "choose tcp, http, http:PATH or udp") from None
    if path.startswith("//"):
        beyond = "/" + path[2:].partition("/")[2]
        raise Invalid(
            f"health check {text!r} is a URL",
            f"every backend is probed at its own address, write http:{beyond}",
        )
    if colon and check is not Check.HTTP:
        raise Invalid(f"health check {text!r} has a path, which means nothing for {check}", "choose http")
    return HealthCheckChange(check=check, path=path if colon else UNSET)


def check(service: Service) -> None:
    """Raise Invalid if a service has an impossible setting."""
    label = f"service {service.name!r}"
    if not service.balanced_ports:
        raise Invalid(f"{label} has no port", "give one with --port, like 80:8080/tcp")
    checks.at_most(MAX_PORTS, service.ports, "ports", label)
    checks.at_most(MAX_ALIASES, service.aliases, "aliases", label)
    named = [(port.name.lower(), port.protocol) for port in service.ports if port.name]
    twice = next((name for name, protocol in named if named.count((name, protocol)) > 1), None)
    if twice is not None:
        raise Invalid(f"{label} has two ports called {twice!r}", "choose another name for one")
    for name in (service.name, *service.aliases):
        checks.domain(name)
        if name.lower().startswith(TASKS):
            raise Invalid(f"name {name!r} means all endpoints of a service", f"choose one without {TASKS!r}")
    for version, of_version in ((4, "."), (6, ":")):
        several = [address for address in service.ips if of_version in address]
        if len(several) > 1:
            raise Invalid(
                f"{label} would have {', '.join(several)}", f"one address of IPv{version} is the most"
            )
    if service.health is not None and service.checked_port is None:
        raise Invalid(
            f"{label} has no {service.health.protocol} port that health check {service.health.check} "
            "could probe",
            "name one with --health-port",
        )
