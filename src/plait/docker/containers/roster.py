"""Docker's containers in Plait's networks, running or not. Each is on the host's disk until it is removed.

Rule 1: a container that dockerd starts while it answers no request has the groups of its recorded labels.
Rule 2: during an outage of the store, no new container gets the address of a stopped one.
Rule 3: a container keeps the services and the group of domains that its labels name (`label_needs.py`).
Rule 4: while dockerd starts, it names no container. So those that return share their former addresses.
Rule 5: a container whose name differs from its entry's was renamed, and keeps that name's restrictions.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.engines.containers import Member
from plait.frontends.engines.label_needs import needs_in
from plait.frontends.engines.labels import service_names
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.model.engines.label_needs import LabelNeed
from plait.model.entities import Declarer, FixedAddress, FormerNames, Network
from plait.model.routing.topology import span
from plait.model.services import Service
from plait.net.docker import dockerd
from plait.net.docker.containers import ListedContainer
from plait.net.docker.saved import read_saved
from plait.store import keys

T = TypeVar("T")
_CONTAINERS, _ENGINE = "roster", "Docker"
"""Topics of notes."""
_SANDBOX = re.compile(rb'\{"ID":"[0-9a-f]{64}","Cid":"([0-9a-f]{64})"')
_READS = 3
"""Docker may move a record to an earlier page of its file during a read."""


class RosterEntry(msgspec.Struct, frozen=True):
    """`addresses`: those of its last run, by the id of each of its networks.

    `restarts`: it has a restart policy. `fixed`: the addresses of its `--ip` and `--ip6`.
    `is_finished`: it is a one-off that does not run, and so declares no service.
    `projects`: those of its networks, which a stored note may lack.
    """

    member: Member
    workload: str | None
    addresses: dict[str, tuple[FixedAddress, ...]]
    restarts: bool = False
    fixed: tuple[str, ...] = ()
    is_finished: bool = False
    projects: dict[str, str] = {}


class Roster:
    """`entries`: by the containers' ids."""

    def __init__(self, site: Site, reconciler: ContainerReconciler) -> None:
        self._site = site
        self._records = site.own.records
        self._reconciler = reconciler
        self._needs = reconciler.needs
        self._awaited: set[str] = set()
        self._daemon = dockerd.ABSENT
        self.entries = self._records.notes(_CONTAINERS, RosterEntry)
        self._records.watchers.append(self._records_changed)
        self._records_changed(list(self._records.items))
        for id, entry in self.entries.items():
            self._needs.put(f"Docker's {id}", self._needs_of(entry))

    def put(self, id: str, entry: RosterEntry | None) -> None:
        """Replace a container's entry; None: it was removed, or has left Plait's networks."""
        if entry is None:
            self._reconciler.restrictions.forget(id)
        else:
            self._note_name(id, entry.member.name)
        before, after = self._services_of(self.entries.pop(id, None)), self._services_of(entry)
        self.entries.put(id, entry)
        self._needs.put(f"Docker's {id}", self._needs_of(entry))
        if id in self._awaited:
            self.expect(self._awaited - {id})
        if before or after:
            self._report_declarers()

    def expect(self, labelled: Iterable[str]) -> None:
        """Note all containers of Docker (ids) that have labels for Plait. `put` follows for each."""
        self._awaited = set(labelled).difference(self.entries)
        self._needs.note_docker(is_known=not self._awaited)

    # -- rule 1

    def note_root(self, folder: str) -> None:
        """Remember the folder of Docker's data."""
        self._records.note(_ENGINE, "root", folder or None)

    def in_sandbox(self, namespace: str) -> RosterEntry | None:
        """Return the container that Docker is giving a network namespace; None if that is not certain."""
        return self.entries.get(self.owner_of(namespace))

    def owner_of(self, namespace: str) -> str:
        """Return the id of the container that has a network namespace; "" if it is not found."""
        return self._read(lambda root: sandbox_owner(root, namespace)) or ""

    def saved(self, id: str) -> ListedContainer | None:
        """Return a container from Docker's files; None if they can't be read."""
        return self._read(lambda root: read_saved(root, id))

    def _read(self, read: Callable[[Path], T]) -> T | None:
        if not self._site.has_agent:  # The files here are those of the controller's own Docker.
            return None
        for root in self._records.notes(_ENGINE, str).values():
            with suppress(OSError):
                return read(Path(root))
            # The agent's unit hides /home, where Docker may have its data.
            with suppress(OSError):
                if not self._daemon.is_alive:
                    self._daemon = dockerd.of_host() or dockerd.ABSENT
                return read(self._daemon.path_of(root))
        return None

    # -- rule 2

    def addresses_in(self, subnet: str) -> Mapping[str, str]:
        """Return the names of the containers by their last addresses in a subnet (an id)."""
        return {
            fixed.address: entry.member.name
            for entry in self.entries.values()
            for of_network in entry.addresses.values()
            for fixed in of_network
            if fixed.subnet == subnet
        }

    def fixed_in(self, network: str) -> set[str]:
        """Return the addresses that the containers of a network (an id) ask for."""
        return {at for entry in self.entries.values() if network in entry.addresses for at in entry.fixed}

    # -- rule 3

    def _needs_of(self, entry: RosterEntry | None) -> Iterator[LabelNeed]:
        if entry is None or entry.is_finished:
            return
        for id in entry.addresses:
            network = None if id in entry.projects else self._records.find(Network, keys.network(id))
            if project := network.project if network else entry.projects.get(id):
                yield from needs_in(entry.member.settings, project, id, entry.workload)

    def _services_of(self, entry: RosterEntry | None) -> dict[str, Service]:
        """Return the services that a container's labels mean, by id: see `serving.find_service`."""
        records, ids = self._records, set[str]()
        if entry is None or entry.is_finished or not (names := service_names(entry.member.settings)):
            return {}
        for network in filter(None, (records.find(Network, keys.network(id)) for id in entry.addresses)):
            dns_names = records.values(keys.service_on_network.prefix(network.id))
            for name in names:
                inside = {id for id, has in dns_names.items() if name.lower() in has.decode().split()}
                named = records.items.get(keys.name(Service.kind, network.project, name))
                ids |= inside if inside or named is None else {named.value.decode()}
        services = filter(None, (records.find(Service, keys.service(id)) for id in ids))
        return {service.id: service for service in services if service.declared is not None}

    def _records_changed(self, changed: Collection[str]) -> None:
        if any(key.startswith(keys.SERVICES) and key.endswith("/info") for key in changed):
            self._report_declarers()

    def _report_declarers(self) -> None:
        faults = self._site.engine.faults
        declarers = (
            Declarer(service, entry.member.name, entry.workload or "")
            for entry in self.entries.values()
            if entry.member.swarm_service is None  # Only the swarm starts a task.
            for service in self._services_of(entry)
        )
        faults.set_containers(replace(faults.containers, declarers=tuple(sorted(declarers))))

    # -- rule 5

    def former_names(self, id: str, name: str) -> FormerNames:
        """Return the former names of a container that has this name now."""
        self._note_name(id, name)
        return self._reconciler.restrictions.former_names(id)

    def _note_name(self, id: str, name: str) -> None:
        if (entry := self.entries.get(id)) is not None and entry.member.name != name:
            facts = (self._reconciler.facts(project, network) for network, project in entry.projects.items())
            groups = (group for of_network in facts for group in of_network.groups)
            self._reconciler.restrictions.note_rename(id, entry.member.name, entry.workload, groups)


def returning_addresses(entries: Iterable[RosterEntry], network: str) -> tuple[str, ...]:
    """Return the addresses for rule 4 in a network (an id): the lowest first, as on a bridge."""
    former, fixed = set[str](), set[str]()
    for entry in entries:
        fixed.update(entry.fixed)
        if entry.restarts:
            former.update(own.address for own in entry.addresses.get(network, ()))
    return tuple(sorted(former - fixed, key=span))


def sandbox_owner(root: Path, namespace: str) -> str:
    """Return the id of the container that has a network namespace; "" if it is not found. Raises OSError.

    Docker names the namespace after its sandbox, which it stores with the container's id before `Join`. It
    keeps that database locked, so the bytes are searched. A freed page can't mislead, because no sandbox has
    two containers. Source: moby, libnetwork/sandbox_store.go (`sbState`) and controller.go (`NewSandbox`).
    """
    if not re.fullmatch("[0-9a-f]{12}", sandbox := Path(namespace).name):
        return ""
    beginning = b'{"ID":"' + sandbox.encode()
    for _ in range(_READS):
        database = (root / "network/files/local-kv.db").read_bytes()
        at = -1
        while (at := database.find(beginning, at + 1)) >= 0:
            if found := _SANDBOX.match(database, at):
                return found[1].decode()
    return ""
