"""HTTP routes, their options, and the names by which the proxies are known in the store."""

import hashlib
from collections import Counter
from collections.abc import Container, Mapping
from enum import StrEnum
from typing import ClassVar

import msgspec
from msgspec.structs import replace

from plait.features.https import syntax
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT, Entity, ProjectObject
from plait.model.routing import host_uplink
from plait.model.security.policy import Protocol
from plait.model.services import Service, ServicePort

DEVICES_GROUP = "plait-device-sites"
"""The further security group of a proxy's port in a network that has a site for devices."""
GROUP = "plait-proxy"
"""The security group of the proxies' ports in a project. It denies all incoming traffic."""
PROXY_PROJECT, PROXY_NETWORK = host_uplink.PROJECT, "proxy"
"""The network in which each proxy has its public port. Its ports are the only list of the proxies."""
HTTP_PORT, HTTPS_PORT = 80, 443
MAX_CLIENTS, MAX_USERS, MAX_REDIRECTS = 64, 16, 4
MAX_WORKLOADS = 16
"""The entries of `HttpRoute.workloads`. Further containers hold a route by its service alone."""
RESTRICTED = "restricted"
"""The beginning of the digest of restricted options."""


class BackendProtocol(StrEnum):
    """What a proxy speaks with the backends. `GRPC` is HTTP/2 without TLS."""

    HTTP = "http"
    HTTPS = "https"
    GRPC = "grpc"


class RouteOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A client has to be one of `allow`, and to log in as one of `users`, where these are given.

    `redirects`: other host names, which are redirected to the route's. `strip`: backends don't see its path.
    """

    allow: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    redirects: tuple[str, ...] = ()
    backend: BackendProtocol = BackendProtocol.HTTP
    sticky: bool = False
    strip: bool = False

    def __post_init__(self) -> None:
        for texts, parse, most, what in (
            (self.allow, syntax.client, MAX_CLIENTS, "allowed clients"),
            (self.users, syntax.user, MAX_USERS, "users"),
            (self.redirects, syntax.host_name, MAX_REDIRECTS, "redirects"),
        ):
            checks.at_most(most, texts, what, "a route")
            for text in texts:
                if parse(text) != text:
                    raise Invalid(f"{text!r} has another spelling", f"write {parse(text)}")
        if len(set(self.user_names)) < len(self.users):
            raise Invalid(f"the users {', '.join(self.user_names)} repeat a name", "give each one password")

    @property
    def user_names(self) -> list[str]:
        return [user.partition(":")[0] for user in self.users]

    @property
    def limits_clients(self) -> bool:
        return bool(self.allow) and syntax.ALL not in self.allow

    @property
    def is_restricted(self) -> bool:
        return self.limits_clients or bool(self.users)

    @property
    def names_clients(self) -> bool:
        """Whether they say who is admitted, if only by `allow=all`."""
        return bool(self.allow or self.users)

    @property
    def digest(self) -> str:
        """The text by which hosts report a container's options, without its users' hashes."""
        digest = hashlib.blake2b(msgspec.json.encode(self), digest_size=8).hexdigest()
        return f"{RESTRICTED} {digest}" if self.is_restricted else digest

    @property
    def picks_backend(self) -> bool:
        """Whether Caddy picks the backend. The switch sees neither cookies nor the calls in a connection."""
        return self.sticky or self.backend is BackendProtocol.GRPC


PLAIN = RouteOptions()


def deployed_at(workload: str | None, host: str | None) -> str:
    """Return an entry for `HttpRoute.workloads`."""
    return f"{workload or ''}@{host or ''}"


class HttpRoute(ProjectObject, frozen=True, kw_only=True, gc=False):
    """Requests for `name`, which is HOST or HOST/PATH, are sent to a service; `port` None: see `port_of`.

    `containers`: the ids of the ports whose labels declare the route. `is_declared`: labels have created it,
    and it ends after its last container. `other_ports`: the containers of such a route that ask for
    another port of the service, as a new release does beside the old one.

    `own_options`: from a command or a file. `labelled`: the containers that ask for some, the newest last.

    `held`: the options of all its containers, running or not, the newest last. `workloads`: these containers'
    workloads, as WORKLOAD@HOST. Both follow the hosts' reports (`holding.py`). A route without `held` ends
    with its last port. `is_nested`: see `nesting.py`.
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
    own_options: RouteOptions = PLAIN
    labelled: tuple[tuple[str, RouteOptions], ...] = ()
    held: tuple[RouteOptions, ...] = ()
    workloads: tuple[str, ...] = ()
    is_nested: bool = False

    def __post_init__(self) -> None:
        for each in (self.id, self.service, self.project, *self.containers):
            checks.name(each, "id")
        # No record may have a placeholder or a wildcard for Caddy. Other projects see the id as the name.
        if self.name != self.id and (spelt := syntax.route_name(self.name)) != self.name:
            raise Invalid(f"host name {self.name!r} has another spelling", f"write {spelt}")
        for number in (self.port, *dict(self.other_ports).values()):
            checks.in_range(number, 1, 65535, "port")
        if self.host in self.claimed_redirects:
            raise Invalid(
                f"{self.host} would redirect to itself", f"name another host name, like www.{self.host}"
            )

    @property
    def needs_schema(self) -> int:
        """An older proxy, which was down when the route was restricted, would serve it to everybody."""
        return 6 if self.options.is_restricted else 1

    @property
    def host(self) -> str:
        return syntax.split_name(self.name)[0]

    @property
    def asked_options(self) -> list[RouteOptions]:
        """The options that anybody asks for: the route's own first, and then the newest container's."""
        asked = (self.own_options, *(options for _, options in reversed(self.labelled)))
        return [options for options in dict.fromkeys(asked) if options != PLAIN]

    @property
    def running_options(self) -> set[RouteOptions]:
        """The options of the containers that run."""
        labelled = dict(self.labelled)
        return {labelled.get(id, PLAIN) for id in self.containers}

    @property
    def is_stopped(self) -> bool:
        """Whether labels have created it, and none of its containers runs."""
        return self.is_declared and not self.containers

    @property
    def options(self) -> RouteOptions:
        """The options in force. A route is restricted while a container, running or not, asks for it."""
        held = (options for options in reversed(self.held) if options.is_restricted or self.is_stopped)
        return max((*self.asked_options, *held, PLAIN), key=lambda options: options.is_restricted)

    @property
    def claimed_redirects(self) -> set[str]:
        return {host for options in (*self.asked_options, *self.held) for host in options.redirects}

    def with_label(self, container: str, options: RouteOptions) -> "HttpRoute":
        labelled = dict(self.labelled) | {container: options}
        return replace(self, labelled=tuple(item for item in labelled.items() if item[1] != PLAIN))

    def held_by(self, workload: str, options: RouteOptions) -> "HttpRoute":
        """Return the route that a container holds, too. `workload`: see `deployed_at`."""
        held = self.held if options in self.held else (*self.held, options)
        workloads = {*self.workloads, workload} if len(self.workloads) < MAX_WORKLOADS else self.workloads
        return replace(self, held=held, workloads=tuple(sorted(workloads)))

    def is_of(self, workload: str) -> bool:
        """Whether it belongs to a workload: to a Compose service on all hosts, or to a name on its host."""
        name = workload.rpartition("@")[0]
        if "/" in name:
            return any(own.rpartition("@")[0] == name for own in self.workloads)
        return bool(name) and workload in self.workloads

    def nested_since(self, before: "HttpRoute | None") -> "HttpRoute":
        """Return the route with `is_nested` if it is new, or has another name or other options."""
        is_changed = before is None or (before.name, before.options) != (self.name, self.options)
        return replace(self, is_nested=self.is_nested or is_changed)

    @property
    def asked_ports(self) -> dict[str, int | None]:
        """The port of the service that each container asks for."""
        return {**dict.fromkeys(self.containers, self.port), **dict(self.other_ports)}

    def with_containers(self, asked: Mapping[str, int | None]) -> "HttpRoute":
        """Return the route with these `asked_ports`. Its port stays while a container asks for it."""
        port = self.port if not asked or self.port in asked.values() else asked[min(asked)]
        others = tuple((id, each) for id, each in sorted(asked.items()) if each and each != port)
        labelled = tuple(item for item in self.labelled if item[0] in asked)
        return replace(
            self, port=port, containers=tuple(sorted(asked)), other_ports=others, labelled=labelled
        )

    def port_among(self, taking: Container[str]) -> int | None:
        """Return the port that most of the containers ask for which are `taking` new connections."""
        counts = Counter(port for id, port in self.asked_ports.items() if id in taking)
        return max((self.port, *counts), key=counts.__getitem__)


class ProxyReport(Entity, frozen=True, kw_only=True, gc=False):
    """One proxy's checks. `certificates`: the expiry by host name, in seconds since 1970.

    `faults`: by the name of each route that it serves, the code of its fault, or "". `failing`: the routes
    whose visitors get errors. `error_percents`: the recent share of those, for each route that it counts.
    """

    kind: ClassVar[str] = "proxy report"

    host: str
    certificates: dict[str, int] = msgspec.field(default_factory=dict)
    faults: dict[str, str] = msgspec.field(default_factory=dict)
    failing: tuple[str, ...] = ()
    error_percents: dict[str, int] = msgspec.field(default_factory=dict)


def port_of(service: Service, number: int | None) -> int:
    """Return a TCP port of a service: `number`, or else its only one, or else 80. Raises Invalid."""
    numbers = [each.number for each in service.ports if each.protocol is Protocol.TCP]
    chosen = number or (numbers[0] if len(numbers) == 1 else HTTP_PORT)
    if chosen not in numbers:
        remedy = f"choose one of {', '.join(map(str, numbers))}" if numbers else "give it one"
        raise Invalid(f"service {service.name!r} has no TCP port {chosen} for HTTP", remedy)
    return chosen


def tcp_port(service: Service, number: int) -> ServicePort:
    """Return the port that `port_of` has chosen."""
    return next(port for port in service.ports if (port.protocol, port.number) == (Protocol.TCP, number))
