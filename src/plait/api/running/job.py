"""One operation that runs for a caller, by REST or a command line. The store and the agent are the server's.

    operation -> VersionedStore -> ConcealingStore -> RestrictedStore -> AuditedStore -> the server's store
                 (REST)            (tokens of one project)               (changes)

Every result, remark and error leaves through this file, which conceals other projects before it is encoded.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, Protocol

import structlog

from plait.api.access.audit import AuditEntry, AuditLog
from plait.api.access.tokens import Caller
from plait.api.problems import EXPECTED, Forbidden, Problem, problem_of, reworded
from plait.api.protocol import Call, Exit, Output
from plait.api.resource import Resource
from plait.api.rights import check_call
from plait.api.running.concealment import ConcealingStore
from plait.api.running.stores import AuditedStore, Precondition, RestrictedStore, versioned
from plait.diagnose.bundle.archive import Recording
from plait.intent.ports.ports import Ports
from plait.model.numbers import Space
from plait.operations.files import File
from plait.operations.operation import Context, Operation, Page
from plait.operations.results import Remark, Result
from plait.store.api import Revision, Store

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
class Invocation:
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
    precondition: Precondition | None = None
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
class Outcome:
    """The end of an operation, for a command line and for REST. `revision` is the object's ETag."""

    exit: Exit
    problem: Problem | None = None
    revision: Revision | None = None


def failed(
    error: Exception, encoder: Encoder, caller: Caller, conceal: Callable[[str], str] = str
) -> Outcome:
    """Return the outcome for an error, with `conceal` applied to all its messages."""
    problem = problem_of(error)
    if isinstance(error, EXPECTED):
        message, code = encoder.failure(error)
    else:
        log.error("command failed", caller=caller.name, exc_info=error)
        message, code = problem["detail"], 1
    return Outcome(Exit(code, conceal(message)), reworded(problem, conceal))


class Job(Context):
    """The context of one invocation. `server`: the settings of `plait api` itself. `emit` takes the output.

    `ports` returns the part of `Intent` that remembers a project's networks from one request to the next.
    """

    def __init__(
        self,
        invocation: Invocation,
        server: Context,
        store: Store,
        audit: AuditLog,
        emit: Callable[[Output], None],
        ports: Callable[[str, Caller], Ports] | None = None,
    ) -> None:
        super().__init__()
        self.page = invocation.page
        self._invocation = invocation
        self._server = server
        self._store = store
        self._audit = audit
        self._emit = emit
        self._ports = ports
        self._concealing: ConcealingStore | None = None

    @property
    def project(self) -> str:
        return self._invocation.project or self._invocation.caller.project or self._server.project

    @property
    def form(self) -> str:
        return self._invocation.encoder.form

    @property
    def store_url(self) -> str:
        return self._server.store_url

    @property
    def agent_socket(self) -> str:
        return self._server.agent_socket

    @property
    def vnis(self) -> Space:
        return self._server.vnis

    @property
    def bundle(self) -> Recording | None:
        return self._server.bundle

    @property
    def doubts_project(self) -> bool:
        return self._invocation.caller.project is None and self.is_for_people

    def open_store(self) -> Store:
        return self._store

    def refuse_missing_store(self) -> None:
        """The server's watch has created the store, and each read fails if it was removed since."""

    def rehearsal(self, store: Store) -> Store:
        project = self._invocation.caller.project
        return store if project is None else RestrictedStore(store, project, self.vnis)

    def send(self, output: Result[Any] | Remark) -> None:
        """Raises Forbidden for a result that explains a path through another project."""
        if isinstance(output, Result):
            output = output.for_people() if self.is_for_people else output.for_programs()
        shown = output if self._concealing is None else self._concealing.conceal(output)
        if self._invocation.resource.explains_way and shown != output:
            raise Forbidden("the path enters another project", "ask an admin, who can see both ends")
        for each in self._invocation.encoder.encode(shown):
            self._emit(each)

    async def run(self) -> Outcome:
        """Run the operation, and return its outcome."""
        try:
            return await self._run()
        except Exception as error:
            conceal = str if self._concealing is None else self._concealing.conceal
            return failed(error, self._invocation.encoder, self._invocation.caller, conceal)

    async def _run(self) -> Outcome:
        invocation, revisions = self._invocation, None
        resource, caller, values = invocation.resource, invocation.caller, invocation.values
        project = self.project if resource.is_of_project and not values.get("all_projects") else None
        with ExitStack() as stack:
            if not resource.is_safe:
                entry = AuditEntry(caller, invocation.address, project, invocation.words)
                stack.enter_context(self._audit.recording(entry))
                self._store = AuditedStore(self._store, entry)
            check_call(caller, resource, project)
            if caller.project is not None:
                self._concealing = ConcealingStore(
                    self.rehearsal(self._store), caller.project, invocation.text
                )
                self._store = self._concealing
            if invocation.precondition is not None:
                self._store = revisions = await self.checked(versioned(self.intent, invocation.precondition))
                del self.intent
            if self._ports is not None:
                self.intent.ports = replace(self._ports(self.project, caller), store=self._store)
            result = await self.checked(resource.operation.work(self, **values))
            self.send(result)
        return Outcome(Exit(result.code), revision=None if revisions is None else revisions.revision)
