"""The names of one network: name -> addresses and ports of services; address -> names.

A name here is relative: `web`, `tasks.web`, `_http._tcp.web`. The table stores the owners of each name, so
that removing one owner leaves the others' records.
"""

from collections.abc import Iterator

import msgspec

from plait.features.dns.resolver.entries import EntryKey, NamedEndpoint, NamedService
from plait.model import checks
from plait.wire.dns import Labels, labels_of

TASKS = b"tasks"
"""Before a service's name: the addresses of its living backends. Before another label: those of that name."""


class SrvTarget(msgspec.Struct, frozen=True, gc=False):
    """Where a port of a service is: its number, and the service's relative name and addresses."""

    number: int
    name: Labels
    v4: tuple[bytes, ...]
    v6: tuple[bytes, ...]


class NameRecords(msgspec.Struct, frozen=True, gc=False):
    """Records of a name: packed addresses of both families, and ports of services."""

    v4: tuple[bytes, ...] = ()
    v6: tuple[bytes, ...] = ()
    targets: tuple[SrvTarget, ...] = ()


NOTHING = NameRecords()
"""A name with nothing but longer names below it: it exists (RFC 8020)."""


class NameTable:
    """The forward and reverse DNS records of one network, with their owners."""

    def __init__(self) -> None:
        self._nodes: dict[Labels, dict[EntryKey, NameRecords]] = {}
        self._names_by_address: dict[bytes, dict[EntryKey, tuple[Labels, ...]]] = {}
        self._hosts: dict[EntryKey, str] = {}

    def __bool__(self) -> bool:
        return bool(self._nodes)

    def add(self, key: EntryKey, named: NamedEndpoint | NamedService) -> None:
        """Add the names of an endpoint or service."""
        names, own = _names(named), _node(named.ips)
        if isinstance(named, NamedEndpoint):
            self._hosts[key] = named.host
        for name, node in _nodes_of(named, names, own):
            for part in _with_parents(name):
                self._nodes.setdefault(part, {}).setdefault(key, NOTHING)
            self._nodes[name][key] = node
        for packed in own.v4 + own.v6:
            self._names_by_address.setdefault(packed, {})[key] = names

    def remove(self, key: EntryKey, named: NamedEndpoint | NamedService) -> None:
        """Remove the names of an endpoint or service."""
        own = _node(named.ips)
        self._hosts.pop(key, None)
        for name, _ in _nodes_of(named, _names(named), own):
            for part in _with_parents(name):
                if (holders := self._nodes.get(part)) is not None:
                    holders.pop(key, None)
                    if not holders:
                        del self._nodes[part]
        for packed in own.v4 + own.v6:
            if (owners := self._names_by_address.get(packed)) is not None:
                owners.pop(key, None)
                if not owners:
                    del self._names_by_address[packed]

    def find(self, name: Labels) -> NameRecords | None:
        """Return the records of a name, from all its owners; None if the name does not exist."""
        holders = self._nodes.get(name)
        if holders is None:
            found = self.find(name[1:]) if len(name) == 2 and name[0] == TASKS else None
            return None if found == NOTHING else found
        nodes = holders.values()
        return NameRecords(
            tuple(sorted({address for node in nodes for address in node.v4})),
            tuple(sorted({address for node in nodes for address in node.v6})),
            tuple(target for node in nodes for target in node.targets),
        )

    def is_of_service(self, name: Labels) -> bool:
        return any(key not in self._hosts for key in self._nodes.get(name, ()))

    def find_on_host(self, name: Labels) -> NameRecords | None:
        """Return the addresses for `NAME.HOST`: those of `tasks.NAME` on that host; None without any."""

        def is_there(address: bytes) -> bool:
            owners = self._names_by_address.get(address, ())
            return any(labels_of(self._hosts.get(key, "")) == name[1:] for key in owners)

        everywhere = self.find((TASKS, *name[:1])) or NOTHING
        there = NameRecords(tuple(filter(is_there, everywhere.v4)), tuple(filter(is_there, everywhere.v6)))
        return None if there == NOTHING else there

    def names_of(self, address: bytes) -> list[Labels]:
        """Return the name of an address; if several endpoints have the address, the name of each.

        Each endpoint has only one here, because glibc takes the first of several and musl the last.
        """
        holders = sorted(self._names_by_address.get(address, {}).items())
        return list(dict.fromkeys(names[0] for _, names in holders if names))


def _names(named: NamedEndpoint | NamedService) -> tuple[Labels, ...]:
    """Return its names but those that are none in the DNS, such as one with two dots in a row."""
    return tuple(filter(None, map(labels_of, named.names)))


def _nodes_of(
    named: NamedEndpoint | NamedService, names: tuple[Labels, ...], own: NameRecords
) -> Iterator[tuple[Labels, NameRecords]]:
    for name in names:
        yield name, own
        if isinstance(named, NamedService):
            yield (TASKS, *name), _node(named.backends)
            by_name: dict[Labels, tuple[SrvTarget, ...]] = {}
            for protocol, number, called in named.ports:
                target = SrvTarget(number, name, own.v4, own.v6)
                for port in {str(number), called.lower()} - {""}:
                    labels = (f"_{port}".encode(), f"_{protocol}".encode(), *name)
                    by_name[labels] = (*by_name.get(labels, ()), target)
            yield from ((labels, NameRecords(targets=targets)) for labels, targets in by_name.items())


def _node(ips: tuple[str, ...]) -> NameRecords:
    by_size: dict[int, list[bytes]] = {4: [], 16: []}
    for packed in map(checks.packed, ips):
        by_size[len(packed)].append(packed)
    return NameRecords(tuple(by_size[4]), tuple(by_size[16]))


def _with_parents(name: Labels) -> Iterator[Labels]:
    return (name[at:] for at in range(len(name)))
