"""Runs command lines for callers. REST and the remote command line both come through here.

    command -> Versioned -> Concealing -> Restricted -> Audited -> ThreadLoan -> the server's store
               (REST)       (tokens of one project)     (changes)

Rule 1: a command that has no resource is not even parsed.
Rule 2: each command has a thread, so a large listing delays no event and no other request.
Rule 3: a command ends when its caller leaves.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import click
import structlog
from click.core import ParameterSource

from plait.api.access.audit import AuditLog, Entry
from plait.api.access.rights import check_call
from plait.api.access.tokens import Caller
from plait.api.problems import EXPECTED, Forbidden, Problem, TooMany, TooSlow, problem_of, reworded
from plait.api.resources import RESOURCES, Resource
from plait.api.running import console
from plait.api.running.commits import Audited, Versioned
from plait.api.running.concealment import Concealing
from plait.api.running.etags import Subject, versioned
from plait.api.running.loan import ThreadLoan
from plait.api.running.session import ServedSession
from plait.cli.main import FAILED, INTERRUPTED, cli, failure_of
from plait.cli.remote.protocol import HEARTBEAT_S, Call, Exit, Output, find_command
from plait.cli.session import Page, Session
from plait.store.api import Revision, Store

log = structlog.get_logger("plait.api")

MAX_COMMANDS = 256
MAX_COMMANDS_OF_CALLER = 32
"""Commands that run at one time."""
MAX_BACKLOG_BYTES = 32 << 20
"""Output of a stream that its caller has not taken yet."""
ENDLESS = ("--follow", "--watch")
_FIRST_HEARTBEAT_S = 0.5


@dataclass(frozen=True, slots=True)
class Order:
    """A call, its sender, and the object whose revision the sender wants to know or to hold."""

    call: Call
    caller: Caller
    address: str
    subject: Subject | None = None
    page: Page | None = None


@dataclass(frozen=True, slots=True)
class Ending:
    """The end of a command, for a command line and for REST. `revision` is the subject's."""

    exit: Exit
    problem: Problem | None = None
    revision: Revision | None = None


Frames = AsyncGenerator[Output | Ending | None, None]
"""A command's output, then its ending. None marks a silence: time for a sign of life."""


class Runner:
    """`server`: the settings of `plait api` itself."""

    def __init__(self, server: Session, store: Store, audit: AuditLog) -> None:
        self._server = server
        self._store = store
        self._audit = audit
        self._threads: dict[threading.Thread, str] = {}

    async def run(self, order: Order) -> Frames:
        """Run a command; closing the generator cancels it. Raises TooMany."""
        self._refuse_crowd(order.caller)
        loop, frames = asyncio.get_running_loop(), asyncio.Queue[Output | Ending]()
        session = ServedSession(self._server, ThreadLoan(self._store), order.caller, order.call)
        session.page = order.page
        job = _Job(
            order, session, self._audit, lambda frame: loop.call_soon_threadsafe(frames.put_nowait, frame)
        )
        thread = threading.Thread(target=job.run, daemon=True)
        self._threads[thread] = order.caller.name
        thread.start()
        try:
            frame, patience_s = None, _FIRST_HEARTBEAT_S
            while not isinstance(frame, Ending):
                frame = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(patience_s):
                        frame = await frames.get()
                job.taken_bytes += len(frame.data) if isinstance(frame, Output) else 0
                patience_s = HEARTBEAT_S
                yield frame
        finally:
            session.cancel()

    async def finish(self) -> None:
        """Wait for the commands that still take back their work."""
        for thread in list(self._threads):
            await asyncio.to_thread(thread.join)

    def _refuse_crowd(self, caller: Caller) -> None:
        self._threads = {thread: name for thread, name in self._threads.items() if thread.is_alive()}
        if Counter(self._threads.values())[caller.name] >= MAX_COMMANDS_OF_CALLER:
            raise TooMany(
                f"{caller.name!r} has {MAX_COMMANDS_OF_CALLER} commands running", "wait for some, or end them"
            )
        if len(self._threads) >= MAX_COMMANDS:
            raise TooMany(f"the server has {MAX_COMMANDS} commands running", "try again")


class _Job:
    """One command in its thread. Its output is held back until it ends, unless it is a stream."""

    def __init__(
        self, order: Order, session: ServedSession, audit: AuditLog, send: Callable[[Output | Ending], object]
    ) -> None:
        self.taken_bytes = 0
        self._sent_bytes = 0
        self._order = order
        self._session = session
        self._audit = audit
        self._send = send
        self._held: list[Output] = []
        self._is_stream = False
        self._redact: Callable[[str], str] = str
        self._versioned: Versioned | None = None

    def run(self) -> None:
        console.attach(self._print)
        try:
            code = self._invoke()
            ending = Ending(Exit(code), revision=self._versioned.revision if self._versioned else None)
        except click.exceptions.Exit as end:
            ending = Ending(Exit(end.exit_code))
        except asyncio.CancelledError:
            ending = Ending(Exit(INTERRUPTED))
        except Exception as error:
            ending = self._failed(error)
        for output in self._held:
            self._send(self._redacted(output))
        self._send(ending)

    def _invoke(self) -> int:
        order, session = self._order, self._session
        line = find_command(cli, order.call.args, session)
        resources = [each for each in RESOURCES if f"{each.command} ".startswith(f"{line.name} ")]
        if not resources or isinstance(line.command, click.Group):
            raise Forbidden(
                f"'plait {line.name}' is not available through the API", "run it on the host itself"
            )
        with line.parse() as ctx, ExitStack() as stack:
            given = _options_given(ctx)
            resource = next(
                (each for each in resources if given.intersection(each.command.split())), resources[0]
            )
            project = None if "--all-projects" in given or not resource.is_of_project else session.project
            if not resource.is_safe:
                entry = Entry(order.caller, order.address, project, order.call.args)
                stack.enter_context(self._audit.recording(entry))
                session.store = Audited(session.store, entry)
            check_call(order.caller, resource, project)
            self._narrow_store()
            self._is_stream = not given.isdisjoint(ENDLESS)
            ctx.color = session.width is not None
            code = line.command.invoke(ctx)
            self._refuse_foreign_way(resource)
        return code if isinstance(code, int) else 0

    def _narrow_store(self) -> None:
        order, session = self._order, self._session
        if (project := order.caller.project) is not None:
            session.store = concealing = Concealing(
                session.rehearsal(session.store), project, _text(order.call)
            )
            self._redact = concealing.redact
        if (subject := order.subject) is not None:
            session.store = self._versioned = session.run(lambda intent: versioned(intent, subject))

    def _refuse_foreign_way(self, resource: Resource) -> None:
        if resource.explains_way and any(self._redacted(each) != each for each in self._held):
            self._held.clear()
            raise Forbidden("the path enters another project", "ask an admin, who can see both ends")

    def _print(self, output: Output) -> None:
        if not self._is_stream:
            self._held.append(output)
            return
        if self._sent_bytes - self.taken_bytes > MAX_BACKLOG_BYTES:
            raise TooSlow("the client reads more slowly than the command prints", "ask for less")
        output = self._redacted(output)
        self._sent_bytes += len(output.data)
        self._send(output)

    def _redacted(self, output: Output) -> Output:
        # Latin-1 keeps every byte, and user data needs not be text.
        return Output(self._redact(output.data.decode("latin-1")).encode("latin-1"), output.is_error)

    def _failed(self, error: Exception) -> Ending:
        problem = problem_of(error)
        if isinstance(error, EXPECTED):
            message, code = failure_of(error)
        else:
            log.error("command failed", caller=self._order.caller.name, exc_info=error)
            message, code = problem["detail"], FAILED
        return Ending(Exit(code, self._redact(message)), reworded(problem, self._redact))


def _text(call: Call) -> str:
    """Return the words and files of a call; of files in UTF-16 or UTF-32 the ASCII."""
    files = (
        file.content.replace(b"\0", b"").decode("latin-1") for each in call.files.values() for file in each
    )
    return " ".join((*call.args, *files))


def _options_given(ctx: click.Context) -> set[str]:
    """Return all spellings of the options that the command line has."""
    return {
        spelling
        for each in ctx.command.params
        if isinstance(each, click.Option)
        and ctx.get_parameter_source(each.name) is ParameterSource.COMMANDLINE
        for spelling in each.opts
    }
