"""Making a service's backends equal to a list, in as many commits as that takes.

Rule 1: every commit is planned from a new reading of the service, and compares it.
Rule 2: a commit removes backends only if it has room left after all additions that are possible. A backend
that finds no slot is tried again after the removals.
Rule 3: a refusal concerns one backend. If it exists already it stays, and is drained if that was asked for.
"""

from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, carry_out, gone
from plait.intent.errors import IntentError
from plait.intent.lookup import names
from plait.intent.lookup.uses import count_users
from plait.intent.services import backend_spec
from plait.intent.services.backend_spec import BackendSpec, Slots
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Compare, KeyAt, PrefixUnchanged, Put, Store, Write
from plait.store.kinds import key_of, records_of
from plait.store.reads import as_read, below, decode_all, portions, read_all

Refusal = tuple[BackendSpec, IntentError | Invalid]
_AT_ONCE = MAX_COMMIT_OPS // 2
"""New backends in one commit: a port takes two writes."""


def removal(backend: Backend) -> list[Write]:
    """Return the writes that remove a backend, with its health."""
    return gone([*records_of(backend), keys.backend_health(backend.service, backend.key)])


@dataclass
class _Commit:
    compares: list[Compare]
    writes: list[Write] = field(default_factory=list)

    def take(self, writes: Sequence[Write], *compares: Compare) -> bool:
        """Add the writes and compares of one backend; False if there is no room for them."""
        fits = max(len(self.writes) + len(writes), len(self.compares) + len(compares)) <= MAX_COMMIT_OPS
        if fits:
            self.writes += writes
            self.compares += compares
        return fits


class Replacing:
    """One request for the backends of a service. `check_reach` raises IntentError for a port out of reach."""

    def __init__(
        self, store: Store, service: Service, check_reach: Callable[[Service, Port], Awaitable[None]]
    ) -> None:
        self._store = store
        self._service = service
        self._check_reach = check_reach
        self._reached: set[str] = set()
        self._wanted: dict[str, BackendSpec] = {}
        """By `Backend.key`, without those that can't be added."""
        self._refusals: list[Refusal] = []
        self._unmet: list[Refusal] = []
        """The refusals of the last reading, which the next one may lift."""

    async def run(self, specs: Iterable[BackendSpec]) -> list[Refusal]:
        """See `Backends.replace`."""
        await self._identify(list(dict.fromkeys(specs)))
        while await carry_out(self._store, self._plan, f"backends of service {self._service.name!r}"):
            pass
        return self._refusals + self._unmet

    async def _identify(self, specs: Sequence[BackendSpec]) -> None:
        prefix = keys.backend.prefix(self._service.id)
        present = (await self._store.snapshot(prefix)).items
        refs = {each.port for each in specs if each.port is not None}
        ids = {ref: ref for ref in refs if names.record_key(Port, ref) and prefix + ref in present}
        for portion in portions(sorted(refs - ids.keys()), _AT_ONCE):
            ids |= await self._ids_of(portion)
        for spec in specs:
            try:
                key = await self._key_of(spec, ids)
                if self._wanted.setdefault(key, spec) is not spec:
                    raise Invalid(f"backend {spec.port or key} is in the list twice", "name it once")
            except (IntentError, Invalid) as error:
                self._refusals.append((spec, error))

    async def _ids_of(self, refs: Sequence[str]) -> dict[str, str]:
        """Return the ids of ports; none if one of them is missing, so that each is looked up alone."""
        try:
            found = await names.resolve_all(self._store, Port, self._service.project, refs)
        except (IntentError, Invalid):
            return {}
        return {ref: port.id for ref, (port, _) in zip(refs, found, strict=True)}

    async def _key_of(self, spec: BackendSpec, ids: Mapping[str, str]) -> str:
        if (spec.port is None) == (not spec.addresses):
            raise Invalid("a backend is either a port or addresses", "name one of them")
        if spec.port is None:
            return Backend(
                service=self._service.id,
                ips=backend_spec.canonical(spec.addresses),
                slots=(0,),
                name=spec.name,
            ).key
        if spec.port in ids:
            return ids[spec.port]
        return (await names.resolve(self._store, Port, self._service.project, spec.port))[0].id

    async def _plan(self, failed: Failed) -> Plan[bool]:
        """Return the next commit, and whether there is one."""
        id, self._unmet = self._service.id, []
        found = await self._store.snapshot(keys.service.folder(id))
        if keys.service(id) not in found.items:
            raise names.not_found(Service, self._service.project, self._service.name)
        self._service = decode(Service, found.items[keys.service(id)].value)
        prefix = keys.backend.prefix(id)
        present = {each.key: each for each in decode_all(Backend, below(found.items, prefix))}
        slots = Slots(self._service, present.values())
        commit = _Commit([as_read(found.items, keys.service(id)), PrefixUnchanged(prefix, found.revision)])
        has_room = await self._add(commit, present, slots)
        for key, before in present.items():
            if key in self._wanted and (after := await self._changed(before, slots)) != before:
                is_there = as_read(found.items, key_of(before))
                has_room &= commit.take([Put(is_there.key, encode(after))], is_there)
        for key, before in present.items() if has_room else ():
            if key not in self._wanted:
                commit.take(removal(before))
        return Plan(True, commit.compares, commit.writes) if commit.writes else Plan(False)

    async def _add(self, commit: _Commit, present: Container[str], slots: Slots) -> bool:
        """Add the missing backends to a commit; False if it has no room for all that are possible."""
        for portion in portions([key for key in self._wanted if key not in present], _AT_ONCE):
            ids = [key for key in portion if self._wanted[key].port is not None]
            ports = await self._read(ids) if ids and slots.has_room(1) else {}
            for key in portion:
                spec = self._wanted[key]
                try:
                    backend_spec.check(spec)
                    if not slots.has_room(spec.weight):
                        self._unmet.append((spec, slots.full()))
                        continue
                    new, compares = await self._new(spec, ports.get(key))
                    new = replace(
                        new,
                        is_draining=spec.is_draining,
                        ports=spec.ports,
                        name=spec.name,
                        health=spec.health,
                    )
                except (IntentError, Invalid) as error:
                    self._refusals.append((self._wanted.pop(key), error))
                    continue
                records = records_of(replace(new, slots=slots.for_weight(spec.weight)))
                if not commit.take([Put(*each) for each in records.items()], *compares):
                    return False
        return True

    async def _read(self, ids: Sequence[str]) -> dict[str, tuple[Port, KeyAt, int]]:
        """Return the ports that exist, each with the compare of its record and the number of its uses."""
        records = {id: names.record_key(Port, id) or "" for id in ids}
        items = await read_all(self._store, records.values())
        uses = await self._store.snapshots([keys.used.prefix(id) for id in ids])
        return {
            id: (decode(Port, items[key].value), as_read(items, key), count_users(id, used))
            for (id, key), used in zip(records.items(), uses, strict=True)
            if key in items
        }

    async def _new(
        self, spec: BackendSpec, found: tuple[Port, KeyAt, int] | None
    ) -> tuple[Backend, list[Compare]]:
        if spec.port is None:
            return backend_spec.at_addresses(self._service, backend_spec.canonical(spec.addresses)), []
        if found is None:
            raise names.not_found(Port, self._service.project, spec.port)
        port, unchanged, uses = found
        backend = backend_spec.at_port(self._service, port, uses)
        if port.network not in self._reached:
            await self._check_reach(self._service, port)
            self._reached.add(port.network)
        return backend, [unchanged]

    async def _changed(self, before: Backend, slots: Slots) -> Backend:
        spec = self._wanted[before.key]
        after = replace(before, is_draining=spec.is_draining)
        try:
            backend_spec.check(spec)
            if (spec.ports, spec.health) != (before.ports, before.health):
                changed = replace(after, ports=spec.ports, health=spec.health)
                after = changed
            return replace(after, slots=slots.for_weight(spec.weight, before.slots))
        except (IntentError, Invalid) as error:
            self._unmet.append((spec, error))
            return after
