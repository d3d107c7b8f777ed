"""The label `plait.http=NAME[:PORT][/PATH],…` of a container, and its options. PORT is the container's own.

With `plait.service` the names are routed to that service. Otherwise each name has an auxiliary service, whose
backends are exactly the containers with that name in their label.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from plait.features.https import faults, holding, site_network, syntax
from plait.features.https.model import (
    HTTP_PORT,
    RESTRICTED,
    BackendProtocol,
    HttpRoute,
    RouteOptions,
    port_of,
)
from plait.fields.table import TRUTHS
from plait.frontends.engines.labels import ContainerSettings, FeatureLabel, Join, ServiceUse, Site, shortened
from plait.intent import Intent, IntentError, NotFound
from plait.intent.label_objects import end_unused
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.health.faults import Fault
from plait.model.security.policy import Protocol
from plait.model.services import Service, ServicePort

MAX_NAMES = 12
"""The names in one label. Each may be two of a port's 32 uses."""
_ITEM = re.compile(
    r"(?P<scheme>https?://)?(?P<host>[^/]*?)(:(?P<port>[0-9]{1,5}))?(?P<path>/.*)?", re.IGNORECASE
)
_LABEL = "plait.http"

T = TypeVar("T")


def _words(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _items(text: str) -> Iterator[re.Match[str]]:
    return filter(None, map(_ITEM.fullmatch, _words(text)))  # Every word matches.


def parse(text: str) -> dict[str, int | None]:
    """Return the host names of a label, each with the container's port if it is given. Raises Invalid."""
    found: dict[str, int | None] = {}
    for item in _items(text):
        name = syntax.route_name(item["host"] + (item["path"] or ""))
        port = int(item["port"]) if item["port"] else None
        checks.in_range(port, 1, 65535, "port")
        if found.setdefault(name, port) != port:
            raise Invalid(f"label plait.http has {name} with two ports", "name it once")
    if not found:
        raise Invalid("label plait.http is empty", "write it like shop.example.com or shop.example.com:8080")
    checks.at_most(MAX_NAMES, found, "host names", "label plait.http")
    return found


def parse_options(labels: Mapping[str, str]) -> RouteOptions:
    """Raises Invalid, also for an empty label, because an unset variable must not open a site."""

    def listed(option: str, read: Callable[[str], str]) -> tuple[str, ...]:
        if (text := labels.get(f"{_LABEL}.{option}")) is not None and not _words(text):
            raise Invalid(f"label {_LABEL}.{option} is empty", "give it a value, or leave it out")
        return tuple(dict.fromkeys(map(read, _words(text or ""))))

    def chosen(option: str, choices: Mapping[str, T], default: str) -> T:
        if (text := labels.get(f"{_LABEL}.{option}", default).strip().lower()) not in choices:
            raise Invalid(
                f"label {_LABEL}.{option} can't be {text[:80]!r}", f"choose one of {', '.join(choices)}"
            )
        return choices[text]

    return RouteOptions(
        allow=listed("allow", syntax.client),
        users=listed("users", syntax.user),
        redirects=listed("redirects", syntax.host_name),
        backend=chosen("backend", {protocol.value: protocol for protocol in BackendProtocol}, "http"),
        sticky=chosen("sticky", TRUTHS, "false"),
        strip=chosen("strip", TRUTHS, "false"),
    )


def container_port(name: str, exposed: Sequence[int]) -> int:
    """Return the port for a name without one: the only one that the image exposes, or 80. Raises Invalid."""
    if len(exposed) > 1 and HTTP_PORT not in exposed:
        raise Invalid(
            f"its image exposes the ports {', '.join(map(str, exposed))}",
            f"choose one, like plait.http={f':{exposed[0]}'.join(syntax.split_name(name))}",
        )
    return exposed[0] if len(exposed) == 1 else HTTP_PORT


def service_port(service: Service, declared: Sequence[ServicePort], port: int | None) -> int:
    """Return the port of `plait.service` that forwards to a container's port. Raises Invalid."""
    own = replace(service, ports=tuple(declared))
    forwarding = (each.number for each in own.ports if (each.protocol, each.target) == (Protocol.TCP, port))
    return port_of(own, next(forwarding, port))


class _HttpLabel(FeatureLabel):
    def warnings(self, text: str, settings: ContainerSettings) -> Iterator[Fault]:
        for item in _items(text):
            if (scheme := (item["scheme"] or "").lower()) == "http://":
                yield faults.SCHEME_HTTP(label=item[0][:80])
            elif scheme and item["port"] and f"{_LABEL}.backend" not in dict(settings.options):
                yield faults.SCHEME_HTTPS(label=item[0][:80])

    def check(self, text: str, settings: ContainerSettings) -> None:
        parse_options(dict(settings.options))
        for name, number in parse(text).items():
            if settings.service is None:
                _own_service(name, number, settings)

    def services(self, text: str, settings: ContainerSettings) -> Sequence[ContainerSettings]:
        parse_options(dict(settings.options))  # With a wrong one, the container joins no site.
        found = []
        for name, number in parse(text).items() if settings.service is None else ():
            with suppress(Invalid):  # `apply` reports it, and serves the other names.
                found.append(_own_service(name, number, settings))
        return found

    def sites(self, text: str, settings: ContainerSettings) -> Iterator[Site]:
        options = parse_options(dict(settings.options))
        targets = {port.number: port.target for port in settings.ports if port.protocol is Protocol.TCP}
        for name, number in parse(text).items():
            port = number or container_port(
                name, settings.exposed if settings.service is None else [*targets]
            )
            target = port if number in targets.values() else targets.get(port, port)
            path = "" if options.strip else syntax.split_name(name)[1]
            yield Site(name, target, path or "/", options.backend.value)

    def uses(self, text: str, settings: ContainerSettings) -> Iterator[ServiceUse]:
        """A container with a wrong option holds its sites, so that a typo opens no path."""
        try:
            options: RouteOptions | None = parse_options(dict(settings.options))
        except Invalid:
            options = None
        with suppress(Invalid):
            for name in parse(text):
                digest = RESTRICTED if options is None else options.digest
                yield ServiceUse(settings.service or _service_name(name), name, digest)
                options = options and replace(options, redirects=())

    async def apply(
        self, intent: Intent, text: str, settings: ContainerSettings, ports: Sequence[Port], join: Join
    ) -> None:
        refusals, options = [], parse_options(dict(settings.options))
        for name, number in parse(text).items():
            try:
                if "/" in name and not options.names_clients:
                    await holding.refuse_early_path(intent, name)
                port, move = await site_network.choose(intent, name, ports)
                service, number = await _join(name, number, settings, port, join)
                if move is not None:
                    await site_network.carry_out(intent, move, service)
                before = await _stopped_route(intent, name)
                route = await intent.http_routes.declare(
                    name, service=service.id, port=number, container=port.id, options=options
                )
                if before is not None and (
                    before.service != route.service or route.held[1:] or route.workloads[1:]
                ):
                    await end_unused(intent, host=port.host or "")
            except (IntentError, Invalid) as error:
                refusals.append(str(error))
            options = replace(options, redirects=())  # They lead to the first name.
        if refusals:
            raise Invalid("; ".join(refusals))

    async def withdraw(self, intent: Intent, port: Port, kept: Collection[str]) -> None:
        if await intent.http_routes.withdraw(port.id, kept):
            await holding.settle(intent, port.host or "")


async def _stopped_route(intent: Intent, name: str) -> HttpRoute | None:
    """Return a site without running containers. A successor ends the hold of removed ones."""
    with suppress(NotFound):
        if (route := await intent.http_routes.get(name)).is_stopped:
            return route
    return None


def _service_name(name: str) -> str:
    """With its dots, the name of a site's own service would hide the public one in its network's DNS."""
    host, path = syntax.split_name(name)
    if not re.fullmatch(r"[a-z0-9/]*", path):
        path = f"//{hashlib.blake2b(path.encode(), digest_size=8).hexdigest()}"
    return shortened(host.replace(".", "_") + path.replace("/", "__"))


def _own_service(name: str, number: int | None, settings: ContainerSettings) -> ContainerSettings:
    return ContainerSettings(
        service=_service_name(name),
        ports=(ServicePort(Protocol.TCP, HTTP_PORT, number or container_port(name, settings.exposed)),),
        health=settings.health,
        is_auxiliary=True,
    )


async def _join(
    name: str, number: int | None, settings: ContainerSettings, port: Port, join: Join
) -> tuple[Service, int]:
    """Make the container a backend, and return the route's service and its port."""
    if settings.service is None:
        return await join(port, _own_service(name, number, settings)), HTTP_PORT
    service = await join(port, settings)
    return service, service_port(service, settings.ports, number)


LABEL = _HttpLabel()
