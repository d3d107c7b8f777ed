"""Reading the objects of a list in the order of an index, at a cost that does not grow with their number.

A position is a key of the index without its prefix. It stays valid when objects are created or deleted.

A store reads the first keys under a prefix, and has no read that begins at a key. So an index is walked like
a trie: down along the position, then through the branches that follow it.
"""

import string
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from plait.intent.cluster.host_states import read_hosts
from plait.intent.lookup import listing, names
from plait.intent.lookup.names import Named
from plait.intent.policy.connections import Connection, pair_at
from plait.intent.policy.labels import labels
from plait.model.codec import decode
from plait.model.entities import Network, Port, Subnet
from plait.model.security.policy import Group, Rule
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_item, read_objects

_NAME_CHARACTERS = sorted(f"{string.ascii_letters}{string.digits}_.-:/")
"""The characters of positions in an index by name, in the order of keys."""
_ID_CHARACTERS = "0123456789abcdef"
_MAX_BATCH = 1024


class PageEntry(NamedTuple):
    """An object at its position in an index. An object of the whole cluster has no `project`."""

    position: str
    project: str | None
    thing: Any


Batches = AsyncIterator[list[PageEntry]]


@dataclass(frozen=True, slots=True)
class IndexWalk:
    """A walk through the objects of `project` (None: of all) that follow the position `after`.

    The first batch has up to `count` entries. Each later one has twice as many, because a filter has then
    rejected some.
    """

    store: Reader
    project: str | None
    after: str
    count: int

    async def by_name(self, kind: type[Named]) -> Batches:
        """Yield the objects of a kind, by project and name."""
        async for claims in self._index(self._names(kind)):
            yield await self._entries(kind, claims)

    async def ports(self, *, network: str | None, host: str | None, group: str | None) -> Batches:
        """Yield the ports that pass all filters, from the narrowest index. Raises NotFound."""
        within = await listing.ids(self.store, Network, self.project, network)
        among = await listing.ids(self.store, Group, self.project, group)
        if host is not None:
            await listing.refuse_unknown_host(self.store, host)
            prefixes = [keys.bound.prefix(host)]
        else:
            prefixes = list(map(keys.member.prefix, among) if among else map(keys.port.prefix, within))
        async for batch in self._by_id(Port, prefixes):
            yield [
                each
                for each in batch
                if (not within or each.thing.network in within)
                and (not among or not among.isdisjoint(each.thing.groups))
            ]

    async def of_network(self, kind: type[Subnet | Service], network: str | None) -> Batches:
        """Yield the subnets or services of a network, or of all networks. Raises NotFound."""
        prefix = keys.subnet.prefix if kind is Subnet else keys.service_on_network.prefix
        within = await listing.ids(self.store, Network, self.project, network)
        async for batch in self._by_id(kind, list(map(prefix, within))):
            yield batch

    async def rules(self, group: str | None) -> Batches:
        """Yield the rules of a security group, or of all, by group and name. Raises NotFound."""
        place, _, after = self.after.rpartition("/")
        if group is not None:
            assert self.project is not None
            found, _ = await names.resolve(self.store, Group, self.project, group)
            async for batch in self._rules(PageEntry(found.id, self.project, found), after):
                yield batch
            return
        claim = self._names(Group) + place
        begun = await read_item(self.store, claim)
        for each in await self._entries(Group, {place: begun.value.decode()} if begun else {}):
            async for batch in self._rules(each, after):
                yield batch
        async for groups in replace(self, after=place).by_name(Group):
            for each in groups:
                async for batch in self._rules(each, ""):
                    yield batch

    async def connections(self) -> Batches:
        """Yield the pair policies. Their only index is that of all rules that refer to a group."""
        async for references in self._index(keys.REFERENCES):
            pairs = {position: pair for position in references if (pair := pair_at(position))}
            owners = [keys.group(one) for one, _, _ in pairs.values()]
            projects = {each.id: each.project for each in await read_objects(self.store, Group, owners)}
            own = {at: pair for at, pair in pairs.items() if self._has(projects.get(pair[0]))}
            called = await labels(self.store, (id for pair in own.values() for id in pair[:2]))
            yield [
                PageEntry(at, projects[one], Connection.between(called[one], called[other], policy))
                for at, (one, other, policy) in own.items()
            ]

    async def hosts(self) -> Batches:
        """Yield the states of the hosts, by name."""
        async for found in self._index(keys.INVENTORY, keys.HOSTS):
            yield [
                PageEntry(each.host.name, None, each) for each, _ in await read_hosts(self.store, list(found))
            ]

    async def records(self, kind: type[Any], prefix: str) -> Batches:
        """Yield the records of the cluster whose keys are a name below `prefix`."""
        async for found in self._index(prefix):
            yield [PageEntry(name, None, decode(kind, value.encode())) for name, value in found.items()]

    async def external_networks(self) -> Batches:
        """Yield the external networks of all projects, by physical network."""
        async for found in self._index(keys.EXTERNAL):
            ids = {position: position.rpartition("/")[2] for position in found}
            entries = await replace(self, project=None)._entries(Network, ids)
            yield [each._replace(project=None) for each in entries]

    async def projects(self) -> Batches:
        """Yield each project's name with the number of its objects of each kind."""
        after = self.after
        while True:
            counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
            for kind in listing.counted_kinds():
                for position, count in (await replace(self, after=after)._names_by_project(kind)).items():
                    counts[position][kind] = count
            positions = sorted(counts)[: self.count]
            yield [PageEntry(each, None, (each.removesuffix("/"), counts[each])) for each in positions]
            if len(positions) < self.count:
                return
            after = positions[-1]

    async def _names_by_project(self, kind: str) -> Counter[str]:
        """Count the objects of a kind, completely in the next `count` projects that have any."""
        found = Counter[str]()
        # The tilde follows all names of the project at the position.
        walk = replace(self, after=self.after and f"{self.after}~")
        async for claims in walk._index(f"{keys.NAMES}{kind}/"):
            found.update(position[: position.index("/") + 1] for position in claims)
            if len(found) > self.count:
                break
        return found

    def _has(self, project: str | None) -> bool:
        return project is not None and self.project in (None, project)

    def _names(self, kind: type[Named]) -> str:
        of_project = names.name_key(kind, self.project or "", "")
        return of_project if self.project else of_project.removesuffix("/")

    async def _by_id(self, kind: Any, prefixes: Sequence[str]) -> Batches:
        """Yield the objects whose ids follow the prefixes in keys; without a prefix, all objects."""
        if not prefixes:
            async for batch in self.by_name(kind):
                yield batch
            return
        async for found in self._index(*prefixes, characters=_ID_CHARACTERS):
            yield await self._entries(kind, {id: id for id in found})

    async def _rules(self, group: PageEntry, after: str) -> Batches:
        async for claims in replace(self, after=after)._index(keys.name.prefix(Rule.kind, group.thing.id)):
            wanted = [keys.rule(group.thing.id, id) for id in claims.values()]
            rules = await read_objects(self.store, Rule, wanted)
            yield [PageEntry(f"{group.position}/{each.name}", group.project, each) for each in rules]

    async def _entries(self, kind: type[Named], ids: dict[str, str]) -> list[PageEntry]:
        """Read the objects whose ids are at these positions."""
        wanted = [key for id in ids.values() if (key := names.record_key(kind, id))]
        found = {each.id: each for each in await read_objects(self.store, kind, wanted)}
        return [
            PageEntry(position, found[id].project, found[id])
            for position, id in ids.items()
            if id in found and self._has(found[id].project)
        ]

    async def _index(
        self, *prefixes: str, characters: Sequence[str] = _NAME_CHARACTERS
    ) -> AsyncIterator[dict[str, str]]:
        """Yield batches of the values below the prefixes, by position."""
        after, count = self.after, min(self.count, _MAX_BATCH)
        while True:
            found: dict[str, str] = {}
            for prefix in prefixes:
                items = await _items_after(self.store, prefix, prefix + after, count, characters)
                found |= {key.removeprefix(prefix): value for key, value in items}
            batch = dict(sorted(found.items())[:count])
            if batch:
                yield batch
            if len(batch) < count:
                return
            after, count = max(batch), min(2 * count, _MAX_BATCH)


async def _items_after(
    store: Reader, prefix: str, after: str, count: int, characters: Sequence[str]
) -> list[tuple[str, str]]:
    """Return up to `count` keys under `prefix` that follow the key `after`, with their values."""
    stem = prefix
    while True:
        first = await _first(store, stem, count + 1)
        found = [(key, value) for key, value in first if key > after]
        if len(first) <= count or len(found) >= count:
            break
        last, _ = first[-1]
        shared = next((at for at in range(len(after)) if after[at] != last[at : at + 1]), len(after))
        stem = after[: shared + 1]
    for depth in reversed(range(len(prefix), len(stem))):
        for character in characters:
            if character > stem[depth] and len(found) < count:
                found += await _first(store, stem[:depth] + character, count - len(found))
    return found[:count]


async def _first(store: Reader, prefix: str, count: int) -> list[tuple[str, str]]:
    items = (await store.first(prefix, count)).items
    return sorted((key, item.value.decode(errors="replace")) for key, item in items.items())
