"""Entries that the agent sends to the resolver: single facts, each under a key, added and removed one by one.

The names are derived from all entries together (name_index.py): several endpoints may share one, and each
client sees only those of its networks.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from plait.model.engines.container_dns import ContainerDns, JoinedNetwork, Upstream
from plait.model.entities import OtherNames
from plait.model.security.domains import covering
from plait.wire.dns import Labels, labels_of, text_of


class EntryKey(NamedTuple):
    """A kind of entry, and which one: a port number, or the id of a network, port or service."""

    kind: str
    id: str


class Restriction(msgspec.Struct, frozen=True, gc=False):
    """The `domains` that a port may resolve, because the security group `group` restricts it.

    `address_sets`: those of its rules with domains, which the agent has to fill again when they change.
    `is_logged`: the agent logs the port's refused names.
    """

    address_sets: frozenset[str]
    group: str
    domains: frozenset[str] = frozenset()
    is_logged: bool = False

    def allows(self, name: Labels) -> bool:
        return not self.domains.isdisjoint(covering(text_of(name)))


class Client(msgspec.Struct, frozen=True, gc=False, tag="client"):
    """The network of the port with an OpenFlow port number. A client there sees the names of its network, and
    of the networks `beside` it, where the same container or machine is.

    `port`, an id, and `restriction` are those of the port by which that container connects to the outside.
    `has_foreign_egress`: see `Port`. `forwards_single_labels`: as Docker does on a bridge, because a stub
    knows the host's /etc/hosts, and a home router its machines.
    """

    network: str
    beside: tuple[str, ...] = ()
    other_names: OtherNames = OtherNames.FORWARD
    restriction: Restriction | None = None
    port: str = ""
    has_foreign_egress: bool = False
    forwards_single_labels: bool = False
    is_guest: bool = False
    """It belongs to a cloud's tenant, who must not learn the names of hosts."""
    own_domains: tuple[str, ...] = ()
    """Further domains, only for the names of its own network, because a tenant chooses them."""
    servers: tuple[str, ...] = ()
    """Its own upstream servers; empty: the host's."""
    joined: tuple[JoinedNetwork, ...] = ()
    """The networks of a container of Docker's."""


class NamedNetwork(msgspec.Struct, frozen=True, tag="network"):
    """A network: its name, project, and prefixes, each with the domain that its endpoints have, if any.

    `joined` are the ids of the other networks that its packets reach. From one that `is_internal`, no
    question goes to other servers. If it `is_asked`, the entries lack endpoints that nobody has asked for.
    One that `is_physical` also has machines that Plait does not know.
    """

    name: str
    project: str
    prefixes: tuple[tuple[str, str | None], ...] = ()
    joined: tuple[str, ...] = ()
    is_internal: bool = False
    is_asked: bool = False
    is_physical: bool = False


class NamedEndpoint(msgspec.Struct, frozen=True, gc=False, tag="endpoint"):
    """An endpoint, and what it is found by; lower-case."""

    network: str
    names: tuple[str, ...]
    ips: tuple[str, ...]
    host: str = ""


class NamedService(msgspec.Struct, frozen=True, tag="service"):
    """A service: its own addresses, those of its living backends, and (protocol, number, name) of its
    ports."""

    network: str
    names: tuple[str, ...]
    ips: tuple[str, ...]
    backends: tuple[str, ...] = ()
    ports: tuple[tuple[str, int, str], ...] = ()


class Sandbox(msgspec.Struct, frozen=True, tag="sandbox"):
    """The network namespace of a container of Docker's. Its queries count for the client at `ofport`, if any.

    `networks`: the ids of Plait's. `joined`, `upstream` and `has_ndots`: see its `ContainerDns`.
    `is_internal`: all its networks are. `is_restricted`: a security group restricts its DNS, or may do so.
    `prefers_docker`: Docker gets outside names, because its queries meet rules that Plait's would pass by.
    """

    ofport: int = 0
    networks: tuple[str, ...] = ()
    joined: tuple[JoinedNetwork, ...] = ()
    upstream: Upstream | None = None
    is_internal: bool = False
    is_restricted: bool = False
    prefers_docker: bool = False
    has_ndots: bool = False

    @property
    def is_inspected(self) -> bool:
        return bool(self.joined)

    @property
    def is_joining(self) -> bool:
        """Whether it has got a further network since its inspection."""
        return self.is_inspected and not {joined.network for joined in self.joined}.issuperset(self.networks)

    def needs_guard(self, default: Upstream) -> bool:
        """Whether Docker could fetch forbidden names for it, past its ports. `default`: that of dockerd."""
        upstream = self.upstream or default
        if upstream is Upstream.DAEMON:  # A restricted container need not be allowed to reach these servers.
            return self.is_restricted
        return (self.is_internal or self.is_restricted) and upstream not in (Upstream.PLAIT, Upstream.OWN)

    def names_for_docker(self, containers: Iterable[ContainerDns]) -> frozenset[bytes] | None:
        """Return the single labels that pass its guard, because Docker answers them itself; None: any.

        `containers` are this host's. Only Docker knows the names of a swarm, and whether an uninspected
        container in an internal network has other networks, too.
        """
        if any(joined.is_of_swarm for joined in self.joined) or not (self.is_inspected or self.is_restricted):
            return None
        own = {joined.id for joined in self.joined}
        ends = (joined for container in containers for joined in container.networks)
        names = {name for joined in ends if joined.id in own or not own for name in joined.names}
        names |= {alias for joined in self.joined for alias, target in joined.links if target in names}
        return frozenset(labels[0] for labels in map(labels_of, names) if labels and len(labels) == 1)


Entry = Client | NamedNetwork | NamedEndpoint | NamedService | ContainerDns | Sandbox

CLIENT, NETWORK, ENDPOINT, SERVICE = "client", "network", "endpoint", "service"
CONTAINER, SANDBOX = "container", "sandbox"
"""The kinds of keys."""


class EntryChange(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """An entry's new value; None: it is gone."""

    kind: str
    id: str
    entry: Entry | None
