"""The replica's records: the stored ones, the host's pending changes, and the local store that has both.

Rule 1: the local store is a function of these and of the announced backends. Claims and indexes are derived
from the objects (`records_of`), so `Intent` reads and validates there as it does in the real store.
Rule 2: a local commit may change only the host's own objects. Any other raises `NeedsStore`.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import TypeVar, cast

import msgspec
from msgspec.structs import replace

from plait.agent.faults import OnFailure, raise_again
from plait.agent.replica import scope
from plait.agent.replica.pending import Pending, belongs_to, followed_key
from plait.agent.replica.services import with_backends
from plait.agent.state_cache import StateCache
from plait.model import formats
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Endpoint, Entity, Host, Port
from plait.model.routing.external import Publication
from plait.model.services import Backend, BackendHealth, Service
from plait.model.view.announced import backends_of
from plait.store import keys
from plait.store.api import Committed, Compare, Conflict, Delete, Put, StoreUnavailable, Write
from plait.store.kinds import Records, object_at, records_of, type_at
from plait.store.memory import MemoryStore
from plait.store.reads import readable

E = TypeVar("E", bound=Entity)
T = TypeVar("T")

_PREFIX, _STORED, _PENDING, _NOTE = "prefix ", "stored ", "pending ", "note "
"""The kinds of entries on disk."""
_DERIVED = (
    *(keys.NAMES, keys.TITLED, keys.ALLOCATIONS, keys.USED, keys.PORTS, keys.PAIRS, keys.PUBLICATIONS),
    *(keys.DOCKED, keys.called.prefix(), keys.member.prefix(), keys.containers.prefix()),
)
_LISTED = (keys.BOUND, keys.ADDRESSES, keys.SPARES)
"""The folders below these prefixes grow with the host's containers, and each start reads them."""


class NeedsStore(StoreUnavailable):
    """A change concerns other hosts, so only the real store can take it."""


class Notes(dict[str, T]):
    """The notes of a topic by their names, as they were read. Only `put` also changes the disk."""

    def __init__(self, save: Callable[[str, object], None]) -> None:
        self._save = save

    def put(self, name: str, value: T | None) -> None:
        """None removes the note."""
        if value is None:
            self.pop(name, None)
        else:
            self[name] = value
        self._save(name, value)


class ReplicaRecords(MemoryStore):
    """The local store of `host`. `stored` has the real store's records by the prefixes that were read.

    Each of `watchers` gets the keys whose stored value or pending change differs.
    """

    def __init__(self, host: str, disk: StateCache | None) -> None:
        super().__init__(history_commits=64)
        self.host = host
        self.items = self._contents.items
        self.stored: dict[str, Records] = {}
        self.pending: dict[str, Pending] = {}
        self.watchers: list[Callable[[Collection[str]], None]] = []
        self.on_failure: OnFailure = raise_again
        self._disk = disk
        self._notes: defaultdict[str, Records] = defaultdict(dict)
        """By topic and name."""
        self._folders: dict[str, Records] = {}
        self._announced: defaultdict[str, dict[str, Records]] = defaultdict(dict)
        """Other hosts' records by the folder of their service, and by their port."""
        self._announced_in: dict[str, set[str]] = {}
        self._yields: dict[str, Records] = {}
        """The local records that follow from a key, or from a service's folder."""
        self._sources: dict[str, Records] = {}
        """The inverse. Two objects may have one claim for a moment, because prefixes arrive in any order."""
        self._references: dict[str, dict[str, set[str]]] = {}
        self._reached: tuple[set[str], set[str]] | None = None
        """The last argument and result of `reachable`, until a reference changes."""
        self._contents.apply([Put(keys.inventory(host), encode(Host(name=host)))])
        self._restore({} if disk is None else disk.load())

    # -- reading

    def find(self, kind: type[E], key: str) -> E | None:
        """Return an object with its pending change; None if it is missing or unreadable."""
        return cast("E | None", _decoded_as(kind, self.items[key].value)) if key in self.items else None

    def find_all(self, kind: type[E], prefix: str) -> list[E]:
        return list(readable(kind, self._contents.snapshot(prefix).items))

    def values(self, prefix: str) -> Records:
        """Return the values below a prefix, by the rest of their keys."""
        items = self._contents.snapshot(prefix).items
        return {key.removeprefix(prefix): item.value for key, item in items.items()}

    def folder(self, prefix: str) -> Mapping[str, bytes]:
        """As `values`, unsorted and without a copy, for the host's ports or one subnet's claims or spares."""
        assert prefix.startswith(_LISTED)
        return self._folders.get(prefix, {})

    def folders(self, prefix: str) -> list[str]:
        """Return the prefixes below this one for which `folder` has values."""
        return [folder for folder in self._folders if folder.startswith(prefix)]

    def port(self, id: str) -> Port | None:
        return self.find(Port, keys.bound(self.host, id))

    def satisfies(self, compares: Sequence[Compare]) -> bool:
        """Whether a commit with these compares would succeed now."""
        return not isinstance(self._contents.commit(compares, ()), Conflict)

    def is_of_swarm(self, network: str) -> bool:
        """Whether a swarm assigns addresses in a network (an id)."""
        dockers = self.dockers()
        return any(docker.is_of_swarm and docker.network == network for docker in dockers)

    def pending_backends(self, ports: Iterable[str]) -> dict[str, Pending]:
        endings = tuple(f"/backend/{port}" for port in ports)
        return {key: change for key, change in self.pending.items() if key.endswith(endings)}

    def stored_value(self, key: str) -> bytes | None:
        return self.stored.get(self.prefix_of(key), {}).get(key)

    def prefix_of(self, key: str) -> str:
        """Return the prefix of `stored` that a key begins with; "" if there is none."""
        while key := key.rpartition("/")[0]:
            if f"{key}/" in self.stored:
                return f"{key}/"
        return ""

    def reachable(self, roots: set[str]) -> set[str]:
        """Return these prefixes, and all that their records refer to in any number of steps."""
        if self._reached is None or self._reached[0] != roots:
            self._reached = roots, self._follow_references(roots)
        return self._reached[1]

    def _follow_references(self, roots: set[str]) -> set[str]:
        reached, new = set[str](), roots
        while new:
            reached |= new
            references = (named for prefix in new for named in self._references.get(prefix, {}).values())
            new = set[str]().union(*references) - reached
        return reached

    # -- the real store's side

    def learn(self, prefix: str, changes: Mapping[str, bytes | None]) -> None:
        """Take over values that the store has below a prefix."""
        entries: list[tuple[str, bytes | None]] = [] if prefix in self.stored else [(_PREFIX + prefix, b"")]
        stored = self.stored.setdefault(prefix, {})
        changes = {key: value for key, value in changes.items() if stored.get(key) != value}
        for key, value in changes.items():
            _set_or_remove(stored, key, value)
            entries.append((_STORED + key, value))
            if value is not None and key in self.pending:
                entries.append(self._set_pending(key, replace(self.pending[key], is_new=False)))
        self._update(changes, entries)

    def forget(self, prefix: str) -> None:
        """Drop a prefix that is out of scope."""
        stored = self.stored.pop(prefix)
        self._references.pop(prefix, None)
        self._reached = None
        self._update(stored, [(_PREFIX + prefix, None), *((_STORED + key, None) for key in stored)])

    def announce(self, port: str, endpoint: Endpoint | None) -> None:
        """Take over the backends of another host's endpoint; None: it was withdrawn."""
        before = self._announced_in.pop(port, set())
        for folder in before:
            del self._announced[folder][port]
            if not self._announced[folder]:
                del self._announced[folder]
        for thing in () if endpoint is None or endpoint.host == self.host else backends_of(endpoint):
            folder = keys.service.folder(thing.service)
            self._announced[folder].setdefault(port, {})[followed_key(thing)] = encode(thing)
            self._announced_in.setdefault(port, set()).add(folder)
        if folders := before.union(self._announced_in.get(port, ())):
            self._derive(folders)

    # -- the host's side

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if isinstance(outcome := self._contents.commit(compares, ()), Conflict):
            return outcome
        changes: dict[str, Entity | None] = {}
        for write in writes:
            if (kind := object_at(write.key)) is None:
                continue
            before = self.find(kind, write.key)
            after = decode(kind, write.value) if isinstance(write, Put) else None
            if (thing := after or before) is None or after == before:
                continue
            if not belongs_to(self.host, thing) or not self.prefix_of(followed_key(thing)):
                raise NeedsStore(f"a change of a {thing.kind} needs the store", "try again when it answers")
            changes[followed_key(thing)] = after
        self.change(changes)
        return Committed(self._contents.revision)

    def change(self, things: Mapping[str, Entity | None]) -> None:
        """Change the host's own objects, by their `followed_key`; None removes one."""
        entries = []
        for key, thing in things.items():
            pending = Pending(None if thing is None else encode(thing), is_new=True)
            if isinstance(thing, Port) and (before := self.find(Port, key)) is not None:
                pending = self.pending.get(key, Pending(None)).with_change(before, thing)
            entries.append(self._set_pending(key, pending))
        self._update(things, entries)

    def settle(self, written: Mapping[str, Pending]) -> None:
        """Forget changes that the store has, except those that were changed again meanwhile."""
        done = [
            key
            for key, pending in written.items()
            if key in self.pending and replace(self.pending[key], is_new=pending.is_new) == pending
        ]
        self._update(done, [self._set_pending(key, None) for key in done])

    def write_again(self) -> None:
        """Make all of the host's own objects pending, because the store was restored and may lack them."""
        entries = []
        for key in {*self.pending, *(key for stored in self.stored.values() for key in stored)}:
            thing = _decoded(key, self.items[key].value if key in self.items else None)
            port = self.port(thing.port or "") if isinstance(thing, Publication) else thing
            if thing is None or (isinstance(port, Port) and not scope.is_attached(port)):
                continue
            if isinstance(port, Port) and port.is_of_device:
                continue  # An operator has created it, and may have deleted it since.
            if port is not None and belongs_to(self.host, thing):
                pending = replace(self.pending.get(key, Pending(None)), value=encode(thing), is_new=True)
                entries.append(self._set_pending(key, pending))
        self._update((), entries)

    def dockers(self) -> list[DockerNetwork]:
        """Return this host's networks of Docker and podman."""
        return self.find_all(DockerNetwork, keys.docker.prefix(self.host))

    def notes(self, topic: str, kind: type[T]) -> Notes[T]:
        """Return the notes of a topic by their names. They are on disk, and never reach the store."""
        matching = Notes[T](partial(self.note, topic))
        for name, value in self._notes[topic].items():
            with suppress(msgspec.DecodeError):
                matching[name] = formats.decode(kind, value, "a note")
        return matching

    def note(self, topic: str, name: str, value: object) -> None:
        """Save a note; None removes it."""
        encoded = None if value is None else msgspec.json.encode(value)
        if self._notes[topic].get(name) != encoded:
            _set_or_remove(self._notes[topic], name, encoded)
            self._update((), [(f"{_NOTE}{topic}/{name}", encoded)])

    # -- the local store

    async def _turn(self) -> None:
        """Reads are answered at once, and there are no leases."""

    def _restore(self, entries: Mapping[str, bytes]) -> None:
        def section(kind: str) -> Records:
            return {key.removeprefix(kind): value for key, value in entries.items() if key.startswith(kind)}

        self.stored = {prefix: {} for prefix in section(_PREFIX)}
        for key, value in section(_NOTE).items():
            topic, _, name = key.partition("/")
            self._notes[topic][name] = value
        for key, value in section(_STORED).items():
            self.stored[self.prefix_of(key)][key] = value
        self.pending = {
            key: msgspec.json.decode(value, type=Pending) for key, value in section(_PENDING).items()
        }
        self._update({*section(_STORED), *self.pending}, ())

    def _set_pending(self, key: str, pending: Pending | None) -> tuple[str, bytes | None]:
        _set_or_remove(self.pending, key, pending)
        return _PENDING + key, None if pending is None else msgspec.json.encode(pending)

    def _update(self, changed: Collection[str], entries: Sequence[tuple[str, bytes | None]]) -> None:
        if self._disk is not None and entries:
            self._disk.save(entries)
        for key in changed:
            if prefix := self.prefix_of(key):
                self._set_references(prefix, key, set(self._named_by(key)) - {prefix})
        self._derive({self._service_folder(key) or key for key in changed})
        for watcher in self.watchers if entries else ():
            try:
                watcher(changed)
            except Exception as error:
                self.on_failure(watcher, error)

    def _set_references(self, prefix: str, key: str, named: set[str]) -> None:
        """A further reference to a reached prefix, as most new ports have, changes no result."""
        references = self._references.get(prefix, {})
        before = references.get(key, set())
        _set_or_remove(references, key, named or None)
        _set_or_remove(self._references, prefix, references or None)
        if self._reached is not None and not (before <= named and named - before <= self._reached[1]):
            self._reached = None

    def _named_by(self, key: str) -> Iterator[str]:
        """A record counts until its removal is stored, because the container or network may return."""
        for value in (self.stored_value(key), self.pending.get(key, Pending(None)).value):
            if value is not None:
                yield from scope.named_by_key(key, value)
            if (thing := _decoded(key, value)) is not None and scope.concerns(self.host, thing):
                yield from scope.named_by_object(thing)

    def _service_folder(self, key: str) -> str:
        id = key.removeprefix(keys.SERVICES).partition("/")[0]
        return keys.service.folder(id) if key.startswith(keys.SERVICES) else ""

    def _derive(self, sources: Iterable[str]) -> None:
        """Update all local records that follow from these keys or services, in one commit."""
        touched: set[str] = set()
        for source in sources:
            derived = (
                self._service_records(source)
                if source.startswith(keys.SERVICES)
                else self._local_record(source)
            )
            before, after = self._yields.get(source, {}), dict(self._with_claims(derived))
            _set_or_remove(self._yields, source, after or None)
            for key in before.keys() | after.keys():
                _set_or_remove(self._sources.setdefault(key, {}), source, after.get(key))
                touched.add(key)
        writes: list[Write] = []
        for key in sorted(touched):
            if (value := next(reversed(self._sources[key].values()), None)) is None:
                del self._sources[key]
                writes.append(Delete(key))
            elif key not in self.items or self.items[key].value != value:
                writes.append(Put(key, value))
            if key.startswith(_LISTED):
                self._list_in_folder(key, value)
        self._contents.apply(writes)

    def _list_in_folder(self, key: str, value: bytes | None) -> None:
        parent, _, name = key.rpartition("/")
        folder = self._folders.setdefault(f"{parent}/", {})
        _set_or_remove(folder, name, value)
        if not folder:
            del self._folders[f"{parent}/"]

    def _with_claims(self, records: Records) -> Iterator[tuple[str, bytes]]:
        for key, value in records.items():
            if not key.startswith(_DERIVED):
                yield key, value
            thing = _decoded(key, value)
            is_object = object_at(key) is not None or isinstance(thing, Port | Publication)
            if thing is not None and is_object and scope.concerns(self.host, thing):
                yield from (record for record in records_of(thing).items() if record[0].startswith(_DERIVED))

    def _local_record(self, key: str) -> Records:
        value = self.stored_value(key)
        if key in self.pending:
            with suppress(Invalid):  # The view reports an unreadable record.
                value = self.pending[key].applied_to(value)
        return {} if value is None else {key: value}

    def _service_records(self, folder: str) -> Records:
        stored = self.stored.get(folder, {})
        newer = {key: pending.value for key, pending in self.pending.items() if key.startswith(folder)}
        for announced in self._announced.get(folder, {}).values():
            newer |= announced
        things = [_decoded(key, value) for key, value in stored.items()] if newer else []
        service = next((thing for thing in things if isinstance(thing, Service)), None)
        if service is None:
            return stored
        backends = {
            key.rpartition("/")[2]: None if value is None else decode(Backend, value)
            for key, value in newer.items()
            if type_at(key) is Backend
        }
        service, merged = with_backends(service, (b for b in things if isinstance(b, Backend)), backends)
        records = {key: value for key, value in stored.items() if newer.get(key, value) is not None}
        records |= {key: value for key, value in newer.items() if value and type_at(key) is BackendHealth}
        return records | {followed_key(thing): encode(thing) for thing in (service, *merged)}


def _decoded(key: str, value: bytes | None) -> Entity | None:
    return None if value is None or (kind := _type_at(key)) is None else _decoded_as(kind, value)


_type_at = lru_cache(maxsize=256)(type_at)


@lru_cache(maxsize=256)
def _decoded_as(kind: type[Entity], value: bytes) -> Entity | None:
    with suppress(Invalid):
        return decode(kind, value)
    return None


def _set_or_remove(values: dict[str, T], key: str, value: T | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value
