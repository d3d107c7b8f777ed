"""The verdict of `plait status`, so that the doctor is never content while `plait status` is not."""

from collections.abc import Collection, Iterator

from plait.diagnose.problems import line_of
from plait.doctor.facts import Facts
from plait.doctor.finding import Finding, Results, error_of
from plait.intent.errors import counted
from plait.model.entities import Problem

_EXAMINED = ("store", "cluster", "host", "path", "port")
"""The kinds of objects whose faults the other checks explain."""
_SHOWN = 20


async def status(facts: Facts) -> Results:
    """Services, published ports and all else that `plait status` judges."""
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
    for each in problems[:_SHOWN]:
        line = line_of(each)
        found = error_of(line) if ": " in each.text else Finding("error", line, "see 'plait status'")
        yield Finding("warning" if each.is_warning else "error", found.problem, found.remedy)
    if more := len(problems[_SHOWN:]):
        yield Finding("error", f"{counted(more, 'more problem')}", "'plait status -o json' lists all")
