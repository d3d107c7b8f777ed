"""The identity of a problem, and the problems that an operator has accepted. Pure.

A problem is identified by its code and its object. Its text is no part of that, because counts in it change.
"""

from collections.abc import Collection
from typing import ClassVar, Self

import msgspec
from msgspec.structs import replace

from plait.model.entities import DEFAULT_PROJECT, Entity, Problem
from plait.model.health.causes import causes_of
from plait.model.health.fault_kinds import AGENT_SILENT, HOST_DEAD, HOST_FAILURES

MAINTENANCE = "maintenance"
"""The code of an acceptance whose object is a scope of `causes.py`. No fault has this code."""
MAX_PAST = 100


def object_of(problem: Problem) -> str:
    """Return a problem's object as `[PROJECT/]NAME[,PEER][:PART]`, like "h1:8080/tcp" or "shop:db@h1"."""
    text = problem.alias or problem.name or problem.kind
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
    """An accepted problem. `until`: seconds since 1970; None is for good. Only maintenance has `since`."""

    code: str
    object: str
    until: float | None = None
    reason: str = ""
    since: float | None = None

    @property
    def is_maintenance(self) -> bool:
        return self.code == MAINTENANCE and self.until is not None

    @property
    def title(self) -> str:
        """The object of maintenance, like "host h1"."""
        return self.object.replace(":", " ", 1)

    def is_in_force(self, now: float) -> bool:
        return self.until is None or now < self.until

    def covers(self, problem: Problem) -> bool:
        """Whether it accepts a problem. An object without a part stands for all of its parts."""
        code, exact = identity_of(problem)
        whole = exact.removesuffix(f":{problem.subject}")
        return code == _lasting_code(self.code) and self.object in (exact, whole)


class AcceptedProblems(Entity, frozen=True, kw_only=True, gc=False):
    """All acceptances of the cluster. An expired one stays until the next change, and maintenance longer."""

    kind: ClassVar[str] = "list of accepted problems"

    acceptances: tuple[Acceptance, ...] = ()

    def in_force(self, now: float) -> tuple[Acceptance, ...]:
        return tuple(entry for entry in self.acceptances if entry.is_in_force(now))

    @property
    def maintenance(self) -> list[Acceptance]:
        return [entry for entry in self.acceptances if entry.is_maintenance]

    def replaced(self, in_force: Collection[Acceptance], now: float, *, kept_s: float) -> Self:
        """Return it with exactly these in force. Maintenance that has ended stays for `kept_s`."""
        lasting = {entry.object for entry in in_force if entry.is_maintenance}
        past = [
            replace(entry, until=min(now, entry.until or now))
            for entry in self.maintenance
            if entry.is_in_force(now - kept_s) and not (entry.is_in_force(now) and entry.object in lasting)
        ]
        return replace(self, acceptances=(*past[-MAX_PAST:], *in_force))


def acceptance_of(problem: Problem, acceptances: Collection[Acceptance]) -> Acceptance | None:
    """Return the first acceptance that covers a problem, or else its maintenance."""
    covering = (acceptance for acceptance in acceptances if acceptance.covers(problem))
    return next(covering, None) or maintenance_of(problem, acceptances)


def maintenance_of(problem: Problem, acceptances: Collection[Acceptance]) -> Acceptance | None:
    """Return the maintenance of a problem's first cause, if each of its causes is in maintenance."""
    by_scope = {entry.object: entry for entry in acceptances if entry.is_maintenance}
    covering = [next(filter(None, map(by_scope.get, cause)), None) for cause in causes_of(problem)]
    return covering[0] if all(covering) else None
