"""The agent of this host, and the other hosts as their agents report them."""

import os
import shutil
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from plait.agent.api.calls import NoAgent
from plait.agent.faults import STARTING
from plait.agent.preflight import unwritable
from plait.diagnose.problems import line_of
from plait.diagnose.status import HostOverview
from plait.doctor.facts import Facts, Finding, Results, error, error_of, warning
from plait.intent.cluster.silent_hosts import since_text
from plait.intent.errors import counted, some
from plait.model import components, fault_kinds
from plait.model.entities import Problem

_LOG = "journalctl -u plait-agent"
_LEAST_FREE_BYTES = 16 << 20

_EXAMINED = ("store", "cluster", "host", "path", "port")
"""The kinds of objects whose faults the other checks explain."""
_SHOWN = 20


async def agent(facts: Facts) -> Results:
    """The agent runs with these options, and all its parts are well."""
    config, status = facts.config, facts.agent
    if isinstance(status, NoAgent):
        as_root = "" if os.geteuid() == 0 else "; run plait doctor as root"
        remedy = f"systemctl start plait-agent; if it ends again, read its log ({_LOG}){as_root}"
        yield error(f"no agent listens at {config.socket}", remedy)
    elif isinstance(status, Exception):
        yield error(f"the agent hangs ({status})", "systemctl restart plait-agent; traffic continues")
    elif status["host"] != config.host:
        problem = f"the agent runs as host {status['host']}, but the options name {config.host}"
        yield error(problem, "name the agent's file by --config, or restart the agent with these options")
    else:
        yield f"runs as {config.host}, with {counted(status['own_ports'], 'port')}"
        # The checks of datapath, switch and store name these causes themselves.
        is_switch_away = isinstance(facts.database, Exception) or isinstance(facts.vswitchd, Exception)
        explained: tuple[str, ...] = ("kernel datapath",)
        explained += ("switch database", "switch flows", "view") if is_switch_away else ()
        explained += ("store", "reach by watch", "view") if isinstance(facts.cluster, Exception) else ()
        for finding in _components(status["components"], but=explained):
            yield finding


async def disk(facts: Facts) -> Results:
    """The agent can write its state cache and its socket."""
    state_dir = Path(facts.config.state_dir)
    for folder in (state_dir, Path(facts.config.socket).parent):
        if problem := unwritable(folder):
            yield error_of(problem)
    if state_dir.is_dir() and (free := shutil.disk_usage(state_dir).free) < _LEAST_FREE_BYTES:
        problem = f"the disk of {state_dir} has {free >> 10} KiB left, so the state cache may not be saved"
        yield warning(problem, "free disk space there")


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
            problem = f"{some('host', names)} have the same underlay address, {address}"
            yield error(problem, "correct option underlay_address, or 'plait host delete' a former name")


def _host(host: HostOverview, *, is_here: bool) -> Iterator[Finding]:
    name, state = host.state.host.name, host.state
    if host.held is not None:
        remedy = f"correct option store, restore a newer backup, or 'plait store accept {name}'"
        problem = f"{name} does not follow this store: {host.held.reason}"
        yield Finding("error", problem, remedy, code=host.own_problems[0].code)
    elif state.lost_by or (state.health is None and state.agentless is not None):
        yield _finding(host.own_problems[0])
    elif state.health is None and not is_here:
        problem = f"the agent of {name} does not run{since_text(state.silent_since)}"
        remedy = f"start it and run plait doctor there, or 'plait host delete {name}'"
        yield Finding("error", problem, remedy, code=host.own_problems[0].code)
    elif state.health is not None and not is_here:
        for each in _components(dict(state.health.components)):
            yield Finding("error", f"{name}: {each.problem}", f"on {name}: {each.remedy}", code=each.code)
    listing = f"'plait port list --all-projects --host {name}' has the reasons"
    counts = Counter(each.state for each in host.faulty)
    if counts["error"]:
        remedy = f"create the missing devices, or delete the ports; {listing}"
        problem = f"{name} has {counted(counts['error'], 'port')} in error"
        yield Finding("error", problem, remedy, code=fault_kinds.PORT_ERROR.code)
    if counts["down"]:
        remedy = f"start the endpoints, or delete the ports; {listing}"
        problem = f"{name} has {counted(counts['down'], 'port')} down"
        yield Finding("warning", problem, remedy, code=fault_kinds.PORT_DOWN.code)


def _components(states: Mapping[str, str], but: Collection[str] = ()) -> Iterator[Finding]:
    unwell = {name: state for name, state in states.items() if state != "ok"}
    # An agent that waits for its view has not started its other parts: both follow from the rest.
    causes = {name: state for name, state in unwell.items() if name != "view" and state != STARTING}
    for name, state in (causes or unwell).items():
        if name not in but:
            fault = components.fault_of(name, state)
            problem = fault.text.removesuffix(f": {fault.remedy}")
            yield Finding("error", problem, fault.remedy, code=fault.kind.code)


def _finding(problem: Problem) -> Finding:
    line = line_of(problem).removesuffix(f": {problem.remedy}")
    return Finding("warning" if problem.is_warning else "error", line, problem.remedy, code=problem.code)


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
        return not is_explained or problem.kind not in _EXAMINED

    problems = list(filter(is_new, facts.need_cluster().overview.verdict))
    yield from map(_finding, problems[:_SHOWN])
    if more := len(problems[_SHOWN:]):
        yield Finding("error", f"{counted(more, 'more problem')}", "'plait status -o json' lists all")
