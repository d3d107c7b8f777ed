"""Names as containers, by the records that `plait ps` lists. The first of these meanings that exists counts:

    CONTAINER             all containers with that name; there may be one on each host
    SERVICE               its containers, except those of `docker compose run`
    APPLICATION/SERVICE   the same, if several applications have such a service
    APPLICATION           all its services
    ID                    the container whose id begins like that

NAME@HOST leaves out other hosts. Only the records of the caller's `Scope` count, so neither a result nor an
error shows another container. Containers outside of Plait's networks are left out of an application on a
host that has nothing else of it, because they are probably those of an unrelated project.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple

from plait.intent.cluster.containers import Scope, read_containers
from plait.intent.cluster.host_states import read_hosts
from plait.intent.errors import Ambiguous, IntentError, NotFound, NotUp, some
from plait.model import checks
from plait.model.engines.container_records import SENDS_LOGS, TURN_ON_LOGS, ContainerRecord
from plait.model.entities import LiveHost
from plait.model.messages import Message
from plait.model.typos import misspelt
from plait.store import keys
from plait.store.api import Change, Reader, Store, StoreError
from plait.store.follow import Changes, Unavailable, follow
from plait.store.reads import reported

_ID = re.compile(r"[0-9a-f]{4,64}")
_INTERIM = re.compile(r"^[0-9a-f]{12}_")
"""Compose creates a container's successor with this prefix, and renames it just before its start."""
_REST_S = 0.5
"""The pause between two readings of all records."""


class Source(NamedTuple):
    """A container. `run` changes with each start and each end."""

    host: str
    id: str
    name: str
    engine: str
    created_at: int
    run: tuple[str, int, int, int]

    def __str__(self) -> str:
        return f"container {self.name!r} on host {self.host!r}"


class _Wanted(NamedTuple):
    """The containers with this `name` or these `ids`, or else those of a service. None: any.

    `bridged_on`: the hosts on which containers outside of Plait's networks count.
    """

    ids: frozenset[str] = frozenset()
    host: str | None = None
    application: str | None = None
    service: str | None = None
    bridged_on: frozenset[str] | None = None
    name: str | None = None

    def has(self, record: ContainerRecord) -> bool:
        if self.host not in (None, record.host):
            return False
        if self.ids:
            return record.id in self.ids or record.name == self.name
        return (
            bool(record.service)
            and not record.is_one_off
            and self.application in (None, record.application)
            and self.service in (None, record.service)
            and (bool(record.project) or self.bridged_on is None or record.host in self.bridged_on)
        )


class Selection:
    """The containers that some names mean. `unclear`: the errors of other names. `notes`: see `Start`."""

    def __init__(self, names: Iterable[str], records: Iterable[ContainerRecord], scope: Scope) -> None:
        """Raises NotFound or Ambiguous if no name is clear."""
        everywhere = list(records)
        self._scope, records = scope, list(filter(scope.has, everywhere))
        self._wanted: list[_Wanted] = []
        self.unclear: list[IntentError] = []
        self.notes: list[str] = []
        for text in names:
            name, at, host = text.partition("@")
            named = [one for one in _named(name, everywhere) if not at or one.host == host]
            hint = scope.hint((one for one in named if one.project), f"{text[:64]!r} has containers")
            try:
                wanted = _meaning(text, records, scope.project)
            except (NotFound, Ambiguous) as error:
                is_elsewhere = hint and isinstance(error, NotFound)
                self.unclear.append(NotFound(error.problem, str(hint)) if is_elsewhere else error)
                continue
            self._wanted.append(wanted)
            self.notes += filter(None, (_left_out(name, wanted, filter(scope.has, named)), hint))
        if self.unclear and not self._wanted:
            raise self.unclear[0]
        self.sources = self._among(records)
        self.has_service = not all(wanted.ids for wanted in self._wanted)
        self.is_single = len(self.sources) == 1 and not self.has_service

    async def changes(self, store: Store) -> AsyncGenerator[list[Source], None]:
        """Yield the containers now, and whenever they may have changed. An outage changes nothing."""
        sources, is_outdated = self.sources, False
        yield sources
        async with aclosing(follow(store, keys.CONTAINER_RECORDS)) as updates:
            async for update in updates:
                if isinstance(update, Changes):
                    known = {keys.container(source.host, source.id) for source in sources}
                    is_outdated |= any(each.key in known or self._is_wanted(each) for each in update.changes)
                else:
                    is_outdated = not isinstance(update, Unavailable)
                # The watch is only a hint, because it has the unscreened records of confined hosts.
                while is_outdated:
                    with suppress(StoreError):
                        sources = self._among((await read_containers(store)).records)
                        is_outdated = False
                        yield sources
                    await asyncio.sleep(_REST_S)

    def _is_wanted(self, change: Change) -> bool:
        record = reported(ContainerRecord, change.key, change.value)
        return record is not None and bool(self._among([record]))

    def _among(self, records: Iterable[ContainerRecord]) -> list[Source]:
        chosen = (
            record
            for record in filter(self._scope.has, records)
            if any(wanted.has(record) for wanted in self._wanted)
        )
        return [
            Source(each.host, each.id, _final_name(each), each.engine, each.created_at, _run_of(each))
            for each in sorted(chosen, key=lambda record: (record.name, record.host))
        ]


def _final_name(record: ContainerRecord) -> str:
    return _INTERIM.sub("", record.name) if record.application else record.name


def _run_of(record: ContainerRecord) -> tuple[str, int, int, int]:
    return record.state, record.started_at, record.finished_at, record.restarts


async def select(store: Reader, names: Iterable[str], scope: Scope) -> Selection:
    """Raises NotFound, Ambiguous, Invalid, StoreError."""
    checks.name(scope.project, "project")
    return Selection(names, (await read_containers(store)).records, scope)


def _named(name: str, records: Iterable[ContainerRecord]) -> list[ContainerRecord]:
    """Return the containers that a name may mean, in any of its meanings but that of an id."""
    return [
        record
        for record in (records if name else ())
        if name == record.name
        or (not record.is_one_off and name in (record.service, record.application, record.workload))
    ]


def _left_out(name: str, wanted: _Wanted, named: Iterable[ContainerRecord]) -> Message | None:
    """Return a note about those of the `named` containers that the name's meaning leaves out."""
    others = [record for record in named if not wanted.has(record)]
    if wanted.ids and (services := sorted(one.workload for one in others if one.service == name)):
        return Message(f"{name!r} is read as a container's name", f"write {services[0]} for the service")
    if hosts := sorted({one.host for one in others if wanted._replace(bridged_on=None).has(one)}):
        return Message(
            f"{name!r} on {', '.join(hosts)} is left out, because it is in no network of Plait's",
            f"write {name}@{hosts[0]} for that one",
        )
    return None


def _meaning(text: str, records: Sequence[ContainerRecord], project: str) -> _Wanted:
    """Raises NotFound, Ambiguous."""
    name, at, given = text.partition("@")
    host = given if at else None
    records = [record for record in records if host in (None, record.host)]
    application, slash, service = name.partition("/")
    services = [_Wanted(application=application, service=service)]
    if not slash:
        services = [_Wanted(service=name), _Wanted(application=name)]
    if found := [record for record in records if record.name == name]:
        return _Wanted(frozenset(record.id for record in found), host, name=name)
    for wanted in services if name else ():
        if found := list(filter(wanted.has, records)):
            applications = sorted({record.application for record in found})
            if len(applications) > 1:
                raise Ambiguous(
                    f"{name!r} is a service of {some('application', applications)}",
                    f"write APPLICATION/{name}",
                )
            wanted = wanted._replace(host=host, application=applications[0])
            if not any(record.project for record in found):
                return wanted
            watched = (one.host for one in records if one.project and one.application == wanted.application)
            return wanted._replace(bridged_on=frozenset(watched))
    if found := [record for record in records if _ID.fullmatch(name) and record.id.startswith(name)]:
        if len(found) > 1:
            raise Ambiguous(f"the ids of {len(found)} containers begin with {name!r}", "write more digits")
        return _Wanted(frozenset([found[0].id]), found[0].host)
    known = {each for record in records for each in (record.name, record.service, record.application) if each}
    where = (f" on host {given[:64]!r}" if at else "") + f" in project {project!r}"
    meant = next(iter(misspelt(name[:64], known)), None)
    raise NotFound(
        f"there is no container or service {name[:64]!r}{where}",
        f"write {meant!r}, or see 'plait ps'" if meant else "see 'plait ps'",
    )


async def sending_host(store: Reader, name: str) -> LiveHost:
    """Return a host that sends logs now. Raises NotUp, StoreError."""
    host = next((state for state, _ in await read_hosts(store, [name])), None)
    if host is not None and host.agentless is not None:
        raise NotUp(f"host {name!r} has no agent that could send logs", "use 'docker logs' there")
    if host is None or host.live is None or host.health is None:
        raise NotUp(f"the agent on host {name!r} is not running, so its logs are missing", "start it")
    if SENDS_LOGS not in host.live.abilities:
        raise NotUp(
            f"host {name!r} does not send its containers' logs",
            f"{TURN_ON_LOGS.format(where='there')}, or use 'docker logs' there",
        )
    return host.live
