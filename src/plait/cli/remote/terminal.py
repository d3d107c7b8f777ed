"""The CLI's part of a command line that runs on the API's server: it parses the line, and prints results."""

from collections.abc import Callable, Sequence
from contextlib import redirect_stdout, suppress
from functools import cached_property
from io import StringIO
from typing import Any

import click

from plait.api.protocol import FOLDER, Call, Output
from plait.api.running.job import ParsedLine
from plait.cli.commands import OperationCommand
from plait.cli.main import cli, failure_of
from plait.cli.output import Printer
from plait.cli.remote.client import find_command
from plait.cli.session import Session
from plait.operations.parameters import File, Files
from plait.operations.results import Remark, Result


class _SentFiles(Files):
    @property
    def folder(self) -> str | None:
        return next((file.name for file in self.named.get(FOLDER, ())), None)

    def get(self, value: str, load: Callable[[str], Sequence[File]]) -> Sequence[File]:
        if not self.named.get(value):
            raise click.UsageError(f"file {value!r} was not sent: add its content to `files`")
        return self.named[value]


class _ParsingSession(Session):
    def warn(self, text: str) -> None:
        """The client has parsed the same line, and printed the warnings about its options."""


class RemoteTerminal:
    """The terminal of the client that has sent `call`. All that is printed for it is returned as `Output`."""

    def __init__(self, call: Call) -> None:
        self.form = "table"
        self._call = call
        self._ctx: click.Context | None = None
        self._printed: list[Output] = []

    def parse(self) -> ParsedLine | list[Output]:
        session = _ParsingSession()
        session.files = _SentFiles()
        session.files.named.update(self._call.files)
        # click prints --help and --version itself. Nothing else in the server uses standard output.
        with redirect_stdout(StringIO()) as helped, suppress(click.exceptions.Exit):
            line = find_command(cli, self._call.args, session)
            if not isinstance(line.command, OperationCommand):
                return ParsedLine(line.name, None, {}, None)
            self._ctx = line.parse()
            self.form = session.form
            return ParsedLine(line.name, line.command.operation, self._ctx.params, session.project_option)
        return [Output(helped.getvalue().encode())]

    def encode(self, output: Result[Any] | Remark) -> list[Output]:
        self._printer.print(output)
        printed, self._printed = self._printed, []
        return printed

    def failure(self, error: Exception) -> tuple[str, int]:
        if isinstance(error, click.UsageError) and error.ctx is None:
            error.ctx = self._ctx
        return failure_of(error)

    @cached_property
    def _printer(self) -> Printer:
        return Printer(self.form, self._call.columns, self._echo)

    def _echo(self, message: str | bytes, *, nl: bool = True, err: bool = False) -> None:
        if isinstance(message, str):
            text = click.unstyle(message) if self._call.columns is None else message
            message = text.encode(errors="backslashreplace")
        if data := message + b"\n" * nl:
            self._printed.append(Output(data, is_error=err))
