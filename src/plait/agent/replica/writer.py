"""Writes a host's pending changes to the store, by their state and not in the order in which they were made.

A replaced container passes its name, addresses and published ports on to the next one, and its service and
HTTP route have to outlast the exchange. So a port is removed in two steps:

    retire removed ports --> write new and changed ones --> delete the retired ones

A retired port has no claim left, and its addresses are the host's spare ones. A port that nothing
uses has nothing to pass on, so the first step deletes it. Every step reads the store first, so it can be
repeated after a crash or a lost answer.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import starmap

from msgspec.structs import replace

from plait.agent.replica.pending import Pending, followed_key
from plait.agent.replica.replica import Replica
from plait.intent import Intent, IntentError, NotFound, Stale, Taken
from plait.intent.closing import closed_group
from plait.intent.cluster.docker import remove_docker, write_docker
from plait.intent.commit import spares
from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone, in_flight
from plait.intent.lookup import names
from plait.intent.lookup.uses import readdressed, uses_of
from plait.intent.ports.deletion import delete_ports, plan_unused
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, Port
from plait.model.networks import addresses
from plait.model.networks.dns_names import has_former_name, is_of_task
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.security.policy import IMPLICIT
from plait.model.services import Backend, BackendHealth
from plait.store import keys, relations
from plait.store.api import MAX_COMMIT_OPS, Compare, Delete, Put, Write
from plait.store.kinds import CLAIM, has_trait, key_of, records_of, records_of_all, type_at
from plait.store.reads import Items, as_read, decode_all, portions, read_all, read_objects

_PORTS_TOGETHER = 12
"""Their requests are joined (`joint_requests.py`)."""
_PUBLICATIONS_TOGETHER = MAX_COMMIT_OPS // 10
_UNTIDY = "removed network"
"""The topic of notes of the Docker networks that `tidy` has yet to get."""
_CLAIMED = {"ip": "address", "mac": "MAC"}


class _Lost(IntentError):
    """The store has given a port's address or MAC to another, or lacks its network."""


class Writer:
    """`problems`: the refusals of the last `write`, whose changes stay pending.

    `on_lost` gets a port that must be removed, and the reason. `tidy` gets a Docker network after its
    removal. While `is_shutting_down`, HTTP routes keep their retired ports, because the store may be
    unavailable when the containers return.
    """

    def __init__(self, replica: Replica, on_lost: Callable[[Port, str], None]) -> None:
        self.problems: list[str] = []
        self.tidy: Callable[[Intent, DockerNetwork], Awaitable[None]] | None = None
        self.is_shutting_down: Callable[[], Awaitable[bool]] | None = None
        self._store = replica
        self._records = replica.records
        self._host = replica.records.host
        self._on_lost = on_lost

    async def write(self) -> None:
        """Write all changes that are pending now. Raises StoreError."""
        self.problems, pending = [], dict(self._records.pending)

        def pending_of(kind: type[Entity], *, removed: bool) -> dict[str, Pending]:
            return {k: p for k, p in pending.items() if type_at(k) is kind and (p.value is None) == removed}

        async def take(step: Callable[[str, Pending], Awaitable[None]], key: str) -> None:
            with self._refusal_noted():
                await step(key, pending[key])

        ports = pending_of(Port, removed=False)
        steps = (
            (self._write_network, pending_of(DockerNetwork, removed=False), 1),
            (self._retire_port, pending_of(Port, removed=True), _PORTS_TOGETHER),
            (self._write_port, ports, 1 if any(map(self._frees_name, ports)) else _PORTS_TOGETHER),
            (self._delete_port, pending_of(Port, removed=True), _PORTS_TOGETHER),
            (self._delete_network, pending_of(DockerNetwork, removed=True), 1),
        )
        await self._write_publications(pending_of(Publication, removed=True))
        for step, changes, together in steps:
            await in_flight(changes, partial(take, step), at_once=min(together, len(changes)))
        for docker in self._records.notes(_UNTIDY, DockerNetwork).values():
            with self._refusal_noted():
                await self._tidy(docker)
        await self._write_publications(pending_of(Publication, removed=False))
        self._records.settle({key: change for key, change in pending.items() if self._is_obsolete(key)})

    def tidy_later(self, docker: DockerNetwork) -> None:
        """Have the next `write` give a removed network to `tidy`, also after a restart or an outage."""
        self._records.note(_UNTIDY, docker.id, docker)

    @contextmanager
    def _refusal_noted(self) -> Iterator[None]:
        try:
            yield
        except (IntentError, Invalid) as error:
            self.problems.append(f"the store lacks a change of this host's containers, because {error}")

    def _is_obsolete(self, key: str) -> bool:
        """Whether a backend or its health has lost its port. Their own parts write these two kinds."""
        bound = keys.bound(self._host, key.rpartition("/")[2])
        has_port = bound in self._records.items or bound in self._records.pending
        return type_at(key) in (Backend, BackendHealth) and not has_port

    # -- ports

    def _frees_name(self, key: str) -> bool:
        """Whether a container was renamed. A later change may need its former name."""
        if "name" in self._records.pending[key].fields and (stored := self._records.stored_value(key)):
            with suppress(Invalid):
                return bool(decode(Port, stored).aliases)
        return False

    async def _write_port(self, key: str, change: Pending) -> None:
        async def make(failed: Failed) -> Plan[None]:
            nonlocal change
            items = (await self._store.verify([key])).items
            stored = items[key].value if key in items else None
            if (latest := self._records.pending[key]).value is None:
                return Plan(None)
            change = latest
            if (value := change.applied_to(stored)) is None or value == stored:
                return Plan(None)
            before, after = None if stored is None else decode(Port, stored), decode(Port, value)
            compares, writes = await self._plan_port(before, after)
            return Plan(None, (as_read(items, key), *compares), writes)

        id = key.rpartition("/")[2]
        try:
            await carry_out(self._store, make, f"port {id}")
        except _Lost as error:
            if (port := self._records.port(id)) is not None:
                self._on_lost(port, error.problem)
            return
        self._records.settle({key: change})

    async def _plan_port(self, before: Port | None, port: Port) -> tuple[list[Compare], list[Write]]:
        had = {} if before is None else records_of(before)
        needed = sorted(set(relations.port_needs(port)) - set(relations.port_needs(before) if before else ()))
        claims = [k for k in records_of(port) if k not in had and (has_trait(k, CLAIM) or k == key_of(port))]
        stored = await read_all(self._store, [*needed, *claims])
        if (
            fitted := await self._resolve_conflicts(before, port, stored, set(needed) - stored.keys())
        ) != port:
            return await self._plan_port(before, fitted)
        compares, writes = ([], []) if before is None else await readdressed(self._store, before, port)
        for claim in stored.keys() & claims:
            await self._refuse_foreign(port, claim, stored[claim].value)
            writes.append(Delete(spares.spare_key(self._host, claim)))
        compares += (as_read(stored, key) for key in (*needed, *claims))
        return compares, [*writes, *_writes_between(had, records_of(port))]

    async def _resolve_conflicts(
        self, before: Port | None, port: Port, found: Items, missing: set[str]
    ) -> Port:
        """Return a port with another name if its own is taken, and closed if one of its groups is deleted."""
        if any(key.startswith(keys.NETWORKS) for key in missing):
            raise _Lost("its network or subnet was deleted", "create it again")
        if key_of(port) in found:
            raise _Lost("the store has it on another host", "move it back")
        if deleted := {group for group in port.groups if keys.group(group) in missing}:
            groups = set(port.groups) - deleted
            if not all(group.startswith(IMPLICIT) for group in deleted):
                groups.add(await closed_group(Intent(self._store, project=port.project)))
            return replace(port, groups=tuple(sorted(groups)))
        if names.name_key(Port, port.project, port.name) not in found:
            return port
        if before is not None and before.name != before.id and not has_former_name(before, port.aliases):
            return replace(port, name=before.name)
        return replace(port, name=f"{port.name[:54]}-{names.new_id()}")

    async def _refuse_foreign(self, port: Port, claim: str, owner: bytes) -> None:
        """Raises IntentError unless a claim is a spare address of this host."""
        if owner == spares.owner(self._host):
            return
        kind, *_, value = claim.removeprefix(keys.ALLOCATIONS).split("/")
        claimed = f"{_CLAIMED.get(kind, kind)} {value}"
        error = await names.claimed_error(self._store, claim, owner, claimed, "wait a moment")
        bound = keys.bound(self._host, owner.decode())
        # A port of this host without a link is about to be removed.
        if spares.holder(owner) or (await self._store.verify([bound])).items:
            raise error
        # A swarm assigns an address again when its task has ended, which that task's host may write later.
        if self._records.is_of_swarm(port.network):
            others = await read_objects(self._store, Port, [keys.port(port.network, owner.decode())])
            is_freed = not (await self._store.get([claim])).items or any(not other.ips for other in others)
            if is_freed or any(map(is_of_task, others)):
                raise error
        raise _Lost(error.problem, "restart the container")

    async def _retire_port(self, key: str, change: Pending) -> None:
        async def make(failed: Failed) -> Plan[None]:
            items = (await self._store.verify([key])).items
            if key not in items or (port := decode(Port, items[key].value)) == (retired := _retired(port)):
                return Plan(None)
            held = {}
            for fixed in port.addresses:
                held[keys.address(fixed.subnet, fixed.address)] = spares.owner(self._host)
                held[keys.spare(self._host, fixed.subnet, fixed.address)] = port.network.encode()
            if (deletion := await plan_unused(self._store, port)) is not None:
                removals = (write for write in deletion.writes if write.key not in held)
                return Plan(
                    None, (as_read(items, key), *deletion.compares), (*removals, *starmap(Put, held.items()))
                )
            records, uses = records_of(retired) | held, await uses_of(self._store, port.id)
            if uses.publications:
                published = Intent(self._store, project=port.project).published
                await published.unpublish_all([publication.id for publication in uses.publications])
                uses = await uses_of(self._store, port.id)
            writes = _writes_between(records_of(port), records)
            for use in uses.found:
                if isinstance(use.thing, Backend):
                    writes.append(Put(use.key, encode(replace(use.thing, ips=()))))
                elif isinstance(use.thing, FloatingAddress | Publication):
                    writes += use.release()
            return Plan(None, (as_read(items, key), *uses.compares), writes)

        await carry_out(self._store, make, f"port {key.rpartition('/')[2]}")

    async def _delete_port(self, key: str, change: Pending) -> None:
        if (stored := self._records.stored_value(key)) is not None:
            port = decode(Port, stored)
            uses = await uses_of(self._store, port.id)
            if port.addresses or any(map(self._awaits_successor, uses.backends)):
                return
            is_routed = 0 < len(uses.backends) < len(uses.found)
            if is_routed and self.is_shutting_down is not None and await self.is_shutting_down():
                return
            await delete_ports(self._store, [port], missing_is_fine=True)
            await self._store.verify([key])
            for backend in uses.backends:
                if backend.declared is not None:
                    await Intent(self._store, project=port.project).declarations.settle(backend.service)
        self._records.settle({key: change})

    def _awaits_successor(self, backend: Backend) -> bool:
        prefix, pending = keys.backend.prefix(backend.service), self._records.pending
        return any(key.startswith(prefix) and change.value is not None for key, change in pending.items())

    # -- published ports

    async def _write_publications(self, changes: Mapping[str, Pending]) -> None:
        for portion in portions(list(changes), _PUBLICATIONS_TOGETHER):
            with self._refusal_noted():
                make = partial(self._plan_publications, {key: changes[key] for key in portion})
                done = await carry_out(self._store, make, "published ports")
                self._records.settle({key: changes[key] for key in done})

    async def _plan_publications(self, changes: Mapping[str, Pending], failed: Failed) -> Plan[Sequence[str]]:
        stored = (await self._store.verify(list(changes))).items
        removed = {key: item for key, item in stored.items() if changes[key].value is None}
        compares: list[Compare] = [as_read(removed, key) for key in removed]
        writes, done = gone(records_of_all(decode_all(Publication, removed))), dict.fromkeys(changes)
        new = [
            thing for key in changes.keys() - stored.keys() if (thing := self._records.find(Publication, key))
        ]
        related = {
            publication: (*relations.publication_needs(publication), *_port_number_claims(publication))
            for publication in new
        }
        items = await read_all(self._store, {key for of_one in related.values() for key in of_one})
        for publication in new:
            if not items.keys() >= set(relations.publication_needs(publication)):
                if keys.bound(self._host, publication.port or "") in self._records.pending:
                    del done[followed_key(publication)]
            elif not items.keys().isdisjoint(_port_number_claims(publication)):
                del done[followed_key(publication)]
                with self._refusal_noted():
                    number = f"{publication.number}/{publication.protocol}"
                    raise Taken(f"port {number} is published twice", "see 'plait published list'")
            else:
                absent, puts = born(records_of(publication))
                compares += (*absent, *(as_read(items, key) for key in related[publication]))
                writes += puts
        return Plan(list(done), compares, writes)

    # -- Docker's networks

    async def _write_network(self, key: str, change: Pending) -> None:
        is_stored = (await self._store.verify([key])).items
        if not is_stored and (docker := self._records.find(DockerNetwork, key)) is not None:
            with suppress(Stale, NotFound):  # Its network was deleted, which its containers report.
                await write_docker(self._store, docker)
        self._records.settle({key: change})

    async def _delete_network(self, key: str, change: Pending) -> None:
        stored = decode_all(DockerNetwork, (await self._store.verify([key])).items)
        if any(self._has_ports_to_delete(docker.network) for docker in stored):
            return  # `tidy` would find the network in use, and nobody would remove it later.
        for docker in stored:  # First, because the agent may end before the store has answered.
            self._records.note(_UNTIDY, docker.id, docker)
        if (removed := await remove_docker(self._store, self._host, key.rpartition("/")[2])) is not None:
            self._records.note(_UNTIDY, removed.id, removed)
        self._records.settle({key: change})

    def _has_ports_to_delete(self, network: str) -> bool:
        removed = (key for key, change in self._records.pending.items() if change.value is None)
        stored = (self._records.stored_value(key) for key in removed if type_at(key) is Port)
        return any(value and decode(Port, value).network == network for value in stored)

    async def _tidy(self, docker: DockerNetwork) -> None:
        """Only a conflict with other writers, or a failure of the store, is worth another attempt."""
        if self.tidy is None:
            return
        try:
            if not (await self._store.get([keys.confined(self._host)])).items:  # It removes no network.
                await self.tidy(Intent(self._store, project=docker.project), docker)
        except (IntentError, Invalid) as error:
            self._records.note(_UNTIDY, docker.id, docker if isinstance(error, Stale) else None)
            raise
        self._records.note(_UNTIDY, docker.id, None)


def _retired(port: Port) -> Port:
    """Return a port without claims. It keeps the prefix of its device, so that it counts as a leftover."""
    device, mac = (port.device or "")[:-8] + port.id[-8:], addresses.mac_of(port.id)
    return replace(port, name=port.id, mac=mac, device=device, addresses=())


def _writes_between(before: Mapping[str, bytes], after: Mapping[str, bytes]) -> list[Write]:
    puts = (Put(key, value) for key, value in after.items() if before.get(key) != value)
    return [*puts, *gone(before.keys() - after.keys())]


def _port_number_claims(publication: Publication) -> list[str]:
    """Return the claims of a published port's number at its own host, and at all hosts."""
    number = publication.network, str(publication.protocol), publication.number
    return [keys.published(*number, holder) for holder in (publication.holder, None)]
