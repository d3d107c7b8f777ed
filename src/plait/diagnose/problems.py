"""The problems of ports, services, published ports and encrypted paths, and those of other programs.

`status.py` joins them with those of hosts, features and the store into the one verdict of health.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypedDict

import msgspec
from msgspec.structs import replace

from plait.diagnose.containers import ContainerReports
from plait.intent.cluster.host_states import HostState, OneOffs, Pool
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.errors import counted, some
from plait.intent.label_objects import reports_among
from plait.intent.lookup.known_hosts import older_agents
from plait.intent.policy.dns_restriction import undecided_groups
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.intent.services.service_state import UNCHECKED, ServiceState, state_of
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.codec import decode
from plait.model.compose.applications import project_option
from plait.model.engines.containers import lasting_name
from plait.model.engines.label_needs import services_named
from plait.model.entities import (
    DEFAULT_PROJECT,
    NO_INTERFACE,
    Contact,
    Network,
    Port,
    PortState,
    PortStatus,
    Problem,
    ProblemReport,
)
from plait.model.health import causes, fault_kinds
from plait.model.health.accepted_problems import Acceptance, object_of
from plait.model.messages import Message
from plait.model.routing.external import Publication
from plait.model.security.policy import Group
from plait.model.security.restrictions import Selector
from plait.model.services import Backend, BackendHealth, Service
from plait.model.underlay.mesh import IN_FRAGMENTS
from plait.reach.api import all_upgraded
from plait.store import keys, screened
from plait.store.api import Item, Store
from plait.store.reads import portions, read_all, readable
from plait.store.relations import PUBLICATION, ports_of_backends

PUBLISHED = "published"
"""The kind of the problems of published ports."""
SILENT = "silent"
"""The state of a port that its host has not reported yet."""
_BEFORE_0_5 = re.compile(r"0\.[0-4]\.\d{1,3}")


class ProblemRow(TypedDict):
    """A problem of the object of this `kind` and `name`; a path between two hosts also has a `peer`.

    `project` is null for the cluster's own objects. With a warning the object still works, at least in part.
    `code` is stable (docs/reference/faults.md). `explained_by`: the codes of its likely causes in this list.
    `code` and `object` identify the problem, as `plait problem accept` takes them.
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
    object: str


class AcceptedRow(ProblemRow):
    """A present problem that is accepted `until` a time, or for good if that is null."""

    until: str | None
    reason: str | None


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
        "object": object_of(problem),
    }


def accepted_row(problem: Problem, acceptance: Acceptance) -> AcceptedRow:
    return {**row_of(problem), "until": utc_text(acceptance.until), "reason": acceptance.reason or None}


def explained(problems: Sequence[Problem]) -> Iterator[Problem]:
    """Yield each problem with a code, and with only those of its possible causes that are present.

    The fault of one host explains no fault of another.
    """
    present = {(problem.code, name) for problem in problems for name in (None, problem.name)}
    of_others = {problem.code for problem in problems if problem.kind != "host"}
    for problem in problems:
        hosts = (problem.name, problem.peer) if problem.kind in ("host", "path") else (None,)
        if problem.code:
            likely = (
                code
                for code in problem.explained_by
                if code in of_others or any((code, host) in present for host in hosts)
            )
            yield replace(problem, explained_by=tuple(likely))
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
    """The ports that have a host. `counts` and `faulty` are by host, `hosts` and `up` by port id.

    `notices`: the ports whose machines are shut off, and the disabled networks that have ports here.
    """

    counts: dict[str, Counter[str]] = field(default_factory=dict)
    faulty: dict[str, list[FaultyPort]] = field(default_factory=dict)
    hosts: dict[str, str] = field(default_factory=dict)
    up: set[str] = field(default_factory=set)
    notices: list[Problem] = field(default_factory=list)


async def bound_ports(store: Store) -> BoundPorts:
    """Read all ports that have a host, with their statuses. Raises Invalid, StoreError."""
    bound = (await store.snapshot(keys.BOUND)).items
    statuses = (await store.snapshot(keys.STATUSES)).items
    ports, not_up = BoundPorts(), list[tuple[str, Port, PortStatus | None]]()
    for key, item in bound.items():
        host, id = key.removeprefix(keys.BOUND).split("/", 1)
        status = _current_status(statuses.get(keys.status(host, id)), item)
        ports.hosts[id] = host
        ports.counts.setdefault(host, Counter())[SILENT if status is None else status.state.value] += 1
        if status is not None and status.state is PortState.UP:
            ports.up.add(id)
        else:
            not_up.append((host, decode(Port, item.value), status))
    networks = await read_all(store, list({keys.network(port.network) for _, port, _ in not_up}))
    disabled = {network.id: network for network in readable(Network, networks) if not network.enabled}
    shut_off = {port.id for _, port, status in not_up if status and status.reason.startswith(NO_INTERFACE)}
    for host, port, status in not_up:
        is_disabled = not port.enabled or port.network in disabled
        is_down = status is not None and status.state is PortState.DOWN
        if is_down and (is_disabled or port.parent in shut_off):
            continue
        faulty = _describe_faulty_port(host, port, status)
        if is_down and port.id in shut_off:
            ports.notices.append(replace(faulty.problem, is_notice=True))
        else:
            ports.faulty.setdefault(host, []).append(faulty)
    cut_off = Counter(port.network for _, port, _ in not_up)
    ports.notices += (_disabled_notice(disabled[id], cut_off[id]) for id in sorted(disabled))
    return ports


def _disabled_notice(network: Network, ports: int) -> Problem:
    project = project_option(network.project)
    fault = fault_kinds.NETWORK_DISABLED(ports=counted(ports, "port"), network=network.name, options=project)
    return fault.of(Network.kind, network.name, network.project)


def _current_status(reported: Item | None, port: Item) -> PortStatus | None:
    """Return a port's status, unless the port has moved since."""
    status = None
    with suppress(Invalid):  # Its host may have written anything.
        status = None if reported is None else decode(PortStatus, reported.value)
    return status if status is not None and status.sequence == _decode_sequence(port.value) else None


class _Moved(msgspec.Struct):
    """How often a port has moved, out of its record."""

    sequence: int = 0


_moved = msgspec.json.Decoder(_Moved)


def _decode_sequence(record: bytes) -> int:
    """The sequence of a port, without a look at the rest: there may be 100,000 of them. Raises Invalid."""
    try:
        return _moved.decode(record).sequence
    except (msgspec.DecodeError, UnicodeDecodeError):
        return decode(Port, record).sequence


def _describe_faulty_port(host: str, port: Port, status: PortStatus | None) -> FaultyPort:
    if status is None:
        state, fault = SILENT, fault_kinds.PORT_UNREPORTED(host=host)
    else:
        kind = fault_kinds.PORT_ERROR if status.state is PortState.ERROR else fault_kinds.PORT_DOWN
        state, fault = status.state.value, kind(host=host, reason=status.reason)
    fault = fault.caused_by(causes.at_port(port))
    problem, alias = fault.of("port", port.name, port.project, seen_by=host), lasting_name(port)
    return FaultyPort(state, problem if alias == port.name else replace(problem, alias=alias))


async def service_problems(
    store: Store, records: Mapping[str, Item], hosts: Sequence[HostState], ports: BoundPorts, held: Set[str]
) -> list[Problem]:
    """Return a problem for each service that has a dead backend, or none that takes connections.

    `records` are all below `keys.SERVICES`. The store can't show the state of a port on a `held` host.
    """
    by_part: dict[str, dict[str, Item]] = {"info": {}, "backend": {}, "health": {}}
    for key, item in records.items():
        by_part.get(key.removeprefix(keys.SERVICES).partition("/")[2].partition("/")[0], {})[key] = item
    backends: dict[str, list[Backend]] = {}
    for backend in readable(Backend, by_part["backend"]):
        backends.setdefault(backend.service, []).append(backend)
    healths: dict[str, dict[str, BackendHealth]] = {}
    for health in readable(BackendHealth, by_part["health"]):
        healths.setdefault(health.service, {})[health.port] = health
    failing = {
        record.id for of_service in healths.values() for record in of_service.values() if not record.is_alive
    }
    living = {host.host.name: host.live for host in hosts if host.live is not None and host.alive}
    # Only the ports of dead or draining backends are read: their names and reasons are shown.
    wanted = ports_of_backends(
        record
        for of_service in backends.values()
        for record in of_service
        if record.key not in ports.up
        or ports.hosts[record.key] not in living
        or record.id in failing
        or record.is_draining
    )
    dead = {port.id: port for port in readable(Port, await read_all(store, set(wanted)))}
    statuses = await read_statuses(store, dead.values())
    unready = {
        id: not_ready(port, living, statuses.get(id)) for id, port in dead.items() if port.host not in held
    }
    states = [
        state_of(service, backends.get(service.id, ()), healths.get(service.id, {}), dead, unready, living)
        for service in readable(Service, by_part["info"])
    ]
    reports = ContainerReports(hosts)
    resting = await _without_containers(store, states)
    judged = (state for state in states if state.service.id not in resting)
    problems = [problem for state in judged if (problem := _service_problem(state, reports))]
    retired = (state.service for state in states if state.service.id in resting and state.service.is_retired)
    problems += await _still_published(store, list(retired))
    by_address = [state for state in states if any(member.backend.port is None for member in state.backends)]
    return problems + (await _unrouted_backend_problems(store, by_address) if by_address else [])


async def _still_published(store: Store, retired: Sequence[Service]) -> list[Problem]:
    """Return a notice for each of these services that an operator's published port keeps."""
    notices = []
    for portion in portions(retired):
        uses = await store.snapshots([keys.used.prefix(service.id, PUBLICATION) for service in portion])
        for service in (service for service, own in zip(portion, uses, strict=True) if own.items):
            project = project_option(service.project)
            fault = fault_kinds.SERVICE_EMPTY(service=service.name, options=project).with_remedy(
                "its published port stays: start a container with its label, or run "
                f"'plait service delete {service.name} --force{project}'"
            )
            notices.append(replace(fault.of(Service.kind, service.name, service.project), is_notice=True))
    return notices


async def _without_containers(store: Store, states: Sequence[ServiceState]) -> set[str]:
    """Return the ids of the services of labels that lack no backend, because their containers were removed.

    A site's service is among them while its containers are stopped, too, because its route reports that.
    """
    empty = [state.service for state in states if state.service.declared and not state.backends]
    if not empty:
        return set()
    reports = reports_among(await screened.below(store, keys.HOST_REPORTS)).values()
    services = [state.service for state in states]
    needed = services_named((need for report in reports for need in report.needs), services)
    leaving = services_named((need for report in reports for need in report.leaving), services)
    return {
        service.id
        for service in empty
        if service.is_auxiliary
        or (service.id not in needed and (service.is_retired or service.id in leaving))
    }


async def _unrouted_backend_problems(store: Store, states: Sequence[ServiceState]) -> list[Problem]:
    """Return a problem for each of these services that has a backend by address without a route."""
    # They are large, and few calls of `plait status` need them.
    from plait.diagnose.question import QuestionRecords
    from plait.diagnose.service import ServiceCheck
    from plait.intent.lookup.uses import uses_of

    records, problems = QuestionRecords(store), []
    reading = records.reading
    await reading.hosts()
    await reading.around(state.service for state in states)
    uses = {state.service.id: (await uses_of(store, state.service.id)).publications for state in states}
    for state in (state for state in states if uses[state.service.id]):
        await records.read_backend_ports(state.service, (member.backend for member in state.backends))
    check = ServiceCheck(reading.stored, {})
    for service, backends in ((state.service, state.backends) for state in states):
        published = uses[service.id]
        by_address = (
            member.backend for member in backends if member.backend.port is None and member.is_chosen
        )
        if text := next(
            (text for record in by_address for text in check.unreached(service, record, published)), ""
        ):
            problems.append(
                fault_kinds.BACKEND_UNROUTED.quoting(text).of("service", service.name, service.project)
            )
    return problems


def _service_problem(state: ServiceState, reports: ContainerReports) -> Problem | None:
    service, is_served = state.service, any(state.chosen)
    lasting = [member for member in state.backends if not reports.one_offs.has(member.port)]
    dead = [member for member in lasting if not member.is_alive and not member.backend.is_draining]
    unchecked = [
        member.name
        for member in state.chosen
        if member.backend.port is None and member.checked_by is None and member.backend.checked_port(service)
    ]
    if (is_served or service.orchestration is not None) and not dead and not unchecked:
        return None
    named = {"service": service.name, "options": project_option(service.project)}
    if dead:
        kind = fault_kinds.BACKENDS_DEAD if is_served else fault_kinds.SERVICE_DEAD
        count = f"{len(dead)} of {counted(len(state.backends), 'backend')}"
        fault = kind(count=count, reason=f"{dead[0].shown_name}: {dead[0].reason}", **named)
        fault = fault.caused_by(*(causes.at_port(member.port) for member in dead))
    elif unchecked:
        fault = fault_kinds.BACKEND_UNCHECKED(backend=unchecked[0], reason=UNCHECKED, **named)
    elif lasting:
        ports = [member.port for member in lasting]
        fault = fault_kinds.SERVICE_UNREADY(**named).caused_by(*map(causes.at_port, ports))
        problem = fault.of("service", service.name, service.project)
        return reports.of_unready(problem, ports) if service.declared else problem
    else:
        fault = fault_kinds.SERVICE_EMPTY(**named)
        if service.declared:
            return reports.of_empty(service, fault)
    return fault.of("service", service.name, service.project)


async def with_backends_as_causes(
    store: Store, host: HostState, one_offs: OneOffs, silent: Set[str]
) -> HostState:
    """Return a host whose problems with a `service` have their causes. Its agent knows no remote workload.

    A problem that only one-offs cause is left out. One whose backends are all on `silent` hosts gets that as
    its remedy, because their settings may be right.
    """
    if host.health is None or not any(problem.service for problem in host.health.problems):
        return host
    problems = []
    for problem in host.health.problems:
        if not problem.service.isalnum():  # A host may have written anything.
            problems.append(problem)
            continue
        backends = readable(Backend, (await store.snapshot(keys.backend.prefix(problem.service))).items)
        ports = list(readable(Port, await read_all(store, set(ports_of_backends(backends)))))
        lasting = [port for port in ports if not one_offs.has(port)]
        located = replace(problem, causes=tuple(sorted(map(causes.at_port, lasting))))
        if lasting and silent >= (hosts := {port.host or "" for port in lasting}):
            remedy = f"first start the agent on {', '.join(sorted(hosts))}, where the backends are"
            text = f"{Message.ending_in(problem.text, problem.remedy).problem}: {remedy}"
            located = replace(located, text=text, remedy=remedy)
        if lasting or not ports:
            problems.append(located)
    return replace(host, health=replace(host.health, problems=tuple(problems)))


def publication_problems(
    records: Mapping[str, Item], hosts: Sequence[HostState], ports: BoundPorts, held: Set[str]
) -> Iterator[Problem]:
    """Yield the published ports that no host serves, and those at which an agent has found no listener.

    Faults of a port or service are reported as theirs. A `held` host serves, but may not report its uplinks.
    So does a host whose agent alone is down.
    """
    unreported = {*held, *(state.host.name for state in hosts if state.health is None and not state.is_down)}
    uplinked = {(snat.network, host.host.name) for host in hosts if host.alive for snat in host.exits}
    networks = {network for network, _ in uplinked}
    for publication in readable(Publication, records):
        if publication.port is not None and publication.port not in ports.hosts:
            fault = fault_kinds.PUBLISHED_UNBOUND(options=project_option(publication.project))
        elif publication.host in unreported or (unreported and publication.host is None):
            continue
        elif (
            publication.floating is None and publication.host is None and publication.network not in networks
        ):
            dead = (host.host.name for host in hosts if not host.alive)
            fault = fault_kinds.PUBLISHED_NO_UPLINK().caused_by(causes.on_hosts(*dead))
        elif (
            publication.floating is None
            and publication.host is not None
            and (publication.network, publication.host) not in uplinked
        ):
            fault = fault_kinds.PUBLISHED_NO_HOST(host=publication.host)
            fault = fault.caused_by(causes.on_hosts(publication.host))
        else:
            continue
        yield fault.of(PUBLISHED, publication.shown_name, publication.project)
    for host in hosts:
        if host.alive and host.health is not None:
            yield from (problem for problem in host.health.problems if problem.kind == PUBLISHED)


def version_problems(hosts: Sequence[HostState], pool: Pool) -> list[Problem]:
    """Return one problem that names the agents and controllers that are too old to run beside this one."""
    versions = {f"controller {name}": controller.version for name, controller in pool.controllers.items()}
    for state in hosts:
        if state.live and state.health and state.agentless is None:
            versions[f"host {state.host.name}"] = state.live.version
    older = [f"{name} ({found[0]})" for name, text in versions.items() if (found := _BEFORE_0_5.match(text))]
    return [fault_kinds.UNSUPPORTED_VERSION(programs=", ".join(older)).of("cluster", "")] if older else []


async def restriction_problems(store: Store, hosts: Sequence[HostState]) -> list[Problem]:
    """Return a problem for each restricted name that covers a host which was away during the upgrade.

    No name is stored while an older agent runs, so an ordinary upgrade has no such problem.
    """
    if all_upgraded(host.live for host in hosts if host.live):
        return []
    items = (await store.snapshot(keys.GROUPS)).items
    names = defaultdict[str, set[str]](set)
    for group in readable(Group, {key: item for key, item in items.items() if key.endswith("/info")}):
        names[group.project].update(filter(None, (group.selector, *group.added)))
    problems = []
    for project in sorted(filter(names.get, names)):
        older = await older_agents(store, project=project)
        for name in sorted(names[project]):
            if covered := [host for host in older if Selector.parse(name).host in ("", host)]:
                fault = fault_kinds.RESTRICTION_IGNORED(hosts=some("host", covered))
                problems.append(fault.of("container", name, project))
    return problems


async def open_dns_problems(store: Store, hosts: Sequence[HostState]) -> list[Problem]:
    """Return a problem for each group that denies egress and leaves DNS open, without its owner's choice."""
    if not any(host.live and host.live.is_upgraded for host in hosts):
        return []
    groups = await undecided_groups(store)
    if not groups or await older_agents(store):
        return []
    return [
        fault_kinds.GROUP_DNS_OPEN(group=group.name, options=project_option(group.project)).of(
            Group.kind, group.name, group.project
        )
        for group in groups
    ]


async def admission_problems(store: Store) -> list[Problem]:
    """Return a problem for each unreadable admission, because managers leave that host's rights unchanged."""
    problems = []
    for key, item in (await store.snapshot(keys.ADMITTED)).items.items():
        try:
            decode(Admission, item.value)
        except Invalid as error:
            fault = fault_kinds.UNREADABLE_ADMISSION(error=error)
            problems.append(fault.of("admission", key.removeprefix(keys.ADMITTED)))
    return problems


async def reported_problems(store: Store) -> list[Problem]:
    """Return the problems that programs without a host have written to the store."""
    problems: list[Problem] = []
    for key, item in (await store.snapshot(keys.PROBLEMS)).items.items():
        try:
            problems += await _problems_in_force(store, decode(ProblemReport, item.value))
        except Invalid as error:
            fault = fault_kinds.UNREADABLE_REPORT(error=error)
            problems.append(fault.of("reporter", key.removeprefix(keys.PROBLEMS)))
    return problems


async def _problems_in_force(store: Store, report: ProblemReport) -> Sequence[Problem]:
    """Return the problems of a report that count now."""
    if report.unless_elected is None:
        return report.problems
    if (await store.get([keys.elected(report.unless_elected)])).items:
        return ()
    return [
        problem
        for problem in report.problems
        if (await store.snapshot(keys.name.prefix(Network.kind, problem.project or DEFAULT_PROJECT))).items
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
    def path_text(self) -> str:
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
    by_pair: dict[tuple[str, str], list[Contact]] = {}
    for name, state in alive.items():
        for contact in state.health.contacts if state.health is not None else ():
            if contact.host in alive:
                one, two = sorted((name, contact.host))
                by_pair.setdefault((one, two), []).append(contact)
    pairs = (_merge_contacts(hosts, contacts, alive) for hosts, contacts in by_pair.items())
    return tuple(sorted(pairs, key=lambda pair: (pair.answers, not pair.relay, pair.hosts)))


def _merge_contacts(
    hosts: tuple[str, str], contacts: list[Contact], alive: Mapping[str, HostState]
) -> PairOfHosts:
    worst = min(contacts, key=lambda contact: (contact.answers, not contact.relay, -contact.since))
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
            contact.address
            for host in hosts
            for contact in contacts
            if contact.host == host and contact.address
        ),
    )


def _encryption(state: HostState) -> str:
    return "" if state.live is None else state.live.encryption


def store_problem(line: str) -> Problem:
    """Return a line of `Store.problems` as a problem, whose subject is its first words and its server.

    Amounts, and reasons in brackets, are left out, because they change while the problem lasts.
    """
    words = re.findall(r"\w+(?:[.:/-]+\w+)*", line.partition(" (")[0].replace("'", ""))
    lasting = [word for word in words if not re.fullmatch(r"\d{1,12}(\.\d+)?", word)][:10]
    server = re.search(r"[\w.:\[\]-]+:\d+", line)
    if server and server[0] not in lasting:
        lasting.insert(0, server[0])
    managers = re.findall(r", the manager ([^\s)]+)\)", line)
    fault = fault_kinds.STORE.quoting(line).caused_by(*map(causes.on_hosts, managers))
    return replace(fault.of("store", ""), subject="-".join(lasting)[:140])
