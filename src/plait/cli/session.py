"""The settings that every command needs: the store, the project, and the form of the output.

Options may be given before or after the command's name. One after the name overrides one before it, so that a
shell alias can set defaults.
"""

import os
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar, cast

import click

from plait.cli import interrupts
from plait.cli.output import FORMS, Printer
from plait.operations.operation import DEFAULT_PROJECT, Context, Decorated, Operation, is_endless
from plait.operations.results import Remark, Result

if TYPE_CHECKING:
    from plait.diagnose.bundle.archive import Recording
    from plait.intent import Intent
    from plait.model.numbers import Space
    from plait.operations.parameters import Files
    from plait.store.api import Reader, Store

CONFIG_FILE = "/etc/plait/plait.toml"
CLUSTER_FILE = "/etc/plait/cluster.toml"
"""The options that `plait cluster` has written, which override `CONFIG_FILE`."""
DEFAULT_STORE = "sqlite:///var/lib/plait/plait.db"
DEFAULT_SOCKET = "/run/plait/agent.sock"
BUNDLE_SCHEME = "bundle:"
_LOCAL_SCHEMES = ("sqlite:", "memory:", BUNDLE_SCHEME)
DEFAULTS = {"store": DEFAULT_STORE, "project": DEFAULT_PROJECT, "socket": DEFAULT_SOCKET}
SETTINGS = ("store", "project", "socket", "vni_first", "vni_last")
"""The options of the configuration file that count for commands."""

R = TypeVar("R")


class Session(Context):
    """The settings of one call. Nothing is read or opened before it is needed."""

    def __init__(self) -> None:
        super().__init__()
        self.store_option: str | None = None
        self.project_option: str | None = None
        self.output_option: str | None = None
        self.socket_option: str | None = None
        self._files: dict[str, dict[str, Any]] | None = None
        self._around_store: Callable[[Store], Store] = lambda store: store

    @cached_property
    def files(self) -> "Files":
        """The files that the command's options name."""
        from plait.operations.parameters import Files

        return Files()

    @property
    def store_url(self) -> str:
        return self.chosen("store")[0]

    @cached_property
    def bundle(self) -> "Recording | None":
        if not self.store_url.startswith(BUNDLE_SCHEME):
            return None
        from pathlib import Path

        from plait.diagnose.bundle.archive import Recording

        return Recording(Path(self.store_url.removeprefix(BUNDLE_SCHEME)))

    @property
    def has_opened_bundle(self) -> bool:
        """Whether the command has read from an archive."""
        return vars(self).get("bundle") is not None

    @property
    def uses_server(self) -> bool:
        """Whether the command goes to the server that PLAIT_SERVER names. Raises ClickException."""
        if self.store_option or self.socket_option or not os.environ.get("PLAIT_SERVER"):
            return False
        if os.environ.get("PLAIT_STORE"):
            raise click.ClickException("PLAIT_SERVER and PLAIT_STORE are both set: unset one of them")
        return True

    @property
    def project(self) -> str:
        return self.chosen_project or DEFAULT_PROJECT

    @property
    def chosen_project(self) -> str | None:
        """The project that the user named. Without one, a server takes the token's."""
        return self.project_option or os.environ.get("PLAIT_PROJECT") or self._setting("project", str)

    @property
    def vnis(self) -> "Space":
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
    def form(self) -> str:
        return self.output_option or "table"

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

    @cached_property
    def printer(self) -> Printer:
        """The printer of answers, in the form that was asked for."""
        return Printer(self.form, self.width)

    def send(self, output: Result[Any] | Remark) -> None:
        self.printer.print(output)

    def remark(self, line: str) -> None:
        # A warning about an option may come before `-o` is read, so it must not create the printer.
        Printer(self.form, self.width).print(Remark(line))

    def perform(self, operation: Operation, values: Mapping[str, Any]) -> int:
        """Run an operation, print its result, and return the exit code."""
        if not is_endless(values) and not self.store_url.startswith(_LOCAL_SCHEMES):
            result = self.wait(self._by_store_or_agent(operation, values))
        elif operation.only_reads_store and not is_endless(values):
            result = self.read(lambda _: operation.work(self, **values))
        else:
            result = self.wait(self._closing_store(operation.work(self, **values)))
        self.send(result)
        return result.code

    async def _by_store_or_agent(self, operation: Operation, values: Mapping[str, Any]) -> Result[Any]:
        from plait.cli.without_store import ImpatientStore, answer
        from plait.store.api import StoreDenied, StoreUnavailable

        self._around_store = lambda store: ImpatientStore(store, self)
        try:
            return await self._closing_store(operation.work(self, **values))
        except (StoreUnavailable, StoreDenied) as error:
            return await self._closing_store(answer(self, operation, values, error))

    def wait(self, work: Coroutine[Any, Any, R]) -> R:
        """Do `work` that needs no store."""
        with self.progress():
            return interrupts.run(work)

    def progress(self, ctx: click.Context | None = None) -> AbstractContextManager[None]:
        """Show the `activity` on a terminal once the block takes a second; not for a stream."""
        ctx = ctx or click.get_current_context(silent=True)
        if not sys.stderr.isatty() or ctx is None or is_endless(ctx.params):
            return nullcontext()
        from plait.cli.progress import shown

        return shown(lambda: self.activity)

    def open_store(self) -> "Store":
        from plait.store.frozen import UnlessFrozen
        from plait.store.open import open_store

        url = self.store_url
        store: Store = open_store(url) if self.bundle is None else self.bundle.store()
        if url.startswith("etcds:"):
            from plait.cluster.confinement.hidden_reads import HiddenReads

            store = HiddenReads(url, store)
        return UnlessFrozen(self._around_store(store))

    def run(self, work: "Callable[[Intent], Awaitable[R]]") -> R:
        """Do `work` with the store open. Raises IntentError, Invalid, StoreError."""

        async def call() -> R:
            return await work(self.intent)

        return self.wait(self._closing_store(call()))

    def read(self, work: "Callable[[Reader], Coroutine[Any, Any, R]]") -> R:
        """As `run`, for work that only reads. A store in a file is read without importing an event loop."""
        from plait.intent import Intent
        from plait.store.open import open_file

        file = open_file(self.store_url) if self.bundle is None else None
        if file is None:
            return self.run(lambda intent: work(intent.store))
        from plait.store.sqlite.file import at_once

        self.intent = Intent(cast("Store", file), project=self.project)
        try:
            with self.progress():
                return at_once(self.checked(work(file)))
        finally:
            del self.intent
            file.close()

    async def checked(self, work: Awaitable[R]) -> R:
        try:
            return await super().checked(work)
        finally:
            if self.has_opened_store and self.store_url == DEFAULT_STORE:
                from plait.runtime import agentless

                if agentless.has_unread_store(self.store_url):
                    self.warn(agentless.UNREAD_STORE)

    async def _closing_store(self, work: Awaitable[R]) -> R:
        """Return the result of `work`, and close the store if `work` has opened it."""
        try:
            return await self.checked(work)
        finally:
            if self.has_opened_store:
                store = self.store
                del self.intent
                await store.close()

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
            paths = [named] if named else [CLUSTER_FILE, CONFIG_FILE]
            self._files = {path: _read(path) for path in paths if named or os.path.exists(path)}
        for path, found in self._files.items():
            value = found.get(name)
            if value is not None and not isinstance(value, kind):
                raise click.ClickException(
                    f"{name} = {value!r} in {path} is not a valid {kind.__name__}: correct it"
                )
            if value is not None:
                return value, path
        return None, "default"


def _read(file: str) -> dict[str, Any]:
    """Return the options in a file. Refuse unknown ones as the agent does, if they resemble settings."""
    from difflib import get_close_matches
    from pathlib import Path

    from plait.agent.options.option import ConfigError, read_toml

    path = Path(file)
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


def shared_options(command: Decorated) -> Decorated:
    """`--store`, `--project`, `-o` and `-q`, which every command understands."""
    store = _option(
        "--store", "store_option", metavar="URL", help="URL of the store; see 'plait --help-all'."
    )
    project = _option(
        "-p", "--project", "project_option", metavar="PROJECT", help="Project to work in [default: default]."
    )
    return store(project(output_options(command)))


def output_options(command: Decorated) -> Decorated:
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


def socket_option(command: Decorated) -> Decorated:
    """`--socket`, for commands that query the agent of this host."""
    return _option(
        "--socket",
        "socket_option",
        metavar="PATH",
        help=f"The socket of this host's agent [default: {DEFAULT_SOCKET}].",
    )(command)


def _option(*names: str, **attributes: Any) -> Callable[[Decorated], Decorated]:
    """An option whose value goes to the session."""

    def keep(ctx: click.Context, _: click.Parameter, value: str | None) -> None:
        # An unset variable in a script must not select the default store or project.
        if value == "" and not ctx.resilient_parsing:
            raise click.BadParameter("the value is empty: give one, or leave the option out")
        if value is not None:
            setattr(ctx.ensure_object(Session), names[-1], value)

    return click.option(*names, expose_value=False, callback=keep, **attributes)
