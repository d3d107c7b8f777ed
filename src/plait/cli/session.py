"""The settings that every command needs: the store, the project, and the form of the output.

Options may be given before or after the command's name. One after the name overrides one before it, so that a
shell alias can set defaults.
"""

import os
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from plait.cli import interrupts
from plait.cli.rendering.output import FORMS, Printer

if TYPE_CHECKING:
    from plait.cli.files import Files
    from plait.diagnose.bundle.recording import Recording
    from plait.intent import Intent
    from plait.model.numbers import Space
    from plait.store.api import Reader, Store

CONFIG_FILE = "/etc/plait/plait.toml"
CLUSTER_FILE = "/etc/plait/cluster.toml"
"""The options that `plait cluster` has written, which override `CONFIG_FILE`."""
DEFAULT_STORE = "sqlite:///var/lib/plait/plait.db"
DEFAULT_SOCKET = "/run/plait/agent.sock"
DEFAULT_PROJECT = "default"
BUNDLE_SCHEME = "bundle:"
DEFAULTS = {"store": DEFAULT_STORE, "project": DEFAULT_PROJECT, "socket": DEFAULT_SOCKET}
SETTINGS = ("store", "project", "socket", "vni_first", "vni_last")
"""The options of the configuration file that count for commands."""

R = TypeVar("R")
Command = TypeVar("Command", bound=Callable[..., Any])


class Page:
    """A request for the first `size` rows that follow the position `after`.

    A list that reads only these rows sets `is_cut`, and `next` if more rows follow.
    """

    def __init__(self, after: str, size: int) -> None:
        self.after = after
        self.size = size
        self.is_cut = False
        self.next: str | None = None


class Session:
    """The settings of one call. Nothing is read or opened before it is needed."""

    def __init__(self) -> None:
        self.store_option: str | None = None
        self.project_option: str | None = None
        self.output_option: str | None = None
        self.socket_option: str | None = None
        self.activity = "working"
        """The present work of the command, for the line that shows its progress."""
        self.page: Page | None = None
        """The only part of a list that the caller needs. A list may print more."""
        self._files: dict[Path, dict[str, Any]] | None = None

    @cached_property
    def files(self) -> "Files":
        """The files that the command's options name."""
        from plait.cli.files import Files

        return Files()

    @property
    def store_url(self) -> str:
        """The store's URL."""
        return self.chosen("store")[0]

    @cached_property
    def bundle(self) -> "Recording | None":
        """The archive of `plait bundle` that the store's URL names, if it names one. Raises StoreError."""
        if not self.store_url.startswith(BUNDLE_SCHEME):
            return None
        from plait.diagnose.bundle.recording import Recording

        return Recording(Path(self.store_url.removeprefix(BUNDLE_SCHEME)))

    @property
    def has_opened_bundle(self) -> bool:
        """Whether the command has read from an archive."""
        return vars(self).get("bundle") is not None

    @property
    def project(self) -> str:
        """The project that the command works on."""
        return self.chosen_project or DEFAULT_PROJECT

    @property
    def chosen_project(self) -> str | None:
        """The project that the user named. Without one, a server takes the token's."""
        return self.project_option or os.environ.get("PLAIT_PROJECT") or self._setting("project", str)

    @property
    def doubts_project(self) -> bool:
        """Whether an empty project counts as a typo in its name."""
        return True

    @property
    def vnis(self) -> "Space":
        """The VNIs that networks and routers get without asking for one."""
        from plait.model import entities, numbers

        first, last = self._setting("vni_first", int), self._setting("vni_last", int)
        return numbers.vnis(first or numbers.FIRST_VNI, last or entities.MAX_VNI)

    @property
    def agent_socket(self) -> str:
        """The socket of this host's agent; none that exists for a bundle, which is of another host."""
        if self.bundle is not None:
            return f"{self.bundle.path}/agent.sock"
        return self.chosen("socket")[0]

    @property
    def is_json(self) -> bool:
        """Whether a program reads the answer, and no person."""
        return self.printer.is_data

    @property
    def width(self) -> int | None:
        """The columns of the terminal that shows the output; None for a pipe or file."""
        if not sys.stdout.isatty():
            return None
        import shutil

        return shutil.get_terminal_size().columns

    @property
    def can_ask(self) -> bool:
        """Whether a person at a terminal can answer a question."""
        return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()

    @property
    def printer(self) -> Printer:
        """The printer of answers, in the form that was asked for."""
        return Printer(self.output_option or "table", self.width)

    def wait(self, work: Coroutine[Any, Any, R]) -> R:
        """Do `work` that needs no store."""
        with self.progress():
            return interrupts.run(work)

    def progress(self, ctx: click.Context | None = None) -> AbstractContextManager[None]:
        """Show the `activity` on a terminal once the block takes a second; not for a stream."""
        ctx = ctx or click.get_current_context(silent=True)
        if not sys.stderr.isatty() or ctx is None or _is_stream(ctx):
            return nullcontext()
        from plait.cli.progress import shown

        return shown(lambda: self.activity)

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

    def open_store(self) -> "Store":
        from plait.store.open import open_store
        from plait.store.seal import Unsealed

        return Unsealed(open_store(self.store_url) if self.bundle is None else self.bundle.store())

    def run(self, work: "Callable[[Intent], Awaitable[R]]") -> R:
        """Do `work` with the store open. Raises IntentError, Invalid, StoreError."""
        from plait.intent import Intent

        async def call() -> R:
            store = self.open_store()
            try:
                return await self._answer(store, work(Intent(store, project=self.project, vnis=self.vnis)))
            finally:
                await store.close()

        return self.wait(call())

    def read(self, work: "Callable[[Reader], Coroutine[Any, Any, R]]") -> R:
        """As `run`, for work that only reads. A store in a file is read without importing an event loop."""
        from plait.model import checks
        from plait.store.open import open_file

        file = open_file(self.store_url) if self.bundle is None else None
        if file is None:
            return self.run(lambda intent: work(intent.store))
        from plait.store.sqlite_reader import at_once

        checks.name(self.project, "project")
        try:
            with self.progress():
                return at_once(self._answer(file, work(file)))
        finally:
            file.close()

    def rehearsal(self, store: "Store") -> "Store":
        """Return a copy of the store as this caller may use it: the API adds the checks of its rights."""
        return store

    async def _answer(self, store: "Reader", work: Awaitable[R]) -> R:
        """Return what `work` returns, unless a typo in the store's or the project's name made it empty."""
        from plait.intent.errors import IntentError, NotFound
        from plait.intent.lookup.listing import refuse_unknown_project

        try:
            answer = await work
            if answer == [] and self.project != DEFAULT_PROJECT and self.doubts_project:
                await refuse_unknown_project(store, self.project)
        except IntentError as error:
            self.refuse_missing_store()
            if isinstance(error, NotFound):
                from plait.intent.lookup.suggestions import with_suggestion

                raise await with_suggestion(store, self.project, error) from None
            raise
        # Commands that write have created the store by now.
        self.refuse_missing_store()
        return answer

    def chosen(self, name: str) -> tuple[str, str]:
        """Return the value of a setting in `DEFAULTS`, and its source: an option, a variable, a file."""
        variable = f"PLAIT_{name.upper()}"
        if value := getattr(self, f"{name}_option", None):
            return value, f"--{name}"
        if value := os.environ.get(variable):
            return value, f"${variable}"
        value, file = self.in_file(name, str)
        return (value, file) if value else (DEFAULTS[name], "default")

    def _setting(self, name: str, kind: type[R]) -> R | None:
        return self.in_file(name, kind)[0]

    def in_file(self, name: str, kind: type[R]) -> tuple[R | None, str]:
        """Return a value of the configuration files, which other programs may share with us, and its file."""
        if self._files is None:
            named = os.environ.get("PLAIT_CONFIG")
            paths = [Path(named)] if named else [Path(CLUSTER_FILE), Path(CONFIG_FILE)]
            self._files = {path: _read(path) for path in paths if named or path.exists()}
        for path, found in self._files.items():
            value = found.get(name)
            if value is not None and not isinstance(value, kind):
                raise click.ClickException(
                    f"{name} = {value!r} in {path} is not a valid {kind.__name__}: correct it"
                )
            if value is not None:
                return value, str(path)
        return None, "default"


def _is_stream(ctx: click.Context) -> bool:
    flags = (each for each in ctx.command.params if {"--watch", "--follow"} & set(each.opts))
    return any(ctx.params.get(each.name or "") for each in flags)


def _read(path: Path) -> dict[str, Any]:
    """Return the options in a file. Refuse unknown ones as the agent does, if they resemble settings."""
    from difflib import get_close_matches

    from plait.agent.options.option import ConfigError, read_toml

    try:
        found = read_toml(path)
        others = [name for name in found if name not in SETTINGS]
        if any(isinstance(found[name], dict) or get_close_matches(name, SETTINGS) for name in others):
            # Importing all options takes a tenth of a second: only a suspicion is worth that.
            from plait.agent.options.config import check_names

            check_names(found, path)
    except ConfigError as error:
        raise click.ClickException(str(error)) from None
    return found


def shared_options(command: Command) -> Command:
    """`--store`, `--project`, `-o` and `-q`, which every command understands."""
    store = _option("--store", "store_option", metavar="URL", help="URL of the store; see 'plait --help'.")
    project = _option(
        "-p", "--project", "project_option", metavar="PROJECT", help="Project to work in [default: default]."
    )
    return store(project(output_options(command)))


def output_options(command: Command) -> Command:
    """`-o` and `-q`."""
    forms = click.Choice(FORMS, case_sensitive=False)
    output = _option("-o", "--output", "output_option", type=forms, help="The output format.")
    quiet = click.option(
        "-q",
        "--quiet",
        is_flag=True,
        expose_value=False,
        callback=_quiet,
        help="Print only names, like -o name.",
    )
    return output(quiet(command))


def _quiet(ctx: click.Context, _: click.Parameter, is_quiet: bool) -> None:
    if is_quiet:
        ctx.ensure_object(Session).output_option = "name"


def socket_option(command: Command) -> Command:
    """`--socket`, for commands that query the agent of this host."""
    return _option(
        "--socket",
        "socket_option",
        metavar="PATH",
        help=f"The socket of this host's agent [default: {DEFAULT_SOCKET}].",
    )(command)


def wait_options(command: Command, until: str = "the host reports that it is up") -> Command:
    """`--wait` and `--timeout`, for changes that a host has to apply."""
    timeout = click.option(
        "--timeout",
        "timeout_s",
        type=float,
        default=30,
        show_default=True,
        metavar="SECONDS",
        callback=_timeout,
        help="How long --wait waits at most.",
    )
    wait = click.option("--wait", is_flag=True, is_eager=True, help=f"Wait until {until}.")
    return wait(timeout(command))


def _timeout(ctx: click.Context, _: click.Parameter, timeout_s: float) -> float:
    is_given = ctx.get_parameter_source("timeout_s") is ParameterSource.COMMANDLINE
    if is_given and not ctx.params.get("wait") and not ctx.resilient_parsing:
        raise click.UsageError("--timeout limits --wait: add --wait", ctx)
    return timeout_s


def _option(*names: str, **attributes: Any) -> Callable[[Command], Command]:
    """An option whose value goes to the session."""

    def keep(ctx: click.Context, _: click.Parameter, value: str | None) -> None:
        # An unset variable in a script must not select the default store or project.
        if value == "" and not ctx.resilient_parsing:
            raise click.BadParameter("the value is empty: give one, or leave the option out")
        if value is not None:
            setattr(ctx.ensure_object(Session), names[-1], value)

    return click.option(*names, expose_value=False, callback=keep, **attributes)
