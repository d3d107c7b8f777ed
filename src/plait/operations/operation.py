"""The declaration of an operation, and the context in which it runs.

click's decorators declare the parameters. The function is a coroutine that takes a `Context` and their
values, and returns a `Result`. Its annotation states the type of the result's value, for mypy and OpenAPI:

    @port.operation("show", "plait port show web-1")
    @click.argument("port")
    async def show(context: Context, port: str) -> Result[PortRow]:
        ...
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar, get_args

import click
from click.core import ParameterSource

from plait.model.messages import Message
from plait.operations.results import Remark, Result

if TYPE_CHECKING:
    from plait.diagnose.agent_view import AgentView
    from plait.diagnose.bundle.archive import Recording
    from plait.intent import Intent
    from plait.model.numbers import Space
    from plait.store.api import Store

DEFAULT_PROJECT = "default"
WARNING = "warning: "
ENDLESS = ("watch", "follows")
"""The parameters that turn an operation into a stream, which ends only when it is cancelled."""

R = TypeVar("R")
Decorated = TypeVar("Decorated", bound=Callable[..., Any])
Work = Callable[..., Coroutine[Any, Any, Result[Any]]]
Completer = Callable[[click.Context, click.Parameter, str], list[str]]

_EXAMPLES = "\b\nExamples:"
"""click does not rewrap a paragraph that begins with a backspace."""


class CommandError(click.ClickException):
    """An operation has failed. The API answers with the remedy in a field of its own."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(str(Message(problem, remedy)))
        self.remedy = remedy


class UsageError(CommandError, click.UsageError):
    """An operation was called wrongly."""


class BadParameter(CommandError, click.BadParameter):
    """A parameter's type or callback refuses a value. Click adds the parameter's name."""


class Operation(click.Command):
    """An operation. `path` is its whole name, like "port create".

    `only_reads_store`: unless it is a stream, it awaits nothing but reads of the store, so a store in a file
    needs no event loop. `own_options_first`: its help lists the options of all commands last.
    """

    def __init__(
        self, name: str, *, only_reads_store: bool = False, own_options_first: bool = False, **attributes: Any
    ) -> None:
        super().__init__(name.rpartition(" ")[2], **attributes)
        self.path = name
        self.only_reads_store = only_reads_store
        self.own_options_first = own_options_first
        self.work: Work = attributes["callback"]
        (self.value_type,) = get_args(self.work.__annotations__["return"])


def operation(path: str, *lines: str, **attributes: Any) -> Callable[[Work], Operation]:
    """Declare an operation by its whole name. `lines` are its examples."""
    return click.command(path, cls=Operation, epilog=examples(*lines), **attributes)


class Operations(click.Group):
    """The operations on one subject, whose names begin with `path`."""

    def __init__(self, path: str, summary: str, details: str = "") -> None:
        super().__init__(path.rpartition(" ")[2], help=f"{summary}\n\n{details}".strip())
        self.path = path

    def __getitem__(self, name: str) -> Operation:
        """Return an operation by the rest of its name, like "show" or "address add"."""
        found: Any = self
        for word in name.split():
            found = found.commands[word]
        assert isinstance(found, Operation)
        return found

    def operation(self, name: str, *lines: str, **attributes: Any) -> Callable[[Work], Operation]:
        """Declare an operation of this subject. `lines` are its examples."""

        def declare(work: Work) -> Operation:
            self.add_command(declared := operation(f"{self.path} {name}", *lines, **attributes)(work))
            return declared

        return declare

    def part(self, name: str, summary: str) -> "Operations":
        """Declare the operations on a part of this subject, such as a router's routes."""
        self.add_command(part := Operations(f"{self.path} {name}", summary))
        return part


def is_endless(values: Mapping[str, Any]) -> bool:
    """Whether an operation is a stream with these values of its parameters."""
    return any(values.get(name) for name in ENDLESS)


def examples(*lines: str) -> str:
    """Return the `epilog` of a command: lines for a shell, which a test parses."""
    return "\n  ".join((_EXAMPLES, *lines))


def examples_of(command: click.Command) -> list[str]:
    """Return the lines of a command's examples."""
    paragraph = (command.epilog or "").partition(_EXAMPLES)[2].partition("\n\n")[0]
    return [line.strip() for line in paragraph.splitlines() if line.strip()]


def names_of(kind: str) -> Completer:
    """Return a completer of the names of networks, subnets, ports or hosts."""
    return lambda ctx, _, incomplete: ctx.obj.names(kind, incomplete)


def object_option(*names: str, of: str = "", **attributes: Any) -> Callable[[Decorated], Decorated]:
    """An option that names an object, which a shell completes. Its kind is `of`, or the option's name."""
    kind = of or names[0].removeprefix("--")
    return click.option(*names, shell_complete=names_of(kind), **{"metavar": kind.upper(), **attributes})


def timeout_option(default_s: int, help: str, **attributes: Any) -> Callable[[Decorated], Decorated]:
    """`--timeout`, whose value is the parameter `timeout_s`."""
    attributes = {"type": float, "default": default_s, "show_default": True, "help": help, **attributes}
    return click.option("--timeout", "timeout_s", metavar="SECONDS", **attributes)


agent_socket = click.option("--socket", expose_value=False)
"""Marks an operation that asks this host's agent. Its command has an option for the agent's socket here."""


def wait_options(command: Decorated, until: str = "the host reports that it is up") -> Decorated:
    """`--wait` and `--timeout`, for changes that a host has to apply."""
    timeout = timeout_option(30, "How long --wait waits at most.", callback=_timeout)
    wait = click.option("--wait", is_flag=True, is_eager=True, help=f"Wait until {until}.")
    return wait(timeout(command))


def _timeout(ctx: click.Context, _: click.Parameter, timeout_s: float) -> float:
    is_given = ctx.get_parameter_source("timeout_s") is ParameterSource.COMMANDLINE
    if is_given and not ctx.params.get("wait") and not ctx.resilient_parsing:
        ctx.obj.warn("--timeout has no effect without --wait")
    return timeout_s


class Page:
    """A request for the first `size` rows that follow the position `after`.

    A list that reads only these rows sets `is_cut`, and `next` if more rows follow. A page `by_name`
    is cut from the whole list, because an index may have another order.
    """

    def __init__(self, after: str, size: int, *, by_name: bool = False) -> None:
        self.by_name = by_name
        self.after = after
        self.size = size
        self.is_cut = False
        self.next: str | None = None


class Context(ABC):
    """The caller of an operation: its settings, its view of the store, and the receiver of its output."""

    def __init__(self) -> None:
        self.activity = "working"
        """The present work of the operation, for the line that shows its progress."""
        self.page: Page | None = None
        """The only part of a list that the caller needs. A list may return more."""
        self._warned: set[str] = set()
        self.agent_view: AgentView | None = None
        """Set if the store is unreachable, and `store` has the view of this host's agent instead."""

    @property
    @abstractmethod
    def project(self) -> str:
        """The project that the operation works on."""

    @property
    @abstractmethod
    def form(self) -> str:
        """The output format that the caller has chosen."""

    @property
    @abstractmethod
    def store_url(self) -> str:
        """The store's URL."""

    @property
    @abstractmethod
    def agent_socket(self) -> str:
        """The socket of this host's agent."""

    @property
    @abstractmethod
    def vnis(self) -> "Space":
        """The VNIs that networks and routers get without asking for one."""

    @property
    @abstractmethod
    def bundle(self) -> "Recording | None":
        """The archive of `plait bundle` that the store's URL names, if it names one. Raises StoreError."""

    @abstractmethod
    def open_store(self) -> "Store":
        """Return the store as this caller sees it."""

    @abstractmethod
    def send(self, output: Result[Any] | Remark) -> None:
        """Pass a result or a remark to the caller now."""

    @property
    def is_for_people(self) -> bool:
        """Whether a person reads the text of the result, and no program reads its value."""
        return self.form in ("table", "wide")

    @property
    def is_admin(self) -> bool:
        """Whether the caller may see what belongs to no project. One who opens the store itself may."""
        return True

    @property
    def doubts_project(self) -> bool:
        """Whether an empty project counts as a typo in its name."""
        return True

    @cached_property
    def intent(self) -> "Intent":
        """The objects of the project. The first use opens the store. Raises Invalid, StoreError."""
        from plait.intent import Intent
        from plait.model import checks

        project, vnis = checks.name(self.project, "project"), self.vnis
        return Intent(self.open_store(), project=project, vnis=vnis)

    @property
    def store(self) -> "Store":
        return self.intent.store

    @property
    def has_opened_store(self) -> bool:
        return "intent" in vars(self)

    def rehearsal(self, store: "Store") -> "Store":
        """Return a copy of the store as this caller may use it: the API adds the checks of its rights."""
        return store

    def remark(self, line: str) -> None:
        """Pass a line to the caller that is no part of the result, such as a warning."""
        self.send(Remark(line))

    def warn(self, text: str) -> None:
        """Pass a warning to the caller, once. Input that a release accepted gets one instead of a refusal."""
        if text not in self._warned:
            self._warned.add(text)
            self.remark(WARNING + text)

    def counter(self, what: str, total: int) -> Callable[[int], None]:
        """Return a function that makes a count the `activity`, like "3/20 ports up"."""

        def count(done: int) -> None:
            self.activity = f"{done}/{total} {what}"

        count(0)
        return count

    async def ask(self, what: str, /, **request: Any) -> Any:
        """Return the answer of this host's agent to a call. Raises ClickException."""
        from plait.agent.api.calls import CallFailed

        try:
            return await self.call(what, **request)
        except CallFailed as error:
            raise click.ClickException(str(error)) from None

    async def call(self, what: str, /, **request: Any) -> Any:
        """As `ask`, but raises CallFailed. A bundle has the answer that its host's agent gave."""
        from plait.agent.api.calls import NoAgent, call

        if self.bundle is None:
            return await call(self.agent_socket, what, **request)
        if (answer := self.bundle.answer(what)) is None:
            raise NoAgent(self.bundle.lack_of_answer(what))
        return answer

    def refuse_missing_store(self) -> None:
        """Raise StoreUnavailable if the store is a file that does not exist: it would read as empty."""
        from plait.store.open import refuse_missing

        if self.bundle is None:
            refuse_missing(self.store_url)

    async def refuse_unknown_project(self) -> None:
        """Raise NotFound if the project has no objects, because its name is then probably a typo."""
        from plait.intent.lookup.listing import refuse_unknown_project

        if self.project != DEFAULT_PROJECT and self.doubts_project:
            await refuse_unknown_project(self.store, self.project)

    async def checked(self, work: Awaitable[R]) -> R:
        """Return the result of `work`, unless the store is missing. Add a suggestion to its NotFound."""
        from plait.intent.errors import IntentError, NotFound

        try:
            result = await work
        except IntentError as error:
            if not self.has_opened_store:
                raise
            self.refuse_missing_store()
            if isinstance(error, NotFound):
                from plait.intent.lookup.suggestions import with_suggestion

                raise await with_suggestion(self.store, self.project, error) from None
            raise
        # Operations that write have created the store by now.
        if self.has_opened_store:
            self.refuse_missing_store()
        return result
