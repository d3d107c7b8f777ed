"""Services that follow the labels of their containers.

Each backend stores its container's declaration, so any host can settle the service from the store alone:
its ports, its health check, its published ports, and which backends are drained (`merging.py`).

Rule 1: one commit changes a service's ports and drains the backends that do not fit them.
Rule 2: a published port belongs to labels if it has the name that `publication_name` gives it.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed, gone
from plait.intent.errors import IntentError, NotFound, Taken
from plait.intent.external.publishing import PortNumber, PublishedPorts
from plait.intent.lookup.names import network_names
from plait.intent.lookup.uses import uses_of
from plait.intent.objects import InProject
from plait.intent.services import merging, service_spec
from plait.intent.services.backends import Backends
from plait.intent.services.merging import as_declared, publication_name
from plait.migrations.declarations import adopted
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.routing.external import Publication
from plait.model.services import Backend, Declaration, DeclaredPublication, Readiness, Service
from plait.store import keys
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Put, Revision, Write
from plait.store.kinds import records_of
from plait.store.reads import decode_all

_BACKENDS_AT_ONCE = 40
_PUBLICATIONS_AT_ONCE = 8


@dataclass(frozen=True, slots=True)
class _State:
    """A service with its backends and published ports."""

    service: Service
    backends: Sequence[Backend]
    publications: Sequence[Publication]


_Edit = Callable[[_State], _State]


def is_declared(publication: Publication) -> bool:
    """Whether labels have published the port."""
    target = publication.service or publication.port or ""
    return publication.name == publication_name(target, publication.protocol, publication.number)


@dataclass(frozen=True)
class Declarations(InProject):
    """The declarations of one project's containers. Services and ports are given by their ids."""

    backends: Backends
    published: PublishedPorts

    async def declare(self, service: str, port: str, declaration: Declaration) -> None:
        """Make a port a backend with this declaration, and settle the service.

        Raises IntentError, Invalid for a part that is not in force; the other parts are in force then.
        """
        if not (await self.store.get([keys.backend(service, port)])).items:
            with suppress(Taken):
                await self.backends.add(service, port, declared=declaration)
        state = await self._commit(service, lambda before: _declared(before, port, declaration))
        refusals = await self._publish(state)
        for each in declaration.publications:
            if each in refusals:
                raise refusals[each]
        if declaration.readiness is Readiness.READY:
            for error in _differences(await self._commit(service), declaration):
                raise error

    async def stop(self, service: str, port: str) -> None:
        """Note that a backend's container is stopping. A missing service or backend is no error."""

        def stopping(backend: Backend) -> Backend:
            if backend.port != port or not backend.declared:
                return backend
            if backend.declared.readiness is not Readiness.READY:
                return backend
            return replace(backend, declared=replace(backend.declared, readiness=Readiness.STOPPING))

        with suppress(NotFound):
            await self._commit(
                service, lambda was: _State(was.service, list(map(stopping, was.backends)), was.publications)
            )

    async def settle(self, service: str, *, is_retired: bool | None = None) -> None:
        """Update a service after a backend was removed. A missing service is no error.

        `is_retired`: its new value, which counts only without backends.
        """

        def marked(state: _State) -> _State:
            if is_retired is None:
                return state
            return _State(replace(state.service, is_retired=is_retired), state.backends, state.publications)

        with suppress(NotFound):
            await self._publish(await self._commit(service, marked))

    async def _publish(self, state: _State) -> dict[DeclaredPublication, IntentError | Invalid]:
        """Publish the declared ports that are missing; return the refusals."""
        refusals: dict[DeclaredPublication, IntentError | Invalid] = {}
        service = state.service.id
        missing = [each for each in merging.merged(state.backends).publications if not _has(state, each)]
        for each in missing:
            called = await network_names(self.store, [each.network], project=self.project)
            try:
                await self.published.publish(
                    PortNumber(each.number, each.target, each.protocol, listen=each.listen),
                    name=publication_name(service, each.protocol, each.number),
                    network=called[each.network],
                    service=service,
                )
            except (IntentError, Invalid) as error:
                refusals[each] = error
        if missing:
            # Meanwhile another host may have published a port, or removed the container that declared it.
            state = await self._commit(service)
        return {each: error for each, error in refusals.items() if not _has(state, each)}

    async def _commit(self, id: str, edit: _Edit = lambda state: state) -> _State:
        """Apply `edit` and its consequences, in as many commits as that takes. Raises NotFound."""

        async def make(failed: Failed) -> Plan[_State | None]:
            before, revisions, unchanged = await self._read(id)
            after = _settled(edit(before))
            compares, writes = _changes(before, after, revisions)
            if not writes:
                return Plan(after)
            return Plan(None, (*unchanged, *compares), writes)

        while (state := await carry_out(self.store, make, f"declarations of service {id}")) is None:
            pass
        return state

    async def _read(self, id: str) -> tuple[_State, dict[str, Revision], list[Compare]]:
        """Return the state, the revisions of its records, and the compares that hold while nothing is new."""
        key, prefix = keys.service(id), keys.backend.prefix(id)
        own, backends = await self.store.snapshots([key, prefix])
        if key not in own.items:
            raise NotFound(f"service {id} is gone", "start its container again")
        uses = await uses_of(self.store, id)
        state = _State(
            decode(Service, own.items[key].value),
            decode_all(Backend, backends.items),
            uses.publications,
        )
        revisions = {each: item.revision for each, item in (*own.items.items(), *backends.items.items())}
        revisions |= {use.key: use.revision for use in uses.found}
        same_backends = PrefixUnchanged(prefix, backends.revision)
        return state, revisions, [KeyAt(key, revisions[key]), same_backends, uses.unchanged]


def _declared(state: _State, port: str, declaration: Declaration) -> _State:
    """Return the state in which the port's backend has the declaration."""
    if any(each.port == port and each.declared is None for each in state.backends):
        state = _State(*adopted(state.service, state.backends, state.publications, declaration))

    def renewed(backend: Backend) -> Backend:
        before = backend.declared or declaration
        now = replace(declaration, sequence=before.sequence, is_drained=before.is_drained)
        return replace(backend, declared=now)

    backends = [renewed(each) if each.port == port else each for each in state.backends]
    return _State(state.service, backends, state.publications)


def _settled(state: _State) -> _State:
    wanted = merging.merged(state.backends)
    kept = [
        each
        for each in state.publications
        if not is_declared(each) or as_declared(each) in wanted.publications
    ]
    service = merging.updated(state.service, wanted, {(each.protocol, each.target_port) for each in kept})
    try:
        service_spec.check(service)
    except Invalid:
        service = state.service  # `_differences` reports it.
    if state.backends and service.is_retired:
        service = replace(service, is_retired=False)
    return _State(service, merging.drained(service, state.backends), kept)


def _changes(
    before: _State, after: _State, revisions: dict[str, Revision]
) -> tuple[list[Compare], list[Write]]:
    """Return the next commit towards `after`."""
    compares: list[Compare] = []
    writes: list[Write] = []
    kept = {each.id: each for each in after.publications}
    differing = [each for each in before.publications if kept.get(each.id) != each]
    for each in differing[:_PUBLICATIONS_AT_ONCE]:
        key, had = keys.publication(each.id), records_of(each)
        compares.append(KeyAt(key, revisions[key]))
        if each.id in kept:
            writes += changed(had, records_of(kept[each.id]), key=key, revision=revisions[key])[1]
        else:
            writes += gone(had)
    if len(differing) > _PUBLICATIONS_AT_ONCE:
        return compares, writes
    if after.service != before.service:
        writes.append(Put(keys.service(after.service.id), encode(after.service)))
    backends = [now for was, now in zip(before.backends, after.backends, strict=True) if was != now]
    for backend in sorted(backends, key=lambda each: each.is_draining)[:_BACKENDS_AT_ONCE]:
        key = keys.backend(backend.service, backend.key)
        compares.append(KeyAt(key, revisions[key]))
        writes.append(Put(key, encode(backend)))
    return compares, writes


def _differences(state: _State, declaration: Declaration) -> Iterator[IntentError]:
    """Yield the parts of a declaration that the service does not have."""
    service = state.service
    way_out = "give all of its containers the same labels, or change it by 'plait service set'"
    if service.declared is None:
        way_out = (
            "labels did not create it, so change it by 'plait service set', or remove it by "
            f"'plait service delete {service.name} --force'"
        )
    targets = {(each.protocol, each.number): each.target for each in service.ports}
    for port in declaration.ports:
        if (target := targets.get((port.protocol, port.number))) != port.target:
            yield IntentError(
                f"service {service.name!r} forwards port {port.number}/{port.protocol} "
                f"{'nowhere' if target is None else f'to {target}'}, not to {port.target}",
                way_out,
            )
    asked, has = declaration.health, service.health
    if asked is not None and (has is None or (has.check, has.path) != (asked.check, asked.path)):
        yield IntentError(f"service {service.name!r} does not have the label's health check", way_out)
    for each in declaration.publications:
        if not _has(state, each):
            yield IntentError(
                f"port {each.number}/{each.protocol} is not published for port {each.target} of service "
                f"{service.name!r}",
                "give all of its containers the same labels",
            )


def _has(state: _State, wanted: DeclaredPublication) -> bool:
    return wanted in map(as_declared, state.publications)
