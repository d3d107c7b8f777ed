"""Runs the checks, and the fixes that are safe. The answer is plain data, for JSON."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Literal, TypedDict

from plait.agent.options.config import Config
from plait.agent.options.option import ConfigError
from plait.doctor import faults
from plait.doctor.checks import (
    agents,
    cluster,
    devices,
    disks,
    former_backend,
    paths,
    programs,
    switch,
    underlay,
)
from plait.doctor.facts import FAILURES, Facts, Finding, Results, Severity, Skipped, gather
from plait.intent.errors import IntentError
from plait.model.typos import did_you_mean
from plait.net.devices.namespaces import NamespaceUnusable, NoSuchNamespace

CHECKS: dict[str, Callable[[Facts], Results]] = {
    "kernel": switch.kernel,
    "disk": disks.disk,
    "switch": switch.switch,
    "former-backend": former_backend.former_backend,
    "datapath": switch.datapath,
    "underlay": underlay.underlay,
    "udp-ports": underlay.udp_ports,
    "membership": cluster.membership,
    "certificates": cluster.certificates,
    "store": cluster.store,
    "agent": agents.agent,
    "hosts": agents.hosts,
    "tunnels": paths.tunnels,
    "mtu": paths.mtu,
    "clocks": paths.clocks,
    "gossip": cluster.gossip,
    "managers": cluster.managers,
    "conntrack": switch.conntrack,
    "endpoints": devices.endpoints,
    "forwarding": programs.forwarding,
    "docker": programs.docker_dns,
    "records": cluster.records,
    "leftovers": devices.leftovers,
    "status": agents.status,
}
"""Causes come before their effects, so the first finding is the one to fix first."""

CHECK_S = 120.0
"""The time that a check may take."""


class FindingRow(TypedDict):
    """A problem and its remedy. `fixable`: `--fix` carries that out. `code`: as in `plait status`."""

    check: str
    severity: Severity
    problem: str
    remedy: str
    fixable: bool
    code: str


class CheckRow(TypedDict):
    """A check. `detail`: the things that it has seen, or the reason why it was skipped."""

    check: str
    state: Literal["ok", "found", "skipped"]
    detail: str


class Report(TypedDict):
    """The examination of a host. `well`: nothing was found, and nothing skipped."""

    host: str
    well: bool
    checks: list[CheckRow]
    findings: list[FindingRow]
    fixed: list[FindingRow]


@dataclass(slots=True)
class _Outcome:
    check: str
    notes: list[str] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    skipped: str = ""


async def examine(config: Config, checks: Collection[str] = (), *, hosts: Collection[str] = ()) -> Report:
    """Run these `CHECKS`, or all, for the agent with these options; probe these other hosts, or all.

    Agent, switch and store may be down. Raises IntentError for a name that is no check or no living host.
    """
    return _report(config, await _run_all(config, checks, hosts))


async def repair(config: Config, checks: Collection[str] = (), *, hosts: Collection[str] = ()) -> Report:
    """As `examine`, but carry out the safe remedies, and report the state after them."""
    before = await _run_all(config, checks, hosts)
    tried, failed = list[FindingRow](), dict[str, str]()
    for outcome in before:
        for finding in outcome.findings:
            if finding.fix is not None:
                tried.append(_row(outcome.check, finding))
                try:
                    await finding.fix()
                except (*FAILURES, NamespaceUnusable, NoSuchNamespace) as failure:
                    failed[finding.problem] = f" (--fix failed: {failure})"
    report = _report(config, await _run_all(config, checks, hosts) if tried else before)
    report["fixed"] = [
        each for each in tried if each not in report["findings"] and each["problem"] not in failed
    ]
    for each in report["findings"]:
        each["remedy"] += failed.get(each["problem"], "")
    return report


async def _run_all(config: Config, checks: Collection[str], hosts: Collection[str]) -> list[_Outcome]:
    _refuse_unknown("check", checks, CHECKS, f"choose of {', '.join(CHECKS)}")
    facts = await gather(config, hosts)
    _refuse_unknown("living host", hosts, facts.living, "'plait host list' shows the hosts")
    outcomes = await asyncio.gather(*(_run(name, facts) for name in CHECKS if not checks or name in checks))
    *others, last = outcomes
    if last.check == "status" and last.findings:
        fresh = [each.check for each in others if not each.skipped]
        is_explained = any(not found.is_advice for each in others for found in each.findings)
        last.findings = list(agents.findings(facts, fresh=fresh, is_explained=is_explained))
    return outcomes


async def findings_of(checks: Collection[str], facts: Facts) -> list[tuple[str, Finding]]:
    """Run these `CHECKS`; return each finding with the name of its check."""
    outcomes = await asyncio.gather(*(_run(name, facts) for name in checks))
    return [(each.check, finding) for each in outcomes for finding in each.findings]


async def _run(name: str, facts: Facts) -> _Outcome:
    outcome = _Outcome(name)
    try:
        async with asyncio.timeout(CHECK_S):
            async for result in CHECKS[name](facts):
                if isinstance(result, Finding):
                    outcome.findings.append(result)
                else:
                    outcome.notes.append(result)
    except (Skipped, *FAILURES) as reason:
        outcome.skipped = str(reason) or f"no result within {CHECK_S:g} s"
    except Exception as fault:  # A broken host may answer anything, and the other checks have to go on.
        outcome.skipped = f"the check failed, {fault!r}"
    return outcome


def _refuse_unknown(kind: str, names: Collection[str], known: Collection[str], way_out: str) -> None:
    for name in names:
        if name not in known:
            raise IntentError(f"there is no {kind} {name!r}", did_you_mean(name, known) or way_out)


def _report(config: Config, outcomes: list[_Outcome]) -> Report:
    return {
        "host": config.host,
        "well": not any(each.findings or each.skipped for each in outcomes),
        "checks": [
            {
                "check": each.check,
                "state": "found" if each.findings else "skipped" if each.skipped else "ok",
                "detail": each.skipped or "; ".join(each.notes),
            }
            for each in outcomes
        ],
        "findings": [_row(each.check, finding) for each in outcomes for finding in each.findings],
        "fixed": [],
    }


def _row(check: str, finding: Finding) -> FindingRow:
    return {
        "check": check,
        "severity": "warning" if finding.fault.kind.is_warning else "error",
        "problem": finding.problem,
        "remedy": finding.remedy,
        "fixable": finding.fix is not None,
        "code": finding.fault.kind.code,
    }


def refused_options(refusal: ConfigError) -> Report:
    """Return the report for options that no agent would start with."""
    finding = _row("options", Finding(faults.OPTIONS_REFUSED.quoting(refusal)))
    check: CheckRow = {"check": "options", "state": "found", "detail": ""}
    return {"host": "", "well": False, "checks": [check], "findings": [finding], "fixed": []}
