"""The agent of this host, and the other hosts as their agents report them."""

import os
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from plait.agent.api.calls import NoAgent
from plait.agent.faults import STARTING
from plait.agent.restarts import last_error
from plait.cluster.pki import reporting
from plait.doctor import faults
from plait.doctor.facts import Facts, Finding, Results, Skipped
from plait.intent.cluster.silent_hosts import since_text
from plait.intent.errors import counted, some
from plait.model.entities import Problem
from plait.model.health import components, fault_kinds
from plait.model.health.faults import Fault, FaultKind
from plait.runtime import agentless

if TYPE_CHECKING:
    from plait.diagnose.status import HostOverview

_EXAMINED = ("store", "cluster", "host", "path", "port")
"""The kinds of objects whose faults the other checks explain."""
_SHOWN = 20


async def agent(facts: Facts) -> Results:
    """The agent runs with these options, and all its parts are well."""
    config, status = facts.config, facts.agent
    if facts.is_agentless:
        raise Skipped(agentless.NO_AGENT)
    if isinstance(status, NoAgent):
        as_root = "" if os.geteuid() == 0 else "; run plait doctor as root"
        ended = f"; it has ended after {error}" if (error := last_error(config)) else ""
        yield Finding(faults.AGENT_ABSENT(socket=config.socket, details=ended or as_root))
    elif isinstance(status, Exception):
        yield Finding(faults.AGENT_HANGS(error=status))
    elif status["host"] != config.host:
        yield Finding(faults.AGENT_OTHER_HOST(running=status["host"], host=config.host))
    else:
        yield f"runs as {config.host}, with {counted(status['own_ports'], 'port')}"
        # The checks of datapath, switch and store name these causes themselves.
        is_switch_away = isinstance(facts.database, Exception) or isinstance(facts.vswitchd, Exception)
        explained: tuple[str, ...] = ("kernel datapath",)
        explained += ("switch database", "switch flows", "view") if is_switch_away else ()
        explained += ("store", "reach by watch", "view") if isinstance(facts.cluster, Exception) else ()
        for fault in _components(status["components"], status.get("remedies", {}), but=explained):
            yield Finding(fault)


async def hosts(facts: Facts) -> Results:
    """All hosts are alive and well, and their ports are up."""
    known = facts.need_cluster().overview.hosts
    yield f"{sum(each.state.alive for each in known)} of {len(known)} alive"
    for host in known:
        for finding in _host(host, is_here=host.state.host.name == facts.config.host):
            yield finding
    by_address: dict[str, list[str]] = {}
    for each in facts.living.values():
        by_address.setdefault(each.vtep, []).append(each.name)
    for address, names in by_address.items():
        if len(names) > 1:
            yield Finding(faults.UNDERLAY_SHARED(hosts=some("host", names), address=address))


def _host(host: "HostOverview", *, is_here: bool) -> Iterator[Finding]:
    name, state = host.state.host.name, host.state
    if host.held is not None:
        remedy = f"correct option store, restore a newer backup, or 'plait store accept {name}'"
        if host.newest_copy:
            remedy = host.own_problems[0].remedy
        problem = f"{name} does not follow this store: {host.held.reason}"
        yield _reworded(_kind_of(host.own_problems[0]), problem, remedy)
    elif state.lost_by or (state.health is None and state.agentless is not None):
        yield as_finding(host.own_problems[0])
    elif state.health is None and not is_here:
        problem = f"the agent of {name} does not run{since_text(state.silent_since)}"
        remedy = f"start it and run plait doctor there, or 'plait host delete {name}'"
        yield _reworded(_kind_of(host.own_problems[0]), problem, remedy)
    elif state.health is not None and not is_here:
        for fault in _components(dict(state.health.components), dict(state.health.remedies)):
            yield _reworded(fault.kind, f"{name}: {fault.problem}", f"on {name}: {fault.remedy}")
    listing = f"'plait port list --all-projects --host {name}' has the reasons"
    counts = Counter(each.state for each in host.faulty)
    if counts["error"]:
        remedy = f"create the missing devices, or delete the ports; {listing}"
        problem = f"{name} has {counted(counts['error'], 'port')} in error"
        yield _reworded(fault_kinds.PORT_ERROR, problem, remedy)
    if counts["down"]:
        remedy = f"start the endpoints, or delete the ports; {listing}"
        problem = f"{name} has {counted(counts['down'], 'port')} down"
        yield _reworded(fault_kinds.PORT_DOWN, problem, remedy)


def _components(
    states: Mapping[str, str], remedies: Mapping[str, str], *, but: Collection[str] = ()
) -> Iterator[Fault]:
    unwell = {name: state for name, state in states.items() if state != "ok"}
    # An agent that waits for its view has not started its other parts: both follow from the rest.
    causes = {name: state for name, state in unwell.items() if name != "view" and state != STARTING}
    for name, state in (causes or unwell).items():
        if name not in but:
            yield components.fault_of(name, state, remedies.get(name))


def as_finding(problem: Problem) -> Finding:
    from plait.diagnose.problems import line_of  # The agent's self-checks don't need it.

    return Finding(Fault(_kind_of(problem), line_of(problem), problem.remedy))


def _kind_of(problem: Problem) -> FaultKind:
    """Return the kind as far as a report shows it, because a newer agent may have an unknown one."""
    return FaultKind(problem.code, "", "", is_warning=problem.is_warning)


def _reworded(kind: FaultKind, problem: str, remedy: str) -> Finding:
    """Return a fault of `plait status`, worded for a reader on another host."""
    return Finding(Fault(kind, problem, remedy))


async def status(facts: Facts) -> Results:
    """Services, published ports and all else that `plait status` judges, so that both agree."""
    for finding in findings(facts, fresh=(), is_explained=False):
        yield finding


def findings(facts: Facts, *, fresh: Collection[str], is_explained: bool) -> Iterator[Finding]:
    """Yield the verdict's problems that add to the findings of the other checks. Raises Skipped.

    `fresh`: the checks that have just run here, and so replace this agent's last self-checks.
    `is_explained`: another check has a finding, of which faults of hosts, paths and ports may be effects.
    """

    def is_new(problem: Problem) -> bool:
        if problem.kind == "host" and problem.check:
            return problem.name != facts.config.host or problem.check not in fresh
        if problem.kind == reporting.KIND:
            return problem.check not in fresh
        return not is_explained or problem.kind not in _EXAMINED

    problems = list(filter(is_new, facts.need_cluster().overview.verdict))
    yield from map(as_finding, problems[:_SHOWN])
    if more := len(problems[_SHOWN:]):
        yield Finding(faults.MORE_PROBLEMS(more_problems=counted(more, "more problem")))
