"""The identity of a problem, and the problems that an operator has accepted. Pure.

A problem is identified by its code and its object. Its text is no part of that, because counts in it change.
"""

from collections.abc import Iterable
from typing import ClassVar

import msgspec

from plait.model.entities import DEFAULT_PROJECT, Entity, Problem
from plait.model.fault_kinds import AGENT_SILENT, HOST_DEAD, HOST_FAILURES


def object_of(problem: Problem) -> str:
    """Return a problem's object as `[PROJECT/]NAME[,PEER][:PART]`, like "h1:8080/tcp" or "shop:db@h1"."""
    text = problem.name or problem.kind
    if problem.project not in (None, DEFAULT_PROJECT):
        text = f"{problem.project}/{text}"
    if problem.peer:
        text += f",{problem.peer}"
    if problem.subject:
        text += f":{problem.subject}"
    return text


def identity_of(problem: Problem) -> tuple[str, str]:
    """Return a value that stays the same for as long as a problem lasts."""
    return _lasting_code(problem.code), object_of(problem)


def _lasting_code(code: str) -> str:
    """A host that fails passes through several codes, as probes and leases time out."""
    return HOST_DEAD.code if code in (*HOST_FAILURES, AGENT_SILENT.code) else code


class Acceptance(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An accepted problem. `until`: seconds since 1970; None is for good."""

    code: str
    object: str
    until: float | None = None
    reason: str = ""

    def covers(self, problem: Problem) -> bool:
        """Whether it accepts a problem. An object without a part stands for all of its parts."""
        code, exact = identity_of(problem)
        whole = exact.removesuffix(f":{problem.subject}")
        return code == _lasting_code(self.code) and self.object in (exact, whole)


class AcceptedProblems(Entity, frozen=True, kw_only=True, gc=False):
    """All acceptances of the cluster. An expired one stays until the next change."""

    kind: ClassVar[str] = "list of accepted problems"

    acceptances: tuple[Acceptance, ...] = ()

    def in_force(self, now: float) -> tuple[Acceptance, ...]:
        return tuple(entry for entry in self.acceptances if entry.until is None or now < entry.until)


def acceptance_of(problem: Problem, acceptances: Iterable[Acceptance]) -> Acceptance | None:
    """Return the first acceptance that covers a problem."""
    return next((acceptance for acceptance in acceptances if acceptance.covers(problem)), None)
