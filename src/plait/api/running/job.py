"""One operation that runs for a caller, by REST or a command line. The store and the agent are the server's.

    operation -> VersionedStore -> ConcealingStore -> RestrictedStore -> AuditedStore -> the server's store
                 (REST)            (tokens of one project)               (changes)

Every result, remark and error leaves through this file, which conceals other projects before it is encoded.

Rule 1: an operation has a thread unless it is brief, so a large listing delays no event and no other request.
Rule 2: an operation ends when its caller leaves.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, aclosing, suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

import structlog

from plait.api.access.audit import AuditEntry, AuditLog
from plait.api.access.tokens import Caller, Role
from plait.api.problems import EXPECTED, Forbidden, Problem, TooMany, TooSlow, problem_of, reworded
from plait.api.protocol import HEARTBEAT_S, Call, Exit, Output
from plait.api.resource import Resource
from plait.api.rights import check_call
from plait.api.running.stores import (
    AuditedStore,
    ConcealingStore,
    CrossThreadStore,
    Precondition,
    RestrictedStore,
    versioned,
)
from plait.diagnose.bundle.archive import Recording
from plait.intent.ports.ports import Ports
from plait.model.numbers import Space
from plait.operations.operation import Context, Operation, Page, is_endless
from plait.operations.parameters import File
from plait.operations.results import Remark, Result
from plait.store.api import Revision, Store

log = structlog.get_logger("plait.api")
MAX_COMMANDS = 256
MAX_COMMANDS_OF_CALLER = 32
"""Operations that run at one time."""
MAX_BACKLOG_BYTES = 32 << 20
"""Output of a stream that its caller has not taken yet."""
INTERRUPTED = 130
_FIRST_HEARTBEAT_S = 0.5
_REMEMBERED_CALLERS = 64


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


class InvocationContext(Context):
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
    def is_admin(self) -> bool:
        return self._invocation.caller.role is Role.ADMIN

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


Frame = Output | Outcome | None
Frames = AsyncGenerator[Frame, None]
"""An operation's output, then its outcome. None marks a silence: time for a sign of life."""


class OperationRunner:
    """`server`: the settings of `plait api` itself."""

    def __init__(self, server: Context, store: Store, audit: AuditLog) -> None:
        self._server = server
        self._store = store
        self._audit = audit
        self._running: dict[asyncio.Event, str] = {}
        """The caller of each running operation, by an event that is set at its end."""
        # Callers share no records, because each has its own view of the store. Threads share none either.
        self._ports = lru_cache(_REMEMBERED_CALLERS)(lambda project, caller: Ports(store, project))

    async def run(self, invocation: Invocation) -> Frames:
        """Run an operation; closing the generator cancels it. Raises TooMany."""
        self._refuse_crowd(invocation.caller)
        self._running[ended := asyncio.Event()] = invocation.caller.name

        def end() -> None:
            del self._running[ended]
            ended.set()

        if not invocation.is_brief:
            async with aclosing(self._in_thread(invocation, end)) as frames:
                async for frame in frames:
                    yield frame
            return
        outputs: list[Output] = []
        try:
            job = InvocationContext(
                invocation, self._server, self._store, self._audit, outputs.append, self._ports
            )
            outcome = await job.run()
        finally:
            end()
        for output in outputs:
            yield output
        yield outcome

    async def finish(self) -> None:
        """Wait for the operations that still take back their work."""
        for ended in list(self._running):
            await ended.wait()

    async def _in_thread(self, invocation: Invocation, end: Callable[[], None]) -> Frames:
        """Run an operation in its own thread and event loop, and call `end` in this loop afterwards."""
        loop, frames = asyncio.get_running_loop(), asyncio.Queue[Output | Outcome]()
        sent_bytes = taken_bytes = 0

        def emit(output: Output) -> None:
            nonlocal sent_bytes
            if is_endless(invocation.values) and sent_bytes - taken_bytes > MAX_BACKLOG_BYTES:
                raise TooSlow("the client reads more slowly than the command prints", "ask for less")
            sent_bytes += len(output.data)
            loop.call_soon_threadsafe(frames.put_nowait, output)

        def work() -> None:
            outcome = Outcome(Exit(INTERRUPTED))
            try:
                with runner, suppress(asyncio.CancelledError):
                    outcome = task.get_loop().run_until_complete(task)
            finally:
                loop.call_soon_threadsafe(end)
                loop.call_soon_threadsafe(frames.put_nowait, outcome)

        try:
            runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
            job = InvocationContext(
                invocation, self._server, CrossThreadStore(self._store), self._audit, emit
            )
            task = runner.get_loop().create_task(job.run())
            threading.Thread(target=work, daemon=True).start()
        except BaseException:
            end()
            raise
        try:
            frame, patience_s = None, _FIRST_HEARTBEAT_S
            while not isinstance(frame, Outcome):
                frame = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(patience_s):
                        frame = await frames.get()
                taken_bytes += len(frame.data) if isinstance(frame, Output) else 0
                patience_s = HEARTBEAT_S
                yield frame
        finally:
            # As after Ctrl-C, the operation rolls back its unfinished work.
            with suppress(RuntimeError):  # Its loop has ended.
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _refuse_crowd(self, caller: Caller) -> None:
        if Counter(self._running.values())[caller.name] >= MAX_COMMANDS_OF_CALLER:
            raise TooMany(
                f"{caller.name!r} has {MAX_COMMANDS_OF_CALLER} commands running", "wait for some, or end them"
            )
        if len(self._running) >= MAX_COMMANDS:
            raise TooMany(f"the server has {MAX_COMMANDS} commands running", "try again")
