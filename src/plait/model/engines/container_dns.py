"""What Docker's own resolver knows of a running container of this host. Only this host's view has it."""

from enum import StrEnum

import msgspec


class Upstream(StrEnum):
    """The servers to which Docker sends the names that it does not know."""

    HOST = "host"
    """Those of the host, which Docker may ask from the host's network namespace."""
    PLAIT = "plait"
    """Plait's resolver, through the container's port."""
    DAEMON = "daemon"
    """Others that dockerd has for all containers, and asks from their network namespaces."""
    UNKNOWN = "unknown"
    """dockerd was not found, or its configuration has changed since its start."""
    OWN = "own"
    """Those of the container's `--dns`, which Docker asks from the container's network namespace."""


class JoinedNetwork(msgspec.Struct, frozen=True, omit_defaults=True):
    """A Docker network (`id`, `name`), and a container's lower-case `names` and its `ips` there.

    `network`: the id of Plait's network; "" with another driver. `links`: (alias, container) of `--link`.
    In one that `is_of_swarm`, Docker knows more names than those of this host's containers.
    """

    id: str
    name: str
    network: str = ""
    names: tuple[str, ...] = ()
    ips: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    is_internal: bool = False
    is_of_swarm: bool = False


class ContainerDns(msgspec.Struct, frozen=True, omit_defaults=True, tag="container"):
    """A container, the path of its network namespace, and its networks in the order of a search.

    `upstream` None: that of dockerd. With `has_net_admin` it or a sidecar can change the firewall of its
    namespace. `forwards_inside`: Docker asks the host's DNS servers from that namespace. `has_ndots`: its
    resolver's options in effect set `ndots`; known only if all its networks are internal. `dockerd`: the
    process id of that resolver, which has other ports and rules after a live restore.

    A container of podman has only `servers`: its own, which the resolver asks in place of the host's.
    """

    id: str
    namespace: str
    networks: tuple[JoinedNetwork, ...]
    upstream: Upstream | None = None
    has_net_admin: bool = False
    forwards_inside: bool = False
    servers: tuple[str, ...] = ()
    has_ndots: bool = False
    dockerd: str = ""
