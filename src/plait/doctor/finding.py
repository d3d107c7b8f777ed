"""The results of a check."""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Literal

Severity = Literal["error", "warning"]
Fix = Callable[[], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem and its remedy. `fix` carries the remedy out, where that can't interrupt any traffic.

    `is_advice`: all works as it was declared, so the finding is no part of the verdict of `plait status`.
    """

    severity: Severity
    problem: str
    remedy: str
    fix: Fix | None = None
    is_advice: bool = False


Results = AsyncIterator[Finding | str]
"""A check yields its findings, and texts about the things that it has seen."""


class Skipped(Exception):
    """A check lacks its facts; the text names them."""


def error(problem: str, remedy: str, fix: Fix | None = None) -> Finding:
    """Return the finding of something that is broken."""
    return Finding("error", problem, remedy, fix)


def warning(problem: str, remedy: str, fix: Fix | None = None) -> Finding:
    """Return the finding of something that is slow, unsafe, or about to break."""
    return Finding("warning", problem, remedy, fix)


def advice(problem: str, remedy: str) -> Finding:
    """Return the warning about a choice that works, but that a better one should replace."""
    return Finding("warning", problem, remedy, is_advice=True)


def error_of(message: str) -> Finding:
    """Return the finding for one of Plait's messages, whose remedy follows the last colon."""
    problem, _, remedy = message.rpartition(": ")
    return error(problem, remedy) if problem else error(message, "read the agent's log")
