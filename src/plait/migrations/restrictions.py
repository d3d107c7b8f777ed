"""Gives the restrictions in a running container's ports to that container on that host.

Version 0.5 stored them only in the ports, which end with the container's run. No port changes its filter:

Rule 1: a restriction that only some of a container's ports have stays in their networks.
Rule 2: `connect` migrates, too. Otherwise the next start would keep a group, and lose the exception from it.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from plait.intent.closing import open_groups
from plait.intent.errors import NotFound
from plait.intent.intent import Intent
from plait.intent.lookup import listing
from plait.intent.policy.connections import Connection
from plait.intent.restrictions import NamedRestrictions
from plait.intent.targets import Target
from plait.model.engines.containers import by_container, container_key
from plait.model.entities import Port
from plait.model.security.policy import PERSONAL, Group
from plait.model.security.restrictions import Restrictions, Selector, Subject
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_below


async def migrate(store: Store, host: str, given: Mapping[str, Restrictions] = {}) -> None:
    """Migrate the ports of a host. Raises IntentError, Invalid, StoreError.

    `given`: the restrictions that selectors have given its ports (ids), and that may have ended since.
    """
    ports = [
        port for port in await read_below(store, Port, keys.bound.prefix(host)) if _may_be_restricted(port)
    ]
    for project in sorted({port.project for port in ports}):
        await _Project(Intent(store, project=project), given).migrate(host)


def _may_be_restricted(port: Port) -> bool:
    return port.workload is not None and bool(
        {*port.groups} - {*port.labelled} or port.qos or not port.enabled
    )


class _Project:
    def __init__(self, intent: Intent, given: Mapping[str, Restrictions]) -> None:
        self._intent, self._given = intent, given
        self._restrictions = NamedRestrictions(intent)

    async def migrate(self, host: str) -> None:
        self._ports = {port.id: port for port in await self._intent.ports.list()}
        self._networks = await listing.network_names(self._intent.store, self._ports.values())
        self._groups = {group.id: group for group in await self._restrictions.groups()}
        own = [port for port in self._ports.values() if port.host == host and port.workload]
        for ports in by_container(own):
            with suppress(NotFound):  # The container or the group is gone.
                await self._migrate_container(ports)
        pairs = await self._intent.connections.by_ids()
        done = set[Connection]()
        for pair in pairs:
            if pair not in done and any(PERSONAL + port.id in (pair.one, pair.other) for port in own):
                with suppress(NotFound):
                    done |= await self._migrate_pair(pair, pairs)

    async def _migrate_container(self, ports: Sequence[Port]) -> None:
        restrictions, unnamed = self._restrictions, {port.id: await self._unnamed(port) for port in ports}
        for group in sorted(set[str]().union(*(own.groups for own in unnamed.values()))):
            targets = self._targets(ports, {id for id, own in unnamed.items() if group in own.groups})
            await restrictions.add(group, list(targets))
        for target in self._targets(ports, {id for id, own in unnamed.items() if own.is_disabled}):
            await restrictions.disable(target)
        for qos in {own.qos for own in unnamed.values() if own.qos}:
            for target in self._targets(ports, {id for id, own in unnamed.items() if own.qos == qos}):
                await restrictions.store_limits(target, qos)

    async def _unnamed(self, port: Port) -> Restrictions:
        """Return the restrictions of a port that neither a label nor a selector explains."""
        named = Restrictions.of(self._subject(port), self._groups.values())
        given = self._given.get(port.id, Restrictions())
        return Restrictions(
            frozenset(await open_groups(self._intent, port)) - {*port.labelled, *named.groups, *given.groups},
            not (port.enabled or named.is_disabled or given.is_disabled),
            None if port.qos in (named.qos, given.qos) else port.qos,
        )

    async def _migrate_pair(self, pair: Connection, pairs: Collection[Connection]) -> set[Connection]:
        """Replace a pair policy, and those of the same containers' other ports. Return all of these."""

        def between(ones: Sequence[str], others: Sequence[str]) -> set[Connection]:
            return {Connection.between(one, other, pair.policy) for one in ones for other in others}

        near, far = self._siblings(pair.one), self._siblings(pair.other)
        if not between(near, far) <= set(pairs):
            near, far = [pair.one], [pair.other]
        await self._restrictions.store_pair(self._end(near), self._end(far), pair.policy)
        for replaced in (done := between(near, far)):
            await self._restrictions.forget_pair(replaced)
        return done

    def _siblings(self, group: str) -> list[str]:
        """Return the own groups (ids) of all ports of the same container; any other group is alone."""
        port = self._ports.get(group.removeprefix(PERSONAL))
        if port is None or port.workload is None:
            return [group]
        return [PERSONAL + other.id for other in self._container_of(port)]

    def _end(self, groups: Sequence[str]) -> Target | Group:
        ports = [self._ports[id] for group in groups if (id := group.removeprefix(PERSONAL)) in self._ports]
        if not ports:
            if groups[0] not in self._groups:
                raise NotFound(f"group {groups[0]!r} is gone already", "leave it out")
            return self._groups[groups[0]]
        if ports[0].workload is None:
            return Target(None, ports)
        return next(self._targets(self._container_of(ports[0]), {port.id for port in ports}))

    def _container_of(self, port: Port) -> list[Port]:
        return [other for other in self._ports.values() if container_key(other) == container_key(port)]

    def _targets(self, ports: Sequence[Port], chosen: Collection[str]) -> Iterator[Target]:
        """Yield the targets for the chosen ones (ids) of a container's ports, under rule 1."""
        subjects = [self._subject(port) for port in ports]
        if len(chosen) == len(ports):
            yield Target(Selector(subjects[0].name, subjects[0].host), ports, subjects)
            return
        for port, subject in zip(ports, subjects, strict=True):
            if port.id in chosen:
                yield Target(Selector(subject.name, subject.host, subject.network), [port], [subject])

    def _subject(self, port: Port) -> Subject:
        return Subject.of(port, self._networks.get(port.network, ""))
