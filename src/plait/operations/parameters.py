"""Types of options and arguments: files, and values with several spellings (`plait.model.spelling`).

An operation opens no file itself, because it may run on the API's server. The client then sends the files
with its request, and no file on the server is read.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Any, NamedTuple

import click

from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.security.policy import Protocol
from plait.runtime.input_file import decoded


class OneOf(click.Choice[str]):
    """One of several choices, in upper or lower case."""

    def __init__(self, choices: Iterable[str] | type[StrEnum]) -> None:
        super().__init__([str(each) for each in choices], case_sensitive=False)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        word = spelling.usual_word(value, self.choices).strip() if isinstance(value, str) else value
        return super().convert(word, param, ctx)


class ProtocolName(OneOf):
    """A protocol by name or number; its value is a `spelling.KnownProtocol`.

    Help and completion show the usual protocols, which `among` lists. ANY is valid only if it is among them.
    """

    def __init__(self, among: Iterable[Protocol]) -> None:
        self._among = tuple(among)
        super().__init__(self._among)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return _read(self, self._parse, value, param, ctx)

    def _parse(self, text: str) -> spelling.KnownProtocol:
        known = spelling.protocol(text)
        return known if known.protocol is not Protocol.ANY else spelling.protocol(text, self._among)


class Written(click.ParamType[Any]):
    """A value that one of the parsers of `plait.model.spelling` reads."""

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return _read(self, self._parse, value, param, ctx)


SECONDS = Written("time", spelling.seconds)
PORTS = Written("ports", spelling.port_range)
PORT_LIST = Written("ports", spelling.rule_ports)


class CommaList(click.Option):
    """An option with values between commas, which may also be repeated. Its value is one text with commas."""

    collects_values = True

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def type_cast_value(self, ctx: click.Context, value: Any) -> str | None:
        if not isinstance(value, list):
            return value if isinstance(value, str) else None
        text = ",".join(value)
        for each in text.split(","):
            self.type.convert(each, self, ctx)
        return text


class Clearable(click.Option):
    """An option whose setting can be removed: by the flag `cleared_by`, or without one by an empty value."""

    def __init__(self, names: Sequence[str], *, cleared_by: click.Option | None, **attributes: Any) -> None:
        super().__init__(names, **attributes)
        self.cleared_by = cleared_by


def _read(
    kind: click.ParamType[Any],
    parse: Callable[[str], Any],
    value: Any,
    param: click.Parameter | None,
    ctx: click.Context | None,
) -> Any:
    # click converts defaults, and values that it has converted, once more.
    if not isinstance(value, str):
        return value
    try:
        return parse(value)
    except Invalid as error:
        kind.fail(str(error), param, ctx)


class File(NamedTuple):
    """A file's name, as messages show it, and its content."""

    name: str
    content: bytes

    def text(self) -> str:
        """Raises UsageError unless the content is UTF-8."""
        try:
            return decoded(self.content, self.name)
        except OSError as error:
            raise click.UsageError(f"{self.name!r} can't be read: {error.strerror}") from None


class Files:
    """The files that one command has named, by the values that named them."""

    def __init__(self) -> None:
        self.named: dict[str, Sequence[File]] = {}

    @property
    def folder(self) -> str | None:
        """The caller's working directory, if it is known."""
        with suppress(OSError):
            return os.getcwd()
        return None

    def get(self, value: str, load: Callable[[str], Sequence[File]]) -> Sequence[File]:
        """Return the files that `value` names; standard input is read only once."""
        if value not in self.named:
            self.named[value] = load(value)
        return self.named[value]


class FileContent(click.ParamType[Any]):
    """A file, or `-` for standard input. Subclasses parse it into the option's value.

    One byte more than `most_bytes` is read, so that `parse` can refuse a file that is too large.
    """

    name = "file"
    most_bytes: int
    takes_json = False
    """Whether a request of the API may have a JSON object in place of the file's text."""

    def load(self, value: str) -> Sequence[File]:
        """Read the files that `value` names on this machine: at least one. Raises UsageError."""
        try:
            with click.open_file(value, "rb") as file:
                return [File("<stdin>" if value == "-" else value, file.read(self.most_bytes + 1))]
        except OSError as error:
            self.fail(f"{value!r}: {error.strerror}")

    def parse(self, files: Sequence[File]) -> Any:
        """Return the option's value. Raises UsageError, Invalid."""
        return files

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, File):
            return self.parse([value])
        # A shell that completes a command line must not wait for standard input.
        if not isinstance(value, str) or ctx is None or ctx.resilient_parsing:
            return value
        return self.parse(ctx.obj.files.get(value, self.load))

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[Any]:
        return click.File().shell_complete(ctx, param, incomplete)
