"""The problems of ports, services, published ports and encrypted paths, and those of other programs.

`status.py` joins them with those of hosts, features and the store into the one verdict of health.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypedDict

import msgspec
from msgspec.structs import replace

from plait.intent.cluster.host_states import HostState
from plait.intent.errors import counted, some
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.intent.services.service_state import UNCHECKED, ServiceState, state_of
from plait.model import fault_kinds
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import (
    DEFAULT_PROJECT,
    Contact,
    Network,
    Port,
    PortState,
    PortStatus,
    Problem,
    ProblemReport,
)
from plait.model.external import Publication
from plait.model.membership import Admission
from plait.model.mesh import IN_FRAGMENTS
from plait.model.policy import GROUPS_CONTAINERS, Group
from plait.model.services import Backend, BackendHealth, Service
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.reads import read_all, readable
from plait.store.relations import ports_of_backends

PUBLISHED = "published"
"""The kind of the problems of published ports."""
SILENT = "silent"
"""The state of a port that its host has not reported yet."""


class ProblemRow(TypedDict):
    """A problem of the object of this `kind` and `name`; a path between two hosts also has a `peer`.

    `project` is null for the cluster's own objects. With a warning the object still works, at least in part.
    `code` is stable (docs/reference/faults.md). `explained_by`: the codes of its likely causes in this list.
    """

    kind: str
    name: str
    project: str | None
    peer: str | None
    severity: Literal["error", "warning"]
    text: str
    code: str
    remedy: str
    explained_by: list[str]


def row_of(problem: Problem) -> ProblemRow:
    """Return a problem as answers have it."""
    return {
        "kind": problem.kind,
        "name": problem.name,
        "project": problem.project,
        "peer": problem.peer or None,
        "severity": "warning" if problem.is_warning else "error",
        "text": problem.text,
        "code": problem.code,
        "remedy": problem.remedy,
        "explained_by": list(problem.explained_by),
    }


def explained(problems: Sequence[Problem]) -> Iterator[Problem]:
    """Yield each problem with a code, and with only those of its possible causes that are present.

    The fault of one host explains no fault of another.
    """
    present = {(each.code, name) for each in problems for name in (None, each.name)}
    of_others = {each.code for each in problems if each.kind != "host"}
    for problem in problems:
        hosts = (problem.name, problem.peer) if problem.kind in ("host", "path") else (None,)
        if problem.code:
            causes = (
                code
                for code in problem.explained_by
                if code in of_others or any((code, host) in present for host in hosts)
            )
            yield replace(problem, explained_by=tuple(causes))
        else:
            yield replace(problem, code=fault_kinds.UNCODED.code, remedy=fault_kinds.UNCODED.remedy)


def line_of(problem: Problem) -> str:
    """Return a problem as one line that begins with its object, like "service shop/web: ..."."""
    name = problem.name if problem.project in (None, DEFAULT_PROJECT) else f"{problem.project}/{problem.name}"
    if problem.peer:
        return f"{name} and {problem.peer}: {problem.text}"
    subject = name if problem.kind == "host" else f"{problem.kind} {name}".rstrip()
    return f"{subject}: {problem.text}"


class FaultyPort(NamedTuple):
    """A port that is not up although it is enabled: in `error`, `down` or `silent`."""

    state: str
    problem: Problem


@dataclass(slots=True)
class BoundPorts:
    """The ports that have a host. `counts` and `faulty` are by host, `hosts` and `up` by port id."""

    counts: dict[str, Counter[str]] = field(default_factory=dict)
    faulty: dict[str, list[FaultyPort]] = field(default_factory=dict)
    hosts: dict[str, str] = field(default_factory=dict)
    up: set[str] = field(default_factory=set)


async def bound_ports(store: Store) -> BoundPorts:
    """Read all ports that have a host, with their statuses. Raises Invalid, StoreError."""
    bound = (await store.snapshot(keys.BOUND)).items
    statuses = (await store.snapshot(keys.STATUSES)).items
    found, not_up = BoundPorts(), list[tuple[str, Port, PortStatus | None]]()
    for key, item in bound.items():
        host, id = key.removeprefix(keys.BOUND).split("/", 1)
        status = _current(statuses.get(keys.status(host, id)), item)
        found.hosts[id] = host
        found.counts.setdefault(host, Counter())[SILENT if status is None else status.state.value] += 1
        if status is not None and status.state is PortState.UP:
            found.up.add(id)
        else:
            not_up.append((host, decode(Port, item.value), status))
    networks = await read_all(store, list({keys.network(port.network) for _, port, _ in not_up}))
    disabled = {each.id for each in readable(Network, networks) if not each.enabled}
    for host, port, status in not_up:
        is_disabled = not port.enabled or port.network in disabled
        if not (is_disabled and status is not None and status.state is PortState.DOWN):
            found.faulty.setdefault(host, []).append(_faulty(host, port, status))
    return found


def _current(reported: Item | None, port: Item) -> PortStatus | None:
    """Return a port's status, unless the port has moved since."""
    status = None if reported is None else decode(PortStatus, reported.value)
    return status if status is not None and status.sequence == _sequence(port.value) else None


class _Moved(msgspec.Struct):
    """How often a port has moved, out of its record."""

    sequence: int = 0


_moved = msgspec.json.Decoder(_Moved)


def _sequence(record: bytes) -> int:
    """The sequence of a port, without a look at the rest: there may be 100,000 of them. Raises Invalid."""
    try:
        return _moved.decode(record).sequence
    except (msgspec.DecodeError, UnicodeDecodeError):
        return decode(Port, record).sequence


def _faulty(host: str, port: Port, status: PortStatus | None) -> FaultyPort:
    if status is None:
        state, fault = SILENT, fault_kinds.PORT_UNREPORTED(host=host)
    else:
        kind = fault_kinds.PORT_ERROR if status.state is PortState.ERROR else fault_kinds.PORT_DOWN
        state, fault = status.state.value, kind(host=host, reason=status.reason)
    return FaultyPort(state, fault.of("port", port.name, port.project))


async def service_problems(store: Store, hosts: Sequence[HostState], ports: BoundPorts) -> list[Problem]:
    """Return a problem for each service that has a dead backend, or none that takes connections."""
    records = (await store.snapshot(keys.SERVICES)).items
    by_part: dict[str, dict[str, Item]] = {"info": {}, "backend": {}, "health": {}}
    for key, item in records.items():
        by_part.get(key.removeprefix(keys.SERVICES).partition("/")[2].partition("/")[0], {})[key] = item
    backends: dict[str, list[Backend]] = {}
    for backend in readable(Backend, by_part["backend"]):
        backends.setdefault(backend.service, []).append(backend)
    healths: dict[str, dict[str, BackendHealth]] = {}
    for health in readable(BackendHealth, by_part["health"]):
        healths.setdefault(health.service, {})[health.port] = health
    failing = {each.id for own in healths.values() for each in own.values() if not each.is_alive}
    living = {each.host.name: each.live for each in hosts if each.live is not None and each.alive}
    # Only the ports of dead backends are read: their names and reasons are shown.
    wanted = ports_of_backends(
        each
        for own in backends.values()
        for each in own
        if each.key not in ports.up or ports.hosts[each.key] not in living or each.id in failing
    )
    dead = {port.id: port for port in readable(Port, await read_all(store, set(wanted)))}
    statuses = await read_statuses(store, dead.values())
    unready = {id: not_ready(port, living, statuses.get(id)) for id, port in dead.items()}
    states = [
        state_of(service, backends.get(service.id, ()), healths.get(service.id, {}), dead, unready, living)
        for service in readable(Service, by_part["info"])
    ]
    problems = [problem for state in states if (problem := _of_service(state))]
    by_address = [state for state in states if any(each.backend.port is None for each in state.backends)]
    return problems + (await _unreached(store, by_address) if by_address else [])


async def _unreached(store: Store, states: Sequence[ServiceState]) -> list[Problem]:
    """Return a problem for each of these services that has a backend by address without a route."""
    # They are large, and few calls of `plait status` need them.
    from plait.diagnose.question import QuestionRecords
    from plait.diagnose.service import ServiceCheck
    from plait.intent.lookup.uses import uses_of

    records, problems = QuestionRecords(store), []
    reading = records.reading
    await reading.hosts()
    await reading.around(state.service for state in states)
    uses = {each.service.id: (await uses_of(store, each.service.id)).publications for each in states}
    for state in (each for each in states if uses[each.service.id]):
        await records.addresses_behind(state.service, (each.backend for each in state.backends))
    check = ServiceCheck(reading.stored, {})
    for service, backends in ((each.service, each.backends) for each in states):
        published = uses[service.id]
        own = (each.backend for each in backends if each.backend.port is None and each.is_chosen)
        if text := next((text for each in own for text in check.unreached(service, each, published)), ""):
            problems.append(
                fault_kinds.BACKEND_UNROUTED.quoting(text).of("service", service.name, service.project)
            )
    return problems


def _of_service(state: ServiceState) -> Problem | None:
    service, is_served = state.service, any(state.chosen)
    dead = [each for each in state.backends if not each.is_alive and not each.backend.is_draining]
    unchecked = [
        each.name
        for each in state.chosen
        if each.backend.port is None and each.checked_by is None and each.backend.checked_port(service)
    ]
    if is_served and not dead and not unchecked:
        return None
    project = "" if service.project == DEFAULT_PROJECT else f" --project {service.project}"
    named = {"service": service.name, "options": project}
    if dead:
        kind = fault_kinds.BACKENDS_DEAD if is_served else fault_kinds.SERVICE_DEAD
        count = f"{len(dead)} of {counted(len(state.backends), 'backend')}"
        fault = kind(count=count, reason=f"{dead[0].name}: {dead[0].reason}", **named)
    elif unchecked:
        fault = fault_kinds.BACKEND_UNCHECKED(backend=unchecked[0], reason=UNCHECKED, **named)
    else:
        fault = (fault_kinds.SERVICE_UNREADY if state.backends else fault_kinds.SERVICE_EMPTY)(**named)
    return fault.of("service", service.name, service.project)


def publication_problems(
    records: Mapping[str, Item], hosts: Sequence[HostState], ports: BoundPorts
) -> Iterator[Problem]:
    """Yield the published ports that no host serves, and those at which an agent has found no listener.

    Faults of a port or service are reported as theirs.
    """
    exits = {(each.network, host.host.name) for host in hosts if host.alive for each in host.exits}
    networks = {network for network, _ in exits}
    for each in readable(Publication, records):
        if each.port is not None and each.port not in ports.hosts:
            fault = fault_kinds.PUBLISHED_UNBOUND()
        elif each.floating is None and each.host is None and each.network not in networks:
            fault = fault_kinds.PUBLISHED_NO_UPLINK()
        elif each.floating is None and each.host is not None and (each.network, each.host) not in exits:
            fault = fault_kinds.PUBLISHED_NO_HOST(host=each.host)
        else:
            continue
        yield fault.of(PUBLISHED, each.shown_name, each.project)
    for host in hosts:
        if host.alive and host.health is not None:
            yield from (each for each in host.health.problems if each.kind == PUBLISHED)


async def group_problems(store: Store, hosts: Sequence[HostState]) -> list[Problem]:
    """Return a problem for each group that names containers, while an agent is too old to obey that."""
    older = [each.host.name for each in hosts if each.live and GROUPS_CONTAINERS not in each.live.abilities]
    if not older:
        return []
    naming = (await store.snapshot(keys.containers.prefix())).items
    groups = readable(Group, await read_all(store, [keys.group(key.rpartition("/")[2]) for key in naming]))
    fault = fault_kinds.GROUP_IGNORED(hosts=some("host", older))
    return [fault.of("group", each.name, each.project) for each in groups]


async def admission_problems(store: Store) -> list[Problem]:
    """Return a problem for each unreadable admission, because managers leave that host's rights unchanged."""
    found = []
    for key, item in (await store.snapshot(keys.ADMITTED)).items.items():
        try:
            decode(Admission, item.value)
        except Invalid as error:
            fault = fault_kinds.UNREADABLE_ADMISSION(error=error)
            found.append(fault.of("admission", key.removeprefix(keys.ADMITTED)))
    return found


async def reported_problems(store: Store) -> list[Problem]:
    """Return the problems that programs without a host have written to the store."""
    found: list[Problem] = []
    for key, item in (await store.snapshot(keys.PROBLEMS)).items.items():
        try:
            found += await _in_force(store, decode(ProblemReport, item.value))
        except Invalid as error:
            fault = fault_kinds.UNREADABLE_REPORT(error=error)
            found.append(fault.of("reporter", key.removeprefix(keys.PROBLEMS)))
    return found


async def _in_force(store: Store, report: ProblemReport) -> Sequence[Problem]:
    """Return the problems of a report that count now."""
    if report.unless_elected is None:
        return report.problems
    if (await store.get([keys.elected(report.unless_elected)])).items:
        return ()
    return [
        each
        for each in report.problems
        if (await store.snapshot(keys.name.prefix(Network.kind, each.project or DEFAULT_PROJECT))).items
    ]


class PairOfHosts(msgspec.Struct, frozen=True, kw_only=True):
    """Two living hosts, by name: `since` when they are connected, or (`answers` False) one has no answer.

    `relay`: the host that passes their packets on; "" if the path is direct. `slow`: what makes it slower
    than it could be; "" if nothing does. `addresses`: where each of the two is reached, if that is known.
    """

    hosts: tuple[str, str]
    answers: bool
    since: int
    relay: str = ""
    slow: str = ""
    addresses: tuple[str, ...] = ()

    @property
    def way(self) -> str:
        """The path as text."""
        if not self.answers:
            return "no answer"
        return f"by a relay on {self.relay}" if self.relay else "directly"


def pairs_of(states: Iterable[HostState]) -> tuple[PairOfHosts, ...]:
    """Return the pairs that exchange traffic; those with a problem come first.

    If the hosts differ, the worse report counts, because packets need both directions.
    """
    alive = {
        state.host.name: state for state in states if state.live is not None and state.health is not None
    }
    found: dict[tuple[str, str], list[Contact]] = {}
    for name, state in alive.items():
        for contact in state.health.contacts if state.health is not None else ():
            if contact.host in alive:
                one, two = sorted((name, contact.host))
                found.setdefault((one, two), []).append(contact)
    pairs = (_pair(hosts, contacts, alive) for hosts, contacts in found.items())
    return tuple(sorted(pairs, key=lambda pair: (pair.answers, not pair.relay, pair.hosts)))


def _pair(hosts: tuple[str, str], contacts: list[Contact], alive: Mapping[str, HostState]) -> PairOfHosts:
    worst = min(contacts, key=lambda each: (each.answers, not each.relay, -each.since))
    slow = [f"a relay on {worst.relay}, because NATs or IP versions keep them apart"] if worst.relay else []
    without_module = [host for host in hosts if "wireguard-go" in _encryption(alive[host])]
    if without_module:
        slow.append(f"wireguard-go on {' and '.join(without_module)}, because the kernel has no WireGuard")
    if all(IN_FRAGMENTS in _encryption(alive[host]) for host in hosts):
        slow.append("the largest packets in fragments, because the MTU is from before encryption")
    return PairOfHosts(
        hosts=hosts,
        answers=worst.answers,
        since=worst.since,
        relay=worst.relay,
        slow="; ".join(slow),
        addresses=tuple(
            each.address for host in hosts for each in contacts if each.host == host and each.address
        ),
    )


def _encryption(state: HostState) -> str:
    return "" if state.live is None else state.live.encryption
