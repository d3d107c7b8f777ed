"""The names that a container of Docker's sees when Plait answers first. A sandbox is its network namespace.

Rule 1: the search is Docker's (`docker_search.py`). Plait's further names come last.
Rule 2: as with Docker, the alias `www.example.com` hides neither `example.com` nor its own TXT records.
Rule 3: Docker answers for other drivers' networks, which may change while no agent runs. Behind a guard it
can't, so the names from the last inspection count.
Source: moby 20.10 to 29, libnetwork/resolver.go (`serveDNS`).
"""

from functools import cached_property
from ipaddress import ip_address
from typing import NamedTuple

from plait.features.dns.resolver.answer_addresses import addresses_in
from plait.features.dns.resolver.entries import Client, Sandbox
from plait.features.dns.resolver.name_index import ForeignName, FoundName, NameIndex, Scope
from plait.features.dns.resolver.network_names import NOTHING
from plait.model.engines.container_dns import Upstream
from plait.model.entities import OtherNames
from plait.wire.dns import Code, Labels, Query, Type

_TYPES_OF_DOCKER = frozenset({Type.A, Type.AAAA, Type.MX})


class Origin(NamedTuple):
    """The path of a sandbox, and the upstream that dockerd had when the sandbox was intercepted."""

    path: str
    default: Upstream


class SandboxScope(Scope):
    """The names of one sandbox. It is valid until any entry changes."""

    max_size_bytes = 65507
    """Its loopback device fragments no datagram."""

    def __init__(self, origin: Origin, index: NameIndex) -> None:
        self.sandbox = sandbox = index.sandboxes.get(origin.path) or Sandbox(is_restricted=True)
        self.client = index.client_entry(sandbox.ofport)
        self.upstream = sandbox.upstream or origin.default
        self.is_guarded = sandbox.needs_guard(origin.default)
        self.knows_all = sandbox.is_inspected and not any(joined.is_of_swarm for joined in sandbox.joined)
        """Whether the entries have all names that Docker has."""
        self._index = index
        first, *others = [id for id in sandbox.networks if id in index.networks] or [""]
        routed = [id for other in others for id in index.networks[other].joined]
        super().__init__(Client(first, (*others, *routed), OtherNames.REFUSE, joined=sandbox.joined), index)

    def find(self, name: Labels) -> FoundName | ForeignName:
        if (match := self._search.find(name)) is not None:
            joined, records = match
            is_ours = joined.network or self.is_guarded
            return FoundName((), records, origin=self._zone) if is_ours else ForeignName()
        found = self._find_further(name)
        is_empty = isinstance(found, FoundName) and not found.zone and found.node in (None, NOTHING)
        return ForeignName(is_near=True) if is_empty else found

    def find_for(self, query: Query) -> FoundName | ForeignName:
        found = self.find(query.labels)
        if isinstance(found, ForeignName) or query.type in _TYPES_OF_DOCKER:
            return found
        return found if found.zone or (found.node and found.node.targets) else ForeignName()

    def is_dockers(self, query: Query) -> bool:
        """Whether Docker has the answer to a query for which `find_for` has none."""
        return query.type in _TYPES_OF_DOCKER and self._search.find(query.labels) is not None

    def may_be_dockers(self, name: Labels) -> bool:
        """Whether a name may be that of a container which the agent has not inspected."""
        ends_with_network = any(own != name for own, _ in self._search.readings(name))
        return not self.knows_all or len(name) == 1 or ends_with_network

    def code_without_servers(self, query: Query) -> Code:
        """Return Docker's code for an unknown name in internal networks.

        With `ndots`, musl first asks for a neighbour with a search domain, and would give up after SERVFAIL.
        """
        if self.sandbox.has_ndots and query.type in (Type.A, Type.AAAA):
            if len(query.labels) == 1:
                return Code.NOERROR
            beginnings = (query.labels[:length] for length in range(1, len(query.labels)))
            if any(isinstance(self.find(name), FoundName) for name in beginnings):
                return Code.NXDOMAIN
        return Code.SERVFAIL if self.sandbox.is_internal else Code.NXDOMAIN

    def passes_guard(self, query: Query) -> bool:
        """Whether Docker may get a query."""
        if not self.is_guarded:
            return True
        if len(query.labels) != 1 or query.type not in (Type.A, Type.AAAA):
            return False
        return self._names_for_docker is None or query.labels[0] in self._names_for_docker

    @cached_property
    def _names_for_docker(self) -> frozenset[bytes] | None:
        return self.sandbox.names_for_docker(self._index.containers())

    def is_one_network(self, *answers: bytes) -> bool:
        """Whether one of Plait's networks has all addresses of these answers."""
        packed = [ip_address(text).packed for answer in answers for text in addresses_in(answer).addresses]
        return any(None not in map(seen.domain_of, packed) for seen in self._all)
