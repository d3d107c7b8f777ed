"""Containers: the ports that a name means, and the port by which a container connects to the outside.

    a port's id, port:NAME   that port
    NAME, container:NAME     all ports of all containers with that name, or of that service of a swarm
    PROJECT/SERVICE          all ports of all containers of that service of Compose
    NAME@HOST                of these, the ports on one host

A port that is not named after a container keeps its name to itself, even if a container has that name, too.
So does a device, whose name means its ports in all its networks.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from enum import IntEnum

from plait.model.entities import Network, Port, Subnet
from plait.model.routing.routers import Router

PORT, CONTAINER = "port:", "container:"
_PROVISIONAL = re.compile(r"docker-[0-9a-f]{8,}")


def container_key(port: Port) -> tuple[str | None, str]:
    """Return a value that the ports of one network namespace share, and no others."""
    return port.host, port.stack or port.id


def by_container(ports: Iterable[Port]) -> list[list[Port]]:
    """Return the ports of each container, in their order. Any other port is alone."""
    together = defaultdict(list)
    for port in ports:
        together[container_key(port)].append(port)
    return list(together.values())


def _names(port: Port) -> set[str]:
    if (own := port.container_name) is None:
        return {port.of_device} if port.of_device else set()
    # If a load balancer has the container's name, the port is named after the container's next alias.
    return {own, port.workload or own, port.name if port.name in port.aliases[:1] else own}


def listed_name(port: Port) -> str:
    """Return a port's name; CONTAINER@HOST if a namesake on another host has left it the provisional one."""
    is_provisional = port.name.startswith("docker-") and port.container_name not in (None, port.name)
    return f"{port.container_name}@{port.host}" if is_provisional else port.name


def lasting_name(port: Port) -> str:
    """As `listed_name`, but also without the provisional name of a container that is not inspected yet."""
    is_unnamed = _PROVISIONAL.fullmatch(port.name) and port.container_name in (None, port.name)
    return f"new-container@{port.host}" if is_unnamed else listed_name(port)


def names_container(name: str, port: Port) -> bool:
    """Whether a name is that of a port's container, or of the container's service."""
    return name in _names(port)


class ContainerIndex:
    """The containers among the ports of one project, by their names."""

    def __init__(self, ports: Iterable[Port]) -> None:
        self._ports = defaultdict[str, list[Port]](list)
        for own in by_container(each for each in ports if each.stack or each.workload):
            for name in set[str]().union(*map(_names, own)):
                self._ports[name] += own

    def ports(self, ref: str) -> list[Port]:
        """Return the ports of the containers `ref`, if there are any; a port of that name first."""
        name, at, host = ref.removeprefix(CONTAINER).partition("@")
        named = self._ports.get(name, ())
        is_device = any(each.of_device == ref for each in named)
        found = (
            each for each in named if bool(each.of_device) == is_device and (not at or each.host == host)
        )
        return sorted(
            found, key=lambda each: (each.name != name, each.shown_name, each.host or "", each.name)
        )


class Egress(IntEnum):
    """A network's access to the outside. A container's default route is in a network with the lowest."""

    BY_GATEWAY = 0
    UNKNOWN = 1
    INTERNAL = 2


def takes_default_route(port: Port, egress: Egress, other: Port, of_other: Egress) -> bool:
    """Whether a container's default route is at `port` rather than at its `other` one.

    Docker has an order of its own. podman and CNI prefer the only network with egress.
    """
    if port.is_secondary or egress is Egress.INTERNAL:
        return False
    return other.is_secondary or (egress is Egress.BY_GATEWAY and of_other is not Egress.BY_GATEWAY)


def egress_of(network: Network, subnets: Iterable[Subnet], routers: Iterable[Router]) -> Egress:
    """Return the access of a network with these subnets and routers."""
    if network.is_internal:
        return Egress.INTERNAL
    is_routed = any(each.gateway is not None for each in routers)
    has_own_gateway = network.physical is not None and any(each.gateway for each in subnets)
    return Egress.BY_GATEWAY if is_routed or has_own_gateway else Egress.UNKNOWN
