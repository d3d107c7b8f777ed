"""The record in which programs without a host add their problems to the verdict of health."""

from typing import ClassVar

from plait.model.entities import Entity, Problem

__all__ = ["Problem", "ProblemReport"]


class ProblemReport(Entity, frozen=True, kw_only=True, gc=False):
    """The problems that a program without a host has found, such as Neutron's driver.

    With `unless_elected` the report outlives its program, and reports that no such program runs. Its problems
    count only while no process is elected for that work, and while their project has networks.
    """

    kind: ClassVar[str] = "problem report"

    reporter: str
    problems: tuple[Problem, ...] = ()
    unless_elected: str | None = None
