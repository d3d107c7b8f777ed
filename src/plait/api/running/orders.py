"""An order to run an operation, and the parts that differ between REST and command lines."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

import structlog

from plait.api.access.tokens import Caller
from plait.api.problems import EXPECTED, Problem, problem_of, reworded
from plait.api.protocol import Call, Exit, Output
from plait.api.resource import Resource
from plait.api.running.etags import Subject
from plait.operations.files import File
from plait.operations.operation import Operation, Page
from plait.operations.results import Remark, Result
from plait.store.api import Revision

log = structlog.get_logger("plait.api")


class Encoder(Protocol):
    """Turns the results of one operation into the bytes that its caller has asked for."""

    @property
    def form(self) -> str:
        """The output format."""

    def encode(self, output: Result[Any] | Remark) -> Iterable[Output]: ...

    def failure(self, error: Exception) -> tuple[str, int]:
        """Return the message and the exit code for an error that a user can fix."""


class ParsedLine(NamedTuple):
    """A command line. `operation` is None, and the line is not parsed, if the command has no operation."""

    name: str
    operation: Operation | None
    values: Mapping[str, Any]
    project: str | None


class Terminal(Encoder, Protocol):
    """The reader and the printer of one command line. The CLI provides them when it starts the server."""

    def parse(self) -> ParsedLine | list[Output]:
        """Return the command line, or the help that it asks for. Raises UsageError, Invalid."""


Terminals = Callable[[Call], Terminal]


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """An operation with the values of its parameters, and its caller."""

    resource: Resource
    values: Mapping[str, Any]
    project: str | None
    """The project that the request names."""
    words: Sequence[str]
    """The request as a command line, for the audit log."""
    files: Sequence[File]
    caller: Caller
    address: str
    encoder: Encoder
    subject: Subject | None = None
    """The object whose revision the caller wants to know or to hold."""
    page: Page | None = None
    is_brief: bool = False
    """Whether the operation computes so little that it needs no thread."""

    @property
    def text(self) -> str:
        """The words and files; of files in UTF-16 or UTF-32 the ASCII."""
        files = (file.content.replace(b"\0", b"").decode("latin-1") for file in self.files)
        return " ".join((*self.words, *files))


@dataclass(frozen=True, slots=True)
class Ending:
    """The end of an operation, for a command line and for REST. `revision` is the subject's."""

    exit: Exit
    problem: Problem | None = None
    revision: Revision | None = None


def failed(error: Exception, encoder: Encoder, caller: Caller, conceal: Callable[[str], str] = str) -> Ending:
    """Return the ending for an error, with `conceal` applied to all its messages."""
    problem = problem_of(error)
    if isinstance(error, EXPECTED):
        message, code = encoder.failure(error)
    else:
        log.error("command failed", caller=caller.name, exc_info=error)
        message, code = problem["detail"], 1
    return Ending(Exit(code, conceal(message)), reworded(problem, conceal))
