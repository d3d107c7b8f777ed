"""Options that name files. An operation opens no file itself, because it may run on the API's server.

The client then sends the files with its request, and no file on the server is read.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import click


class File(NamedTuple):
    """A file's name, as messages show it, and its content."""

    name: str
    content: bytes


class Files:
    """The files that one command has named, by the values that named them."""

    def __init__(self) -> None:
        self.named: dict[str, Sequence[File]] = {}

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
