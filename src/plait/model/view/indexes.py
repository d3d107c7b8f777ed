"""Sets that a view keeps beside its records, so that the cost of reading depends on the size of the result.

A set has a key, like everything that can be read; a change of a member marks its old and its new sets as
dirty. A set exists while it has members: `move` returns those that appeared or became empty.

`Readers` has the keys that each result was computed from: it is computed again when one of them changes. Only
the latest reads count: a reader that reads less than before, or is gone, leaves nothing behind.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from typing import Generic, TypeVar

from plait.model.security.policy import Rule
from plait.model.security.slots import other_side, slots_of
from plait.model.view.records import Key, KeyKind, ResolvedEndpoint, ViewRecord

Members = Mapping[str, ViewRecord]
K = TypeVar("K", bound=Hashable)
_NOTHING: frozenset[Key] = frozenset()


def twins(group: str, slot: str, rule: Rule) -> Key:
    """Return the key of a security group's rules that have a slot, and the remote side of `rule`."""
    return Key("twins", f"{group} {slot} {other_side(rule) or ''}")


def policy_slots(policies: Iterable[str], rule: Rule) -> list[Key]:
    """Return a key for each slot of a rule in each policy; its set has the policy's rules with that slot."""
    return [Key("slot", f"{slot.id} {policy}") for policy in policies for slot in slots_of(rule)]


def slot_and_policy(id: str) -> tuple[str, str]:
    """Return both parts of the id of one of `policy_slots`."""
    slot, _, policy = id.partition(" ")
    return slot, policy


def logging_rules(group: str, rule: Rule) -> Key:
    """Return the key of a security group's rules that log, and that have the direction and rank of `rule`."""
    return Key("logging rules", f"{group}/{rule.direction}@{rule.rank}")


def number_outside(network: str, protocol: str, number: int) -> Key:
    """Return the key of the ports that are published on an external network under one number."""
    return Key("published by number", f"{network}/{protocol}/{number}")


def holders(network: str, address: str) -> Key:
    """The set of this host's endpoints that have an address in a network."""
    return Key("holders", f"{network}/{address}")


def of_endpoint(endpoint: ResolvedEndpoint) -> Iterator[Key]:
    """The sets that an endpoint is in."""
    if endpoint.ofport is not None:
        yield Key("plugged in", endpoint.network)
        yield from (holders(endpoint.network, address) for address in endpoint.ips)
    if endpoint.direct_number and endpoint.host is not None:
        yield Key("direct macs", endpoint.mac)
    if endpoint.multicast:
        yield Key("subscribers", endpoint.network)
    if endpoint.policy:
        yield Key("policy", endpoint.policy)
        yield Key("filtered", endpoint.network)


class Indexes:
    """Sets of members by id, by kind and id of the set."""

    def __init__(self) -> None:
        self._sets: dict[KeyKind, dict[str, dict[str, ViewRecord]]] = {}

    def members(self, kind: KeyKind, id: str) -> Members:
        """Return the members of a set; a set that does not exist has none."""
        return self._sets.get(kind, {}).get(id, {})

    def of_kind(self, kind: KeyKind) -> Collection[str]:
        """The ids of the sets of a kind that are not empty."""
        return self._sets.get(kind, {}).keys()

    def move(
        self,
        id: str,
        before: ViewRecord | None,
        after: ViewRecord | None,
        sets_of: Callable[..., Iterable[Key]],
        dirty: set[Key],
    ) -> list[Key]:
        """Replace a member by another one (None: there was, or is, none).

        Returns the sets that have appeared or become empty.
        """
        new = set() if after is None else set(sets_of(after))
        flipped: list[Key] = []
        for key in () if before is None else set(sets_of(before)) - new:
            sets = self._sets[key.kind]
            del sets[key.id][id]
            dirty.add(key)
            if not sets[key.id]:
                del sets[key.id]
                flipped.append(key)
                if not sets:
                    del self._sets[key.kind]
        if after is not None:
            for key in new:
                sets = self._sets.setdefault(key.kind, {})
                if key.id not in sets:
                    sets[key.id] = {}
                    flipped.append(key)
                sets[key.id][id] = after
        dirty |= new
        return flipped


class Readers(Generic[K]):
    """The keys that each reader read last, indexed by reader and by key."""

    __slots__ = ("_readers", "_reads", "_shared")

    def __init__(self) -> None:
        self._reads: dict[K, frozenset[Key]] = {}
        self._readers: defaultdict[Key, set[K]] = defaultdict(set)
        self._shared: dict[frozenset[Key], tuple[frozenset[Key], int]] = {}
        """One copy of each set of reads, and how many readers have it: thousands read the same few keys."""

    def __contains__(self, reader: K) -> bool:
        return reader in self._reads

    def __iter__(self) -> Iterator[K]:
        return iter(self._reads)

    def at(self, key: Key) -> Iterable[K]:
        """Return the readers of one key, without a copy."""
        return self._readers.get(key, ())

    def reads_of(self, reader: K) -> frozenset[Key]:
        return self._reads.get(reader, frozenset())

    def remember(self, reader: K, reads: Iterable[Key]) -> None:
        """Record that `reader` has read these keys, replacing its earlier reads."""
        fresh, before = frozenset(reads), self._reads.get(reader, _NOTHING)
        if fresh == before:
            return
        for key in before and before - fresh:
            readers = self._readers[key]
            readers.discard(reader)
            if not readers:
                del self._readers[key]
        for key in fresh - before if before else fresh:
            self._readers[key].add(reader)
        if before:
            self._share(before, -1)
        if fresh:
            self._reads[reader] = self._share(fresh, 1)
        else:
            del self._reads[reader]

    def _share(self, reads: frozenset[Key], more: int) -> frozenset[Key]:
        """Count more readers of a set, or fewer, and return its one copy."""
        reads, count = self._shared.get(reads, (reads, 0))
        if count + more:
            self._shared[reads] = reads, count + more
        else:
            del self._shared[reads]
        return reads

    def of(self, keys: Iterable[Key]) -> set[K]:
        """Return all readers of any of `keys`."""
        return {reader for key in self._readers.keys() & keys for reader in self._readers[key]}
