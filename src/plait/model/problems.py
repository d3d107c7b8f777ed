"""The record in which programs without a host add their problems to the verdict of health."""

from typing import ClassVar

from plait.model.entities import Entity, Problem

__all__ = ["Problem", "ProblemReport"]


class ProblemReport(Entity, frozen=True, kw_only=True, gc=False):
    """The problems that a program without a host has found, such as Neutron's driver."""

    kind: ClassVar[str] = "problem report"

    reporter: str
    problems: tuple[Problem, ...] = ()
