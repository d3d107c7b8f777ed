"""The containers that depend on the ports in `docker ps`, which Docker shows only for its own drivers. Pure.

`docs/design/traefik.md` says why Plait can't make Docker show them.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from plait.docker.adoption.checks import bindings
from plait.docker.adoption.facts import Server
from plait.docker.adoption.plan import Finding
from plait.docker.traefik.constraints import Constraints
from plait.docker.traefik.routes import refusals
from plait.frontends.engines import options
from plait.frontends.engines.labels import TRAEFIK
from plait.model.checks import Invalid
from plait.model.engines import traefik
from plait.model.engines.docker import NetworkDefinition
from plait.model.messages import Message, remedy_of
from plait.net.docker.containers import Container

_NOT_BY_DEFAULT = re.compile(r"providers.docker.exposedbydefault=(false|f|0)$", re.IGNORECASE)
_CONSTRAINTS = re.compile(r"providers.docker.constraints=(.*)", re.IGNORECASE | re.DOTALL)


class Need(NamedTuple):
    """A container's dependence on Docker's list. `is_certain`: a labelled route depends on it."""

    container: str
    problem: str
    remedy: str
    is_certain: bool = False


def findings(server: Server, network: NetworkDefinition) -> Iterator[Finding]:
    """Yield what ends when a network becomes Plait's. Only a route that works now is an obstacle."""
    members = [(container, _shown_ports(container)) for container in server.members(network.name)]
    for need in _needs(server.containers, network, members):
        yield Invalid(need.problem, need.remedy) if need.is_certain else Message(need.problem, need.remedy)


def unmet(containers: Sequence[Container], network: NetworkDefinition) -> Iterator[Need]:
    """Yield what running containers lack in an adopted network. A bridge beside it may show their ports."""
    running = [container for container in containers if container.has_process]
    members = [
        (container, container.exposed_tcp_ports)
        for container in running
        if network.name in container.networks and not _shown_ports(container)
    ]
    return _needs(running, network, members)


def _needs(
    containers: Sequence[Container],
    network: NetworkDefinition,
    members: Sequence[tuple[Container, Sequence[int]]],
) -> Iterator[Need]:
    """`members`: each with the ports that Docker shows only on a bridge."""
    members = [(container, ports) for container, ports in members if ports]
    if not members or network.is_internal or options.read(network.options).has_docker_gateway:
        return
    for container, _ in members:
        if any(not number.isdecimal() or not int(number) for _, _, number in bindings(container)):
            problem = f"'docker port' will not show the random host ports of container {container.name!r}"
            yield Need(
                container.name, problem, "'plait published list' does, or adopt it with --docker-gateway"
            )
    for reader in containers:
        if _is_traefik(reader):
            for container, ports in members:
                yield from _of_route(container, ports, reader)
        elif reader.has_dockers_socket:
            problem = (
                f"container {reader.name!r} uses Docker's socket, which will show no ports of containers"
            )
            yield Need(reader.name, problem, "if it is a proxy, name their ports in its settings")


def _shown_ports(container: Container) -> list[int]:
    """Return the container's ports that Docker shows, or would show after its start."""
    ports = container.network_settings.ports if container.has_process else container.config.exposed_ports
    return [int(number) for port in ports or () if (number := port.partition("/")[0]).isdecimal()]


def _is_traefik(container: Container) -> bool:
    """The image `traefik/whoami` is none."""
    names = container.config.image, container.path
    return any(re.search(r"(^|/)traefik($|[:@])", name) for name in names)


def _of_route(container: Container, ports: Sequence[int], proxy: Container) -> Iterator[Need]:
    """Yield the loss of a container's routes, if Traefik's Docker provider takes their port from Docker."""
    settings = *(proxy.args or ()), *(proxy.config.env or ())
    is_enabled = traefik.is_enabled(container.labels)
    is_neighbour = not proxy.networks.keys().isdisjoint(container.networks)
    if not (is_neighbour or "host" in proxy.networks) or (
        is_enabled and is_neighbour and TRAEFIK in proxy.labels
    ):
        return
    if not is_enabled and (
        traefik.option(container.labels, "enable") or any(map(_NOT_BY_DEFAULT.search, settings))
    ):
        return
    for constraints in filter(None, map(_CONSTRAINTS.search, settings)):
        with suppress(Invalid):
            if not Constraints(constraints[1]).admit(container.labels):
                return
    labels = traefik.TraefikLabels.of(container.name, container.labels, ports)
    known = set(map(str, refusals(labels)))
    for error in (error for error in refusals(replace(labels, port=None)) if str(error) not in known):
        is_certain = bool(labels.labels) and container.has_process and proxy.has_process
        problem = (
            f"Traefik {'would lose its routes' if is_certain else 'will have no route'} to container "
            f"{container.name!r}, because Docker will not show its port"
        )
        other = "traefik.enable=true" if TRAEFIK in proxy.labels else f"set up {TRAEFIK} for {proxy.name!r}"
        remedy = f"{remedy_of(error)}={labels.port}, or {other} (docs/how-to/traefik.md)"
        if is_certain:
            yield Need(container.name, problem, remedy, is_certain=True)
        elif labels.labels or container is not proxy:
            yield Need(container.name, problem, f"if it needs one, {remedy}")
