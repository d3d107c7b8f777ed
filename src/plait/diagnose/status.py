"""The one verdict of health, for `plait status`, `plait doctor`, the API, the web UI and the metrics.

Rule 1: `Overview.verdict` is the only list of problems, and all is well when it is empty.
Rule 2: it is a function of the store. Agents write there what only they can see (`agent/faults.py`).
Rule 3: a port, service or published port has `SETTLE_S` to come up or to go, before it counts as a problem.
Rule 4: a problem that the operator has accepted is in `Overview.accepted` instead.
Rule 5: a state that its owner chose, or a limit of Plait's, is at most in `Overview.notices`.
"""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Set
from contextlib import aclosing, suppress
from typing import Literal

import msgspec
from msgspec.structs import replace

from plait.diagnose.applications import application_problems
from plait.diagnose.confinement import confinement_problems, copy_notices, hosts_with_copy
from plait.diagnose.containers import container_problems, with_logs_turned_on
from plait.diagnose.extension import ObjectOverview
from plait.diagnose.floating import floating_problems
from plait.diagnose.hooks import FEATURE_STATUS
from plait.diagnose.mtus import mtu_notices
from plait.diagnose.pool import pool_notices
from plait.diagnose.problems import (
    PUBLISHED,
    SILENT,
    BoundPorts,
    FaultyPort,
    PairOfHosts,
    admission_problems,
    bound_ports,
    explained,
    line_of,
    open_dns_problems,
    pairs_of,
    publication_problems,
    reported_problems,
    restriction_problems,
    service_problems,
    store_problem,
    version_problems,
    with_backends_as_causes,
)
from plait.diagnose.subnets import subnet_notices
from plait.intent.cluster.acceptance import held_hosts
from plait.intent.cluster.containers import containers_among
from plait.intent.cluster.host_states import HostState, OneOffs, host_states, read_pool
from plait.intent.cluster.silent_hosts import since_text, utc_text
from plait.intent.errors import counted
from plait.model.cluster.copy_age import newest_host
from plait.model.cluster.membership import Admission
from plait.model.entities import KERNEL_FORWARDS, Host, PortState, Problem
from plait.model.health import components, fault_kinds
from plait.model.health.accepted_problems import Acceptance, AcceptedProblems, acceptance_of
from plait.model.health.faults import Fault
from plait.store import keys, screened
from plait.store.api import Store, split_notices
from plait.store.follow import reread
from plait.store.identity import HeldHost
from plait.store.reads import readable
from plait.store.shared_reads import SharedReads

SETTLE_S = 3.0
NO_HOST = fault_kinds.NO_HOST().of("cluster", "")
_SETTLING = ("port", "service", PUBLISHED, "application")
_OF_PROJECTS = (PUBLISHED, "application")
"""The kinds of objects whose problems an agent reports beside those of its host."""
_Subject = tuple[str, str | None, str]


class HostOverview(msgspec.Struct, frozen=True, kw_only=True):
    """A host and the number of its ports in each state; `silent` are those without a report.

    `unknown`: the others, while its agent does not run. `held`: why it does not follow this store, if so.
    `faulty`: the ports that are to be up, and are not. `has_store`: commands can change the store.
    `is_split`: the cluster has a second store. `newest_copy`: the held host to recover from, if any.
    """

    state: HostState
    held: HeldHost | None = None
    up: int = 0
    down: int = 0
    error: int = 0
    silent: int = 0
    unknown: int = 0
    faulty: tuple[FaultyPort, ...] = ()
    has_store: bool = True
    is_split: bool = False
    newest_copy: str | None = None
    acceptances: tuple[Acceptance, ...] = ()

    @property
    def ports(self) -> int:
        """How many ports are on the host, however they are."""
        return self.up + self.down + self.error + self.silent + self.unknown

    @property
    def condition(self) -> Literal["ok", "degraded", "held", "dead"]:
        """The host's state in one word."""
        is_dead = self.state.lost_by or (not self.state.alive and self.state.health is None)
        is_degraded = self.port_counts or not all(problem.spares_host for problem in self.unaccepted)
        return "held" if self.held else "dead" if is_dead else "degraded" if is_degraded else "ok"

    @property
    def slower_because(self) -> str | None:
        """Why packets don't go past its switch, or not all that could; None if all is well."""
        live = self.state.live
        return (
            None if live is None or live.fast_path in ("", "on", "off", KERNEL_FORWARDS) else live.fast_path
        )

    @property
    def unguarded_because(self) -> str | None:
        """Why ports have no frame limits although its options ask for them; None if all is well."""
        live = self.state.live
        return None if live is None or live.budgets in ("", "on", "off") else live.budgets

    @property
    def problems(self) -> tuple[str, ...]:
        """The host's unaccepted problems, one line each, and then the numbers of its faulty ports."""
        return (*(problem.text for problem in self.unaccepted), *self.port_counts)

    @property
    def unaccepted(self) -> list[Problem]:
        """Those of `own_problems` that are in the verdict."""
        return [problem for problem in self.own_problems if not acceptance_of(problem, self.acceptances)]

    @property
    def own_problems(self) -> tuple[Problem, ...]:
        """The host's problems, without those of its ports and of its paths to other hosts."""
        faults = (fault.of("host", self.state.host.name) for fault in self._faults())
        return (*faults, *(problem for problem in self._reported() if not problem.is_notice))

    @property
    def notices(self) -> list[Problem]:
        return [problem for problem in self._reported() if problem.is_notice]

    def _reported(self) -> Iterator[Problem]:
        name, health = self.state.host.name, self.state.health
        if health is None or self.state.lost_by:
            return
        for problem in (*health.problems, *health.notices):
            if not problem.peer and problem.kind not in _OF_PROJECTS:
                yield replace(problem, kind="host", name=name, project=None)

    @property
    def port_counts(self) -> tuple[str, ...]:
        """Lines like "2 ports down"."""
        counts = Counter(
            port.state for port in self.faulty if not acceptance_of(port.problem, self.acceptances)
        )
        states = ((PortState.ERROR, "in error"), (PortState.DOWN, "down"), (SILENT, "not yet seen"))
        lines = [f"{counted(counts[state], 'port')} {words}" for state, words in states if counts[state]]
        if lines:
            lines[-1] += f" ('plait port list --host {self.state.host.name}' shows why)"
        return tuple(lines)

    def _faults(self) -> Iterator[Fault]:
        state, held = self.state, self.held
        ports = f", {counted(self.unknown, 'port')} unknown" if self.unknown else ""
        details = since_text(state.silent_since) + ports
        if held is not None and held.is_by_seal:
            yield fault_kinds.STORE_FROZEN(reason=held.reason)
        elif held is not None:
            lacks = f", and lacks {counted(held.ports, 'port')} of it" if held.ports else ""
            recovery = ""
            if self.newest_copy:
                recovery = (
                    f"run 'plait cluster recover' on {self.newest_copy}, which has the newest copy; or "
                )
            yield fault_kinds.STORE_NOT_ACCEPTED(
                reason=held.reason + lacks, host=state.host.name, details=recovery
            )
            yield from (fault_kinds.DUPLICATE_ADDRESS(address=address) for address in held.doubled)
        elif self.is_split and state.health is None and state.agentless is None:
            yield fault_kinds.MAY_FOLLOW_RIVAL(details=details)
        elif state.lost_by:
            yield fault_kinds.HOST_UNREACHABLE(hosts=" and ".join(state.lost_by), details=ports)
        elif state.health is not None:
            if not state.alive:
                yield fault_kinds.SWITCH_NOT_SET_UP()
            remedies = dict(state.health.remedies)
            codes = fault_kinds.SERVICE_MISPLACED.code, fault_kinds.SERVICE_SUPERSEDED.code
            misplaced = [detail for detail in state.health.details if detail.code in codes]
            for name, text in state.health.components:
                if text != "ok":
                    yield from components.faults_of(name, text, remedies.get(name), misplaced)
        elif state.agentless is not None and state.alive:
            yield fault_kinds.NO_CONTROLLER(details=ports)
        elif state.agentless is not None:
            yield fault_kinds.SWITCH_DISCONNECTED(details=details)
        elif state.alive:
            yield fault_kinds.AGENT_SILENT(details=details)
        elif state.host.is_unattended:
            yield fault_kinds.AGENT_DOWN(details=details)
        else:
            alternative = "check its power and link"
            if self.has_store:
                alternative += "; if it is gone for good, 'plait host delete' it"
            yield fault_kinds.HOST_DEAD(details=details, alternative=alternative)


_OF_FEATURES = list(FEATURE_STATUS)
"""Imported now, because an upgrade replaces the files under a running agent."""


class Overview(msgspec.Struct, frozen=True):
    """All hosts, the objects of features, and the numbers of floating IPs and published ports.

    `problems` are those of the store; `others` those of services, published ports and other programs.
    `copies`: the hosts that have the state of a `plait cluster` on their disks. `no_host`: the problem
    if there is no host.
    """

    hosts: tuple[HostOverview, ...]
    problems: tuple[str, ...] = ()
    floating: int = 0
    published: int = 0
    of_features: tuple[ObjectOverview, ...] = ()
    others: tuple[Problem, ...] = ()
    copies: tuple[str, ...] = ()
    acceptances: tuple[Acceptance, ...] = ()
    no_host: Problem = NO_HOST

    @property
    def is_well(self) -> bool:
        return not self.verdict

    @property
    def verdict(self) -> tuple[Problem, ...]:
        """The problems that are not accepted."""
        return tuple(problem for problem in self.present if not acceptance_of(problem, self.acceptances))

    @property
    def accepted(self) -> list[tuple[Problem, Acceptance]]:
        """The other problems, each with its acceptance."""
        pairs = ((problem, acceptance_of(problem, self.acceptances)) for problem in self.present)
        return [(problem, acceptance) for problem, acceptance in pairs if acceptance]

    @property
    def present(self) -> tuple[Problem, ...]:
        """All problems, causes before their effects."""
        states = [host.state for host in self.hosts]
        problems = (problem for problem in self._findings() if not problem.is_notice)
        return tuple(explained([with_logs_turned_on(problem, states) for problem in problems]))

    @property
    def coded_notices(self) -> list[Problem]:
        """The notices that have a code, including the accepted ones."""
        return [problem for problem in self._findings() if problem.is_notice]

    def _findings(self) -> tuple[Problem, ...]:
        return (
            *map(store_problem, self.problems),
            *(() if self.hosts else (self.no_host,)),
            *(problem for host in self.hosts for problem in (*host.own_problems, *host.notices)),
            *self._path_problems(),
            *(port.problem for host in self.hosts for port in host.faulty),
            *(
                fault.of(feature_object.kind, feature_object.name, feature_object.project)
                for feature_object in self.of_features
                for fault in feature_object.problems
            ),
            *self.others,
        )

    @property
    def notices(self) -> list[str]:
        """Lines about objects that work as they were declared, but perhaps not as they were meant."""
        unaccepted = (notice for notice in self.coded_notices if not acceptance_of(notice, self.acceptances))
        maintenance = (entry for entry in self.acceptances if entry.is_maintenance)
        return [
            *(f"{entry.title} is in maintenance until {utc_text(entry.until)}" for entry in maintenance),
            *(f"notice: {line_of(notice)}" for notice in unaccepted),
        ]

    def visible(self, *, is_admin: bool) -> "Overview":
        """Only admins see the containers that are in no project."""
        hidden = () if is_admin else (fault_kinds.APPLICATION_UNWATCHED.code,)
        return replace(self, others=tuple(problem for problem in self.others if problem.code not in hidden))

    @property
    def pairs(self) -> tuple[PairOfHosts, ...]:
        """The encrypted paths between hosts."""
        return pairs_of(host.state for host in self.hosts)

    def _path_problems(self) -> Iterator[Problem]:
        """Yield each fault between two hosts once. A host without an agent is a problem by itself."""
        silent = {pair.hosts: pair for pair in self.pairs if not pair.answers}
        for (one, two), pair in silent.items():
            yield fault_kinds.MESH_SILENT(details=since_text(pair.since)).of("path", one, peer=two)
        states = (host.state for host in self.hosts)
        running = {
            state.host.name: state.health for state in states if state.alive and state.health is not None
        }
        by_pair = {
            (min(name, problem.peer), max(name, problem.peer), problem.text): problem
            for name, health in running.items()
            for problem in health.problems
            if problem.peer in running
        }
        for (one, two, _), problem in by_pair.items():
            if (one, two) not in silent:
                yield replace(problem, kind="path", name=one, peer=two, project=None)


async def overview(store: Store) -> Overview:
    """Read the state of this moment: a port that is coming up counts as a problem."""
    store = SharedReads(store)
    of_hosts, services, pool, filling, capped, of_features = await asyncio.gather(
        asyncio.gather(
            held_hosts(store),
            host_states(store),
            store.snapshots(
                [keys.FLOATING, keys.PUBLICATIONS, keys.ADMITTED, keys.APPLICATIONS, keys.ACCEPTED_PROBLEMS]
            ),
            admission_problems(store),
            reported_problems(store),
            screened.below(store, keys.CONTAINER_RECORDS),
        ),
        store.snapshot(keys.SERVICES),
        read_pool(store),
        subnet_notices(store),
        mtu_notices(store),
        asyncio.gather(*(read(store) for read in _OF_FEATURES)),
    )
    holding, known, snapshots, of_admission, reported, records = of_hosts
    floating, published, admitted, applications, accepted = snapshots
    acceptances = next(readable(AcceptedProblems, accepted.items), AcceptedProblems()).in_force(time.time())
    one_offs = OneOffs(known)
    silent = {state.host.name for state in known if state.health is None}
    known = [await with_backends_as_causes(store, state, one_offs, silent) for state in known]
    held = {held_host.host: held_host for held_host in holding}
    states = {name: HostState(host=Host(name=name)) for name in held} | {
        state.host.name: state for state in known
    }
    members = list(readable(Admission, admitted.items))
    of_admission += await confinement_problems(store, members, known)
    ports, containers = await bound_ports(store), containers_among(records, known)
    of_objects = (
        *version_problems(known, pool),
        *await restriction_problems(store, known),
        *await open_dns_problems(store, known),
        *await application_problems(store, applications.items, known, containers, held.keys()),
        *container_problems(containers),
        *await service_problems(store, services.items, known, ports, held.keys()),
        *await floating_problems(store, floating.items, known, held.keys()),
        *dict.fromkeys(publication_problems(published.items, known, ports, held.keys())),
    )
    store_problems, store_limits = split_notices(await store.problems())
    copies = await hosts_with_copy(store, known, members)
    notices = (
        *copy_notices(copies, members),
        *(fault_kinds.STORE_LIMIT.quoting(line).of("store", "") for line in store_limits),
        *ports.notices,
        *await pool_notices(store, pool),
    )
    is_split = any(problem.code == fault_kinds.SPLIT.code for problem in reported)
    hosts = (_host_overview(states[name], held.get(name), ports) for name in sorted(states))
    newest_copy = _host_to_recover_on(holding, members)
    return Overview(
        tuple(
            replace(host, is_split=is_split, newest_copy=newest_copy, acceptances=acceptances)
            for host in hosts
        ),
        problems=store_problems,
        floating=len(floating.items),
        published=len(published.items),
        of_features=tuple(feature_object for objects in of_features for feature_object in objects),
        others=(
            *sorted(of_objects, key=_problem_order),
            *of_admission,
            *reported,
            *notices,
            *filling,
            *capped,
        ),
        copies=copies,
        acceptances=acceptances,
    )


def _host_to_recover_on(held: Iterable[HeldHost], members: Iterable[Admission]) -> str | None:
    """Return the held host with the newest copy, if that has more than the store. No confined one counts."""
    confined = {member.host for member in members if member.is_confined}
    ages = {record.host: record.copy for record in held if record.copy and record.host not in confined}
    return newest_host({host: age for host, age in ages.items() if age.is_ahead})


def overviews(store: Store) -> AsyncGenerator[Overview, None]:
    """Yield an overview now and after changes; never ends by itself."""
    return reread(store, lambda: overview(store))


async def settled_overview(store: Store, read: Callable[[Store], Awaitable[Overview]] = overview) -> Overview:
    """As `overview`, but without the objects that are only coming or going.

    The store has no clock. So if such objects are all that is wrong, this follows them for up to `SETTLE_S`.
    """
    current = await read(store)
    verdict = current.verdict
    if not verdict or any(problem.kind not in _SETTLING for problem in verdict):
        return current
    lasting = set(_subjects(verdict))
    with suppress(TimeoutError):
        async with asyncio.timeout(SETTLE_S), aclosing(reread(store, lambda: read(store))) as later:
            while lasting:
                current = await anext(later)
                lasting.intersection_update(_subjects(current.verdict))
    return _keep_lasting(current, lasting)


def _subjects(problems: Iterable[Problem]) -> Iterator[_Subject]:
    return ((problem.kind, problem.project, problem.name) for problem in problems)


def _problem_order(problem: Problem) -> tuple[bool, str, str, str]:
    return problem.is_warning, problem.kind, problem.project or "", problem.name


def _keep_lasting(current: Overview, lasting: Set[_Subject]) -> Overview:
    """Return an overview without the problems of settling objects, but for the `lasting` ones."""

    def counts(problem: Problem) -> bool:
        if problem.is_notice or acceptance_of(problem, current.acceptances):
            return True  # It stays listed.
        return problem.kind not in _SETTLING or (problem.kind, problem.project, problem.name) in lasting

    hosts = (
        replace(host, faulty=tuple(e for e in host.faulty if counts(e.problem))) for host in current.hosts
    )
    return replace(current, hosts=tuple(hosts), others=tuple(filter(counts, current.others)))


def _host_overview(state: HostState, held: HeldHost | None, ports: BoundPorts) -> HostOverview:
    counts = ports.counts.get(state.host.name, Counter())
    if state.health is None or state.lost_by:
        silent = counts[SILENT]
        return HostOverview(state=state, held=held, silent=silent, unknown=counts.total() - silent)
    faulty = () if held is not None else ports.faulty.get(state.host.name, ())
    return HostOverview(
        state=state,
        held=held,
        up=counts[PortState.UP],
        down=counts[PortState.DOWN],
        error=counts[PortState.ERROR],
        silent=counts[SILENT],
        faulty=tuple(sorted(faulty, key=lambda port: _problem_order(port.problem))),
    )
