"""Faults as values, so that programs can act on a fault's code while its sentences change.

A `FaultKind` is declared once: in `fault_kinds.py`, or in its feature. Calling it gives a `Fault`, and
`Fault.of` the `Problem` of one object. Status, doctor, API, metrics and the reference page follow from these.
"""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace

import msgspec

from plait.model.entities import Problem
from plait.model.health.causes import Cause
from plait.model.messages import Message, remedy_of


def first_problems(problems: Sequence[Problem], most: int) -> tuple[Problem, ...]:
    """Return at most `most` of a program's problems, the gravest first. The last one counts the others."""
    if len(problems) <= most:
        return tuple(problems)
    text = f"{len(problems) - most + 1} more objects have problems: fix the others to see them"
    return (*problems[: most - 1], msgspec.structs.replace(problems[most - 1], name="others", text=text))


@dataclass(frozen=True, slots=True)
class Fault:
    """One occurrence of a kind. `text` is the whole sentence, which ends in the `remedy` if there is one."""

    kind: "FaultKind"
    text: str
    remedy: str
    subject: str = ""
    causes: tuple[Cause, ...] = ()
    service: str = ""
    is_news: bool = False

    def __str__(self) -> str:
        return self.text

    def caused_by(self, *causes: Cause) -> "Fault":
        return replace(self, causes=causes)

    def with_remedy(self, remedy: str) -> "Fault":
        """Return it with a remedy that fits its situation better than that of its kind."""
        return replace(self, text=self.kind.layout.format(text=self.problem, remedy=remedy), remedy=remedy)

    @property
    def problem(self) -> str:
        return Message.ending_in(self.text, self.remedy).problem

    def of(
        self, kind: str, name: str, project: str | None = None, *, peer: str = "", seen_by: str = ""
    ) -> Problem:
        """Return the fault as the problem of an object."""
        return Problem(
            kind=kind,
            name=name,
            project=project,
            peer=peer,
            text=self.text,
            is_warning=self.kind.is_warning,
            check=self.kind.check,
            code=self.kind.code,
            remedy=self.remedy,
            subject=self.subject,
            explained_by=self.kind.explained_by,
            seen_by=seen_by,
            is_notice=self.kind.is_notice,
            is_planned=self.kind.is_planned,
            causes=self.causes,
            service=self.service,
            is_news=self.is_news,
            spares_host=self.kind.spares_host,
        )


@dataclass(frozen=True, slots=True)
class FaultKind:
    """`code` never changes. `text` and `remedy` are templates of `str.format`, which `layout` joins.

    `explained_by`: the codes of the faults that can cause it. `check`: the doctor's check that examines it.
    `subject`: a template for the part of the object that has the fault. It distinguishes faults of one
    kind on one object, for `plait why`, for acceptances and for notifications.
    `is_notice`: it is a state that its owner chose, or a limit of Plait's, and no part of the verdict.
    `is_planned` and `spares_host`: see `Problem`.
    """

    code: str
    text: str
    remedy: str
    _: KW_ONLY
    is_warning: bool = False
    is_notice: bool = False
    is_planned: bool = False
    spares_host: bool = False
    explained_by: tuple[str, ...] = ()
    check: str = ""
    subject: str = ""
    layout: str = "{text}: {remedy}"

    @property
    def severity(self) -> str:
        return "notice" if self.is_notice else "warning" if self.is_warning else "error"

    def __call__(self, **values: object) -> Fault:
        text, remedy = self.text.format(**values), self.remedy.format(**values)
        return Fault(
            self, self.layout.format(text=text, remedy=remedy), remedy, self.subject.format(**values)
        )

    def quoting(self, message: object, *, after: str = "") -> Fault:
        """Return a fault whose sentence is an error's message. The kind's `text` only describes those."""
        return Fault(self, f"{after}{message}", remedy_of(message) or self.remedy)
