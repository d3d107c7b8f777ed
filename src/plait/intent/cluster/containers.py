"""Reads the containers of all hosts, from the records that their agents write."""

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from plait.intent.cluster.host_states import HostState, host_states
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import some
from plait.intent.lookup.names import network_of_port
from plait.model.engines.container_records import ContainerRecord, End
from plait.model.entities import DEFAULT_PROJECT
from plait.model.messages import Message
from plait.store import keys, screened
from plait.store.api import Reader
from plait.store.reads import Items, reported


class Scope(NamedTuple):
    """The containers that a caller may list in a project, or in all, and whose logs it may ask for.

    Only admins have those without a project. One that several projects share may log the requests of all.
    """

    project: str
    is_admin: bool
    all_projects: bool = False

    def has(self, record: ContainerRecord) -> bool:
        if self.all_projects:
            return self.is_admin or bool(record.project)
        is_own = bool(record.project) and not record.is_shared
        return (record.project or DEFAULT_PROJECT) == self.project and (is_own or self.is_admin)

    def hint(self, records: Iterable[ContainerRecord], subject: str) -> Message | None:
        """Return the hint that some of the `records` are in other projects. Only an admin gets one."""
        projects = sorted({record.project or DEFAULT_PROJECT for record in records} - {self.project})
        if self.all_projects or not (self.is_admin and projects):
            return None
        where = some("project", projects) if projects[1:] else f"project {projects[0]!r}"
        return Message(f"{subject} in {where}", f"add --project {'NAME' if projects[1:] else projects[0]}")


class Containers(NamedTuple):
    """`records`: by host and id. `hosts`: all that the cluster knows, by name."""

    records: list[ContainerRecord]
    hosts: dict[str, HostState]

    def is_current(self, record: ContainerRecord) -> bool:
        """Whether its host's agent runs, and its engine answers."""
        return self.hosts[record.host].health is not None and not record.unseen_since

    def as_of(self, record: ContainerRecord) -> float | None:
        """Return when a record that is not current was last known to be true; None if that is unknown."""
        return record.unseen_since or self.hosts[record.host].silent_since


async def read_containers(store: Reader, *, project: str | None = None) -> Containers:
    """Return the containers of a project; with None those of all projects and of none. Raises StoreError.

    The records of an unknown host are left out, because no agent would ever correct them.
    """
    hosts = await host_states(store)
    return containers_among(await screened.below(store, keys.CONTAINER_RECORDS), hosts, project)


def containers_among(items: Items, hosts: Collection[HostState], project: str | None = None) -> Containers:
    """As `read_containers`, from records that are screened already."""
    known = {state.host.name: state for state in hosts}
    records = _of_their_authors(items)
    return Containers(
        [record for record in records if record.host in known and project in (None, record.project)], known
    )


def networks_of(record: ContainerRecord) -> set[str]:
    """Return the ids of the Plait networks in which a container has ports now."""
    return set(filter(None, map(network_of_port, record.ports)))


def dated(end: End | None) -> str:
    """Return an end for a problem's text, like "out of memory, at 2027-01-02T13:23:37Z"."""
    return f"{end}, at {utc_text(end.at)}" if end else "exit code unknown"


def _of_their_authors(items: Items) -> Iterator[ContainerRecord]:
    """A host may write any bytes to its own keys, also a record about another host."""
    for key, item in items.items():
        record = reported(ContainerRecord, key, item.value)
        if record is not None and key == keys.container(record.host, record.id):
            yield record
