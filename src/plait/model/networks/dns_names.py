"""DNS names of endpoints and services in lower case (RFC 4343).

The addresses resolve to the first name, which gethostbyaddr(3) returns.
"""

import re
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from plait.model.entities import INDEXED_ALIASES, MORE_ALIASES, Port
from plait.model.services import Service

_UNTIL_NAMED = re.compile(r"docker-[0-9a-f]{12}\Z")
"""The name of a container's port until the container's name is known, or if another port has that."""
_OF_TASK = re.compile(r".+\.[0-9a-z]{25}\Z")
"""The name of a swarm's task."""


def names_of_port(port: Port) -> tuple[str, ...]:
    """Return a port's name unless that is its id, its hostname and its aliases; each once."""
    names = [port.name] if port.name != port.id else []
    if port.hostname is None and not port.aliases:
        return tuple(map(str.lower, names))
    names += [port.hostname] if port.hostname is not None else []
    # A guest's port is named by its id in the cloud, and only one port of a project has a container's name.
    first = port.container_name if port.tenant is None else port.hostname
    return _ordered((*names, *port.aliases), first=first or port.name)


def has_former_name(before: Port, aliases: Collection[str]) -> bool:
    """Whether a port's name is one that its container loses with these aliases, and that must not resolve."""
    return before.name in before.aliases and before.name not in aliases


def indexed_names(port: Port) -> tuple[str, ...]:
    """Return the names by which the store finds a port."""
    if len(port.aliases) > INDEXED_ALIASES:
        port = replace(port, aliases=(*port.aliases[:INDEXED_ALIASES], MORE_ALIASES))
    return names_of_port(port)


def has_name(port: Port, name: str) -> bool:
    """Whether a port that the store lists for a name has it."""
    return name == port.name or name in names_of_port(port)


def is_of_task(port: Port) -> bool:
    """Whether a port has the name of a swarm's task."""
    return any(map(_OF_TASK.match, port.aliases))


def names_of_service(service: Service) -> tuple[str, ...]:
    """Return a service's name, then its aliases; each once."""
    return _ordered((service.name, *service.aliases), first=service.name)


def _ordered(names: Iterable[str], *, first: str) -> tuple[str, ...]:
    """The others are sorted, so that the order follows from the names alone."""
    own = first.lower()
    lower = {name.lower() for name in names}
    return tuple(sorted(lower, key=lambda name: (_UNTIL_NAMED.match(name) is not None, name != own, name)))
