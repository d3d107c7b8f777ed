"""The label `plait.http=NAME[:PORT],…` of a container. PORT is the container's own.

With `plait.service` the names are routed to that service. Otherwise each name has an auxiliary service, whose
backends are exactly the containers with that name in their label.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from msgspec.structs import replace

from plait.features.https.model import HTTP_PORT, host_name, port_of
from plait.frontends.engines.labels import ContainerSettings, FeatureLabel, Join
from plait.frontends.engines.serving import shortened
from plait.intent import Intent, IntentError, NotFound
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.policy import Protocol
from plait.model.services import Service, ServicePort

MAX_NAMES = 12
"""The names in one label. Each may be two of a port's 32 uses."""


def parse(text: str) -> dict[str, int | None]:
    """Return the host names of a label, each with the container's port if it is given. Raises Invalid."""
    found: dict[str, int | None] = {}
    for item in text.replace(",", " ").split():
        written, _, digits = item.removesuffix("/").rpartition(":")
        has_port = digits.isascii() and digits.isdecimal() and len(digits) <= 5 and bool(written)
        name, port = (host_name(written), int(digits)) if has_port else (host_name(item), None)
        checks.in_range(port, 1, 65535, "port")
        if found.setdefault(name, port) != port:
            raise Invalid(f"label plait.http has {name} with two ports: name it once")
    if not found:
        raise Invalid("label plait.http is empty: write it like shop.example.com or shop.example.com:8080")
    checks.at_most(MAX_NAMES, found, "host names", "label plait.http")
    return found


def container_port(name: str, exposed: Sequence[int]) -> int:
    """Return the port for a name without one: the only one that the image exposes, or 80. Raises Invalid."""
    if len(exposed) > 1 and HTTP_PORT not in exposed:
        raise Invalid(
            f"its image exposes the ports {', '.join(map(str, exposed))}: "
            f"choose one, like plait.http={name}:{exposed[0]}"
        )
    return exposed[0] if len(exposed) == 1 else HTTP_PORT


def service_port(service: Service, declared: Sequence[ServicePort], port: int | None) -> int:
    """Return the port of `plait.service` that forwards to a container's port. Raises Invalid."""
    own = replace(service, ports=tuple(declared))
    forwarding = (each.number for each in own.ports if (each.protocol, each.target) == (Protocol.TCP, port))
    return port_of(own, next(forwarding, port))


class _HttpLabel(FeatureLabel):
    def services(self, text: str, settings: ContainerSettings) -> Sequence[ContainerSettings]:
        found = []
        for name, number in parse(text).items() if settings.service is None else ():
            with suppress(Invalid):  # `apply` reports it, and serves the other names.
                found.append(_own_service(name, number, settings))
        return found

    async def apply(
        self, intent: Intent, text: str, settings: ContainerSettings, ports: Sequence[Port], join: Join
    ) -> None:
        refusals = []
        for name, number in parse(text).items():
            try:
                await _route(intent, name, number, settings, await _port_for(intent, name, ports), join)
            except (IntentError, Invalid) as error:
                refusals.append(str(error))
        if refusals:
            raise Invalid("; ".join(refusals))

    async def withdraw(self, intent: Intent, port: Port, kept: Collection[str]) -> None:
        await intent.http_routes.withdraw(port.id, kept)


async def _port_for(intent: Intent, name: str, ports: Sequence[Port]) -> Port:
    """Return a container's port in the network that serves a name already, or else its first."""
    if len(ports) > 1:
        with suppress(NotFound):
            service = await intent.services.get((await intent.http_routes.get(name)).service)
            return next((each for each in ports if each.network == service.network), ports[0])
    return ports[0]


def _own_service(name: str, number: int | None, settings: ContainerSettings) -> ContainerSettings:
    return ContainerSettings(
        # With its dots, the service's name would hide the public one in its network's DNS.
        service=shortened(name.replace(".", "_")),
        ports=(ServicePort(Protocol.TCP, HTTP_PORT, number or container_port(name, settings.exposed)),),
        health=settings.health,
        is_auxiliary=True,
    )


async def _route(
    intent: Intent, name: str, number: int | None, settings: ContainerSettings, port: Port, join: Join
) -> None:
    if settings.service is None:
        service, number = await join(port, _own_service(name, number, settings)), HTTP_PORT
    else:
        service = await join(port, settings)
        number = service_port(service, settings.ports, number)
    await intent.http_routes.declare(name, service=service.id, port=number, container=port.id)


LABEL = _HttpLabel()
