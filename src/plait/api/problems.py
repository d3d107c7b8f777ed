"""Errors as problem details (RFC 9457), with the remedy that each of Plait's errors has."""

import re
from collections.abc import Callable, Mapping
from typing import ClassVar, TypedDict

import click

from plait.intent.errors import IntentError, NotFound
from plait.model.checks import Invalid
from plait.model.messages import Message, remedy_of
from plait.store.api import StoreDenied, StoreError

MEDIA_TYPE = "application/problem+json"
EXPECTED = (IntentError, Invalid, StoreError, click.ClickException)
"""Errors that are an answer, and no fault of the server."""


class Problem(TypedDict):
    """An error. `title` names its `type`. `detail` is one line: the `problem`, then the remedy, `way_out`."""

    type: str
    status: int
    title: str
    problem: str
    way_out: str | None
    detail: str


class Refusal(IntentError):
    """The server refuses a request with this status and these headers."""

    status: ClassVar[int]
    headers: Mapping[str, str] = {}


class Malformed(Refusal):
    status = 400


class Unauthenticated(Refusal):
    status = 401
    headers: Mapping[str, str] = {"WWW-Authenticate": 'Bearer realm="plait"'}


class Forbidden(Refusal):
    status = 403


class WrongMethod(Refusal):
    status = 405


class TooSlow(Refusal):
    status = 408


class Changed(Refusal):
    status = 412


class TooLarge(Refusal):
    status = 413


class WrongMediaType(Refusal):
    status = 415


class TooMany(Refusal):
    status = 429
    headers: Mapping[str, str] = {"Retry-After": "1"}


class Unavailable(Refusal):
    status = 503


def problem_of(error: BaseException) -> Problem:
    """Return the details of an error. A fault of the server shows nothing of itself."""
    match error:
        case IntentError():
            status = (
                error.status if isinstance(error, Refusal) else 404 if isinstance(error, NotFound) else 409
            )
            kind = re.sub(r"(?<=.)([A-Z])", r"-\1", type(error).__name__).lower()
            return _problem(
                "refused" if type(error) is IntentError else kind, status, error.problem, error.way_out
            )
        case Invalid() | click.UsageError():
            return _quoting("invalid", 422, error)
        case click.ClickException():
            return _quoting("refused", 409, error)
        case StoreDenied():
            return _quoting("forbidden", 403, error)
        case StoreError():
            return _quoting("unavailable", 503, error)
    return _problem("fault", 500, "the server failed", "its log has the reason")


def reworded(problem: Problem, reword: Callable[[str], str]) -> Problem:
    """Return the problem with `reword` applied to the texts of the single case."""
    return {
        **problem,
        "problem": reword(problem["problem"]),
        "way_out": problem["way_out"] and reword(problem["way_out"]),
        "detail": reword(problem["detail"]),
    }


def _quoting(kind: str, status: int, error: Exception) -> Problem:
    line = error.format_message() if isinstance(error, click.ClickException) else str(error)
    message = Message.ending_in(line, remedy_of(error))
    return _problem(kind, status, message.problem, message.remedy)


def _problem(kind: str, status: int, problem: str, remedy: str) -> Problem:
    return Problem(
        type=f"/problems/{kind}",
        status=status,
        # The title SHOULD NOT change from occurrence to occurrence (RFC 9457, 3.1.3).
        title=kind.replace("-", " ").capitalize(),
        problem=problem,
        way_out=remedy or None,
        detail=str(Message(problem, remedy)),
    )
