"""HTTP routes, their host names, and the names by which the proxies are known in the store."""

import re
from collections import Counter
from collections.abc import Container, Mapping
from typing import ClassVar

from msgspec.structs import replace

from plait.model import checks, host_uplink
from plait.model.checks import Invalid
from plait.model.domains import punycode
from plait.model.entities import DEFAULT_PROJECT, ProjectObject
from plait.model.policy import Protocol
from plait.model.services import Service

ABILITY = "http routes"
"""An agent without it would delete a container or a service, and leave its routes behind."""
GROUP = "plait-proxy"
"""The security group of the proxies' ports in a project. It denies all incoming traffic."""
PROXY_PROJECT, PROXY_NETWORK = host_uplink.PROJECT, "proxy"
"""The network in which each proxy has its public port. Its ports are the only list of the proxies."""
HTTP_PORT, HTTPS_PORT = 80, 443
MAX_NAME = 239
"""Characters of a host name. The DNS allows 253, but Caddy's file issue_cert_NAME.lock must fit in 255."""
_MAX_LABEL = 63

_LABEL = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
_HOST_NAME = re.compile(rf"({_LABEL}\.)+(?=[a-z]){_LABEL}")
"""RFC 1123, section 2.1: the last label begins with a letter, so no address is a host name."""


class HttpRoute(ProjectObject, frozen=True, kw_only=True, gc=False):
    """Requests for the host name `name` are sent to a service; `port` None: see `port_of`.

    `containers`: the ids of the ports whose labels declare the route. `is_declared`: labels have created it,
    and it is deleted with the last of these ports. `other_ports`: the containers of such a route that ask for
    another port of the service, as a new release does beside the old one.
    """

    kind: ClassVar[str] = "http route"

    id: str
    name: str
    service: str
    project: str = DEFAULT_PROJECT
    port: int | None = None
    containers: tuple[str, ...] = ()
    is_declared: bool = False
    other_ports: tuple[tuple[str, int], ...] = ()

    def __post_init__(self) -> None:
        for each in (self.id, self.service, self.project, *self.containers):
            checks.name(each, "id")
        # No record may have a placeholder or a wildcard for Caddy. Other projects see the id as the name.
        if self.name != self.id and host_name(self.name) != self.name:
            raise Invalid(f"host name {self.name!r} has another spelling: write {host_name(self.name)}")
        for number in (self.port, *dict(self.other_ports).values()):
            checks.in_range(number, 1, 65535, "port")

    @property
    def asked_ports(self) -> dict[str, int | None]:
        """The port of the service that each container asks for."""
        return {**dict.fromkeys(self.containers, self.port), **dict(self.other_ports)}

    def with_containers(self, asked: Mapping[str, int | None]) -> "HttpRoute":
        """Return the route with these `asked_ports`. Its port stays while a container asks for it."""
        port = self.port if not asked or self.port in asked.values() else asked[min(asked)]
        others = tuple((id, each) for id, each in sorted(asked.items()) if each and each != port)
        return replace(self, port=port, containers=tuple(sorted(asked)), other_ports=others)

    def port_among(self, taking: Container[str]) -> int | None:
        """Return the port that most of the containers ask for which are `taking` new connections."""
        counts = Counter(port for id, port in self.asked_ports.items() if id in taking)
        return max((self.port, *counts), key=counts.__getitem__)


def host_name(text: str) -> str:
    """Return the one spelling of a host name: lower-case ASCII without a final dot. Raises Invalid."""
    name = re.sub(r"^https?://", "", text.strip().lower()).removesuffix("/").removesuffix(".")
    shown = f"host name {text[:80]!r}"
    if "/" in name or ":" in name:
        raise Invalid(
            f"{shown} is more than a name: write it like shop.example.com, without a port or a path"
        )
    if name.startswith("*."):
        raise Invalid(f"{shown} is a wildcard, which no HTTP challenge can prove: list each name")
    if not name.isascii():
        name = punycode(name)
    if len(name) > MAX_NAME:
        raise Invalid(f"{shown} has {len(name)} characters: {MAX_NAME} is the most")
    if (longest := max(map(len, name.split(".")))) > _MAX_LABEL:
        raise Invalid(f"{shown} has a part of {longest} characters: {_MAX_LABEL} is the most between dots")
    if not _HOST_NAME.fullmatch(name):
        raise Invalid(f"{shown} can't have a certificate: write a DNS name like shop.example.com")
    return name


def port_of(service: Service, number: int | None) -> int:
    """Return a TCP port of a service: `number`, or else its only one, or else 80. Raises Invalid."""
    numbers = [each.number for each in service.ports if each.protocol is Protocol.TCP]
    chosen = number or (numbers[0] if len(numbers) == 1 else HTTP_PORT)
    if chosen not in numbers:
        remedy = f"choose one of {', '.join(map(str, numbers))}" if numbers else "give it one"
        raise Invalid(f"service {service.name!r} has no TCP port {chosen} for HTTP: {remedy}")
    return chosen
