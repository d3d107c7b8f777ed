"""All entries together, and what a network's endpoints see of them.

Names of a network, for endpoints of its own and of networks that are joined with it, and for containers that
are in it and ask by way of another one:

    NAME.plait.internal             in the own network, else in one that is joined with it
    NAME.NETWORK.plait.internal     in that network
    NAME.HOST.plait.internal        on that host, but not for a cloud's guests
    NAME.DOMAIN                     the same, where a subnet has a domain of its own
    NAME.NETWORK.DOMAIN
    NAME, NAME.NETWORK              without anything behind

Rule 1: what is in the own network comes first, then what is in networks of the same project, by id.
Rule 2: networks of other projects are seen by their full names in our zone alone, and by single labels: what
another tenant calls its network or its domain must not stand before `example.com` here.
Rule 3: below our zone nobody else knows anything, nor of the addresses of these networks: what is not found
there does not exist. A subnet's domain may have other names elsewhere, and a physical network other machines;
they are asked for there.
Rule 4: for a container of Docker's, the names of `docker_search.py` come before all of these.

A container's networks are known by its network namespace, because Docker's container ids come too late, and
merging the networks would show their names to all endpoints in them.
"""

import re
from collections.abc import Iterable
from ipaddress import ip_address, ip_network

import msgspec

from plait.features.dns.resolver.docker_search import DockerSearch
from plait.features.dns.resolver.entries import (
    CLIENT,
    NETWORK,
    Client,
    Entry,
    EntryChange,
    EntryKey,
    NamedEndpoint,
    NamedNetwork,
    NamedService,
    Sandbox,
)
from plait.features.dns.resolver.network_names import NOTHING, TASKS, NameRecords, NameTable
from plait.model.engines.container_dns import ContainerDns
from plait.model.networks.lookups import LookupKind, Question
from plait.wire.dns import MAX_SIZE_BYTES, Labels, Query, labels_of

PLAIN_NAME = re.compile(r"[a-z0-9_.-]{1,253}")
"""The names that an endpoint may have, in lower case."""

_V4, _V6 = (b"in-addr", b"arpa"), (b"ip6", b"arpa")
_DIGITS = {b"%x" % number: number for number in range(16)}
_BYTES = {b"%d" % number: number for number in range(256)}


class FoundName(msgspec.Struct, frozen=True):
    """The result for a name: `node` (None: it does not exist), or for an address its names (`pointers`).

    `zone` is our domain at the end of the name; `origin` the domain that completes a service's relative name.
    """

    zone: Labels
    node: NameRecords | None = None
    pointers: tuple[Labels, ...] = ()
    origin: Labels = ()


class ForeignName(msgspec.Struct, frozen=True):
    """The name is not ours. `is_near`: it may become ours soon, so a negative answer must expire quickly."""

    is_near: bool = False


class Scope:
    """The names that endpoints see which are in the same networks. It is valid until one of them changes.

    `is_internal`: all their networks are internal; then no upstream server is asked. `answers` is a cache for
    callers: it is dropped with every name that changes.
    """

    max_size_bytes = MAX_SIZE_BYTES
    """The limit of an answer by UDP."""

    def __init__(self, client: Client, index: "NameIndex") -> None:
        own = index.networks.get(client.network, _NO_NETWORK)
        others = [index.seen(id) for id in index.other_networks(client) if id in index.networks]
        near = [index.seen(client.network), *(seen for seen in others if seen.project == own.project)]
        self.answers: dict[object, object] = {}
        self.networks = (client.network, *index.other_networks(client))
        beside = [index.networks[id] for id in client.beside if id in index.networks]
        self.is_internal = not client.has_foreign_egress and all(each.is_internal for each in (own, *beside))
        self.other_names = client.other_names
        self.forwards_single_labels = client.forwards_single_labels
        self._zone = index.zone
        self._search = DockerSearch(client.joined, index.table)
        self._is_guest = client.is_guest
        self._near = near
        self._all = [*near, *(seen for seen in others if seen.project != own.project)]
        self.is_asked = any(seen.is_asked for seen in self._all)
        domains = {domain for seen in near for domain in seen.domains}
        # The longer domain first, because it is more specific.
        self._domains = [
            (domain, near if domain in near[0].domains else [seen for seen in near if domain in seen.domains])
            for domain in sorted(domains, key=len, reverse=True)
        ]
        self._domains += [(domain, near[:1]) for domain in map(labels_of, client.own_domains) if domain]

    def find(self, name: Labels) -> FoundName | ForeignName:
        """Look up a name, given as lower-case labels."""
        if (match := self._search.find(name)) is not None:
            return FoundName((), match[1], origin=self._zone)
        return self._find_further(name)

    def _find_further(self, name: Labels) -> FoundName | ForeignName:
        is_near = False
        for domain, networks in self._domains:
            if name[-len(domain) :] == domain:
                is_near = True
                if (node := _find(networks, name[: -len(domain)])) is not None:
                    return FoundName(domain, node, origin=domain)
        if name[-len(self._zone) :] == self._zone:
            return self._find_in_zone(name[: -len(self._zone)])
        if (address := address_of(name)) is not None:
            return self._find_address(name, address) or ForeignName()
        if name and (node := self._find_bare(name)) is not None:
            return FoundName((), node, origin=self._zone)
        if len(name) == 1:
            # Public servers don't know single labels, and their negative answer would be cached for a day.
            return FoundName((), None)
        return ForeignName(is_near)

    def find_for(self, query: Query) -> FoundName | ForeignName:
        """Look up the name of a query."""
        return self.find(query.labels)

    def questions(self, name: Labels) -> set[Question]:
        """Return the questions for all unknown endpoints that `find` might return for a name."""
        if (address := address_of(name)) is not None:
            asked = (seen for seen in self._all if seen.is_asked and seen.domain_of(address) is not None)
            return {Question(seen.id, LookupKind.ADDRESS, str(ip_address(address))) for seen in asked}
        ends = (self._zone, *(domain for domain, _ in self._domains))
        relative = {name[: -len(end)] for end in ends if name[-len(end) :] == end}
        if name[-len(self._zone) :] != self._zone:
            relative.update(own for own, _ in self._search.readings(name))
        elif len(name) > len(self._zone) + 1:
            relative.add(name[:1])  # The rest may be a host.
        relative |= {labels[1:] for labels in relative if labels[:1] == (TASKS,)}
        return {
            Question(seen.id, LookupKind.NAME, text)
            for seen in self._all
            # The backends of a service may be in other networks.
            if seen.is_asked or name[:1] == (TASKS,)
            for labels in relative
            for own in (labels, labels[: -len(seen.name)] if labels[-len(seen.name) :] == seen.name else ())
            if PLAIN_NAME.fullmatch(text := b".".join(own).decode("latin-1"))
        }

    def _find_bare(self, name: Labels) -> NameRecords | None:
        if (node := _find(self._near, name)) is not None or len(name) > 1:
            return node
        return next((node for seen in self._all if (node := seen.table.find(name)) is not None), None)

    def _find_in_zone(self, name: Labels) -> FoundName:
        node = _find(self._all, name) if name else NOTHING
        if node is None and len(name) > 1 and not self._is_guest:
            node = next(filter(None, (seen.table.find_on_host(name) for seen in self._all)), None)
        return FoundName(self._zone, node, origin=self._zone)

    def _find_address(self, name: Labels, address: bytes) -> FoundName | None:
        if (of_docker := self._search.name_of(address)) is not None:
            return FoundName(name[-2:], NOTHING, (of_docker,))
        if self._is_guest and ip_address(address).is_loopback:
            return FoundName(name[-2:])  # A stub resolver would answer with its host's name.
        for seen in self._all:
            if (domain := seen.domain_of(address)) is not None:
                is_near = seen in self._near
                behind = domain if domain and is_near else (*seen.name, *self._zone)
                names = seen.table.names_of(address)
                if seen.is_physical and not names:
                    return None
                return FoundName(
                    name[-2:], NOTHING if names else None, tuple((*each, *behind) for each in names)
                )
        return None


class _VisibleNetwork:
    """A network as another one sees it."""

    def __init__(self, id: str, network: NamedNetwork, table: NameTable) -> None:
        self.id = id
        self.is_asked = network.is_asked
        self.is_physical = network.is_physical
        self.table = table
        self.project = network.project
        self.name = labels_of(network.name) or ()
        self._prefixes = [
            (ip_network(prefix), labels_of(domain) or () if domain else ())
            for prefix, domain in network.prefixes
        ]
        self.domains = {domain for _, domain in self._prefixes if domain}

    def domain_of(self, address: bytes) -> Labels | None:
        """The domain of the subnet that has an address, () if it has none; None: no subnet has it."""
        wanted = ip_address(address)
        return next((domain for prefix, domain in self._prefixes if wanted in prefix), None)


class NameIndex:
    """The index of all DNS names of this host's networks. `zone` is the suffix of every name."""

    def __init__(self, zone: str) -> None:
        self.zone = labels_of(zone) or ()
        self.networks: dict[str, NamedNetwork] = {}
        self.sandboxes: dict[str, Sandbox] = {}
        self._entries: dict[EntryKey, Entry] = {}
        self._tables: dict[str, NameTable] = {}
        self._shared: dict[int, Client] = {}
        """By port number, the part of a client that decides on its scope, which many clients share."""
        self._scopes: dict[Client, Scope] = {}
        self._seen: dict[str, _VisibleNetwork] = {}
        self._seen_by: dict[str, set[Client]] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def apply(self, changes: Iterable[EntryChange]) -> None:
        """Apply changes and drop the scopes that they affect."""
        for change in changes:
            key = EntryKey(change.kind, change.id)
            before = self._entries.pop(key, None)
            if change.entry is not None:
                self._entries[key] = change.entry
            if before != change.entry:
                self._changed(key, before, change.entry)

    def replace(self, entries: Iterable[EntryChange]) -> None:
        """Replace all entries."""
        entries = list(entries)
        stay = {EntryKey(each.kind, each.id) for each in entries}
        self.apply(EntryChange(kind, id, None) for kind, id in self._entries.keys() - stay)
        self.apply(entries)

    def client(self, ofport: int) -> Scope | None:
        """Return the names that the endpoint at a port sees; None if the port has no known endpoint."""
        client = self._shared.get(ofport)
        if client is None or client.network not in self.networks:
            return None
        scope = self._scopes.get(client)
        if scope is None:
            scope = self._scopes[client] = Scope(client, self)
            for network in scope.networks:
                self._seen_by.setdefault(network, set()).add(client)
        return scope

    def client_entry(self, ofport: int) -> Client | None:
        """Return the entry of the endpoint at a port."""
        client = self._entries.get(EntryKey(CLIENT, str(ofport)))
        return client if isinstance(client, Client) else None

    def other_networks(self, client: Client) -> tuple[str, ...]:
        """The ids of the other networks that a client finds names of: its own first."""
        return tuple(dict.fromkeys((*client.beside, *self.networks.get(client.network, _NO_NETWORK).joined)))

    def clients(self) -> set[int]:
        """Return the port numbers with a known client."""
        return set(self._shared)

    def containers(self) -> Iterable[ContainerDns]:
        """Return the inspected containers of this host."""
        return (entry for entry in self._entries.values() if isinstance(entry, ContainerDns))

    def table(self, network: str) -> NameTable:
        """Return the names in a network of Plait's, or those of this host in one of Docker's."""
        return self._tables.get(network, _NO_NAMES)

    def seen(self, network: str) -> "_VisibleNetwork":
        """A network as it is seen."""
        if network not in self._seen:
            named = self.networks.get(network, _NO_NETWORK)
            self._seen[network] = _VisibleNetwork(network, named, self.table(network))
        return self._seen[network]

    def _changed(self, key: EntryKey, before: Entry | None, after: Entry | None) -> None:
        if isinstance(after, Client):
            self._shared[int(key.id)] = msgspec.structs.replace(after, restriction=None, port="")
        elif isinstance(before, Client):
            del self._shared[int(key.id)]
        if key.kind == NETWORK:
            self.networks.pop(key.id, None)
            if isinstance(after, NamedNetwork):
                self.networks[key.id] = after
            self._forget_scopes(key.id)
        if isinstance(after, Sandbox):
            self.sandboxes[key.id] = after
        elif isinstance(before, Sandbox):
            del self.sandboxes[key.id]
        for named in _named(before):
            table = self.table(named.network)
            table.remove(key, named)
            self._forget_answers(named.network)
            if not table:
                self._tables.pop(named.network, None)
                self._forget_scopes(named.network)
        for named in _named(after):
            if named.network not in self._tables:
                self._tables[named.network] = NameTable()
                self._forget_scopes(named.network)
            self._tables[named.network].add(key, named)
            self._forget_answers(named.network)

    def _forget_answers(self, network: str) -> None:
        for other in self._seen_by.get(network, ()):
            if (scope := self._scopes.get(other)) is not None:
                scope.answers.clear()

    def _forget_scopes(self, network: str) -> None:
        self._seen.pop(network, None)
        for client in self._seen_by.get(network, set()).copy():
            for each in self._scopes.pop(client).networks:
                self._seen_by[each].discard(client)
                if not self._seen_by[each]:
                    del self._seen_by[each]


_NO_NAMES = NameTable()
_NO_NETWORK = NamedNetwork("", "")


def _named(entry: Entry | None) -> list[NamedEndpoint | NamedService]:
    if isinstance(entry, ContainerDns):
        return [
            NamedEndpoint(joined.id, joined.names, joined.ips) for joined in entry.networks if joined.names
        ]
    return [entry] if isinstance(entry, NamedEndpoint | NamedService) else []


def _find(networks: Iterable[_VisibleNetwork], name: Labels) -> NameRecords | None:
    """`NAME` or `NAME.NETWORK` in the first of the networks where it is one; None: nowhere."""
    for seen in networks:
        if (node := seen.table.find(name)) is not None:
            return node
        if seen.name and name[-len(seen.name) :] == seen.name:
            own = name[: -len(seen.name)]
            if (node := seen.table.find(own) if own else NOTHING) is not None:
                return node
    return None


def address_of(name: Labels) -> bytes | None:
    """The packed address that a name stands for, lower-case labels; None if it stands for none.

    Such names are `4.3.2.10.in-addr.arpa` (RFC 1035, 3.5) and `…0.8.b.d.0.1.0.0.2.ip6.arpa` (RFC 3596, 2.5).
    """
    if name[-2:] == _V4 and len(name) == 6:
        parts = [_BYTES.get(label) for label in reversed(name[:-2])]
        return bytes(each for each in parts if each is not None) if None not in parts else None
    if name[-2:] == _V6 and len(name) == 34:
        digits = [_DIGITS.get(label) for label in reversed(name[:-2])]
        known = [each for each in digits if each is not None]
        if len(known) < len(digits):
            return None
        return bytes(high << 4 | low for high, low in zip(known[::2], known[1::2], strict=True))
    return None
