"""Results in the form that `-o` chose: tables and sentences for people; JSON, YAML or names for programs.

Tables are aligned, and fit a terminal. A cell is text: never an escape sequence, never a formula.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, assert_never

import click

from plait.operations.results import (
    EMPTY,
    Block,
    ChangedRows,
    Columns,
    Details,
    Headline,
    Remark,
    Result,
    Row,
    Table,
    text_of,
    to_json,
)

FORMS = ("table", "wide", "json", "yaml", "name")

_GAP = "  "
_MORE = "..."
_LEAST_WIDTH = 8
_FORMULA = ("=", "+", "-", "@")
"""A spreadsheet computes a cell that begins with one of these."""
_COLOURS = {
    **dict.fromkeys(("up", "ok", "alive", "joined"), "green"),
    **dict.fromkeys(("down", "degraded", "held", "silent", "unknown", "waiting", "asked"), "yellow"),
    **dict.fromkeys(("error", "dead"), "red"),
}


class Printer:
    """Prints results in one of the `FORMS`. `width` is the terminal's; None for a pipe, which takes all.

    `echo` takes the arguments of `click.echo`.
    """

    def __init__(self, form: str, width: int | None = None, echo: Callable[..., None] = click.echo) -> None:
        self.form = form
        self._is_terminal = width is not None
        self._width = None if form == "wide" else width
        self._echo = echo
        self._heading = ""
        """The last heading of a table whose changes are printed."""

    @property
    def is_data(self) -> bool:
        """Whether a program reads the answer."""
        return self.form not in ("table", "wide")

    def print(self, output: Result[Any] | Remark) -> None:
        """Print the value of a result for programs, or else its text."""
        if isinstance(output, Remark):
            self.lines([output])
        elif isinstance(output.text, bytes):
            self._file(output.text)
        elif not self.is_data:
            self.lines(output.text)
        elif self.form == "name":
            self.data(output.value if output.named is None else output.named, of=output.name)
        elif output.is_streamed and self.form == "json":
            self._echo(to_json(output.value, indent=None))
        else:
            self.lines(["---"] if output.is_streamed else ())
            self.data(output.value)

    def answer(self, data: Any, lines: Iterable[Block], *, of: str = "name") -> None:
        """Print `data` for programs, or else `lines`."""
        self.print(Result(data, lines, of))

    def data(self, value: Any, *, of: str = "name") -> None:
        """Print a document. `-o name` prints the fields `of` (with spaces between) of each object."""
        if self.form == "name":
            self.lines(_names(value, of))
        elif self.form == "yaml":
            from plait.manifest.text.yaml_text import to_yaml

            self._echo(to_yaml(value))
        else:
            self._echo(to_json(value))

    def lines(self, blocks: Iterable[Block]) -> None:
        """Print sentences and tables."""
        for block in blocks:
            match block:
                case str():
                    self._echo(printable(block))
                case Headline(verdict, colour, text):
                    self._echo(f"{click.style(verdict, fg=colour, bold=True)}: {printable(text)}")
                case Remark(line):
                    self._echo(printable(line), err=True)
                case Details(row):
                    self._echo("\n".join(_fields(row)))
                case Table(rows, columns, title, indent):
                    if rows or not title:
                        self.lines(("", title) if title else ())
                        self._echo("\n".join(indent + line for line in self._table(rows, columns, indent)))
                case ChangedRows():
                    self._changes(block)
                case _:
                    assert_never(block)

    def _changes(self, block: ChangedRows) -> None:
        # Unchanged rows count for the widths, so the heading is printed again only when columns move.
        heading, *lines = self._table(block.rows, block.columns)
        if heading != self._heading:
            self._echo(heading)
        self._heading = heading
        for index in block.changed:
            self._echo(lines[index])

    def _file(self, content: bytes) -> None:
        """Print a file byte for byte; on a terminal as text."""
        if self._is_terminal:
            self.lines(line.decode(errors="backslashreplace").expandtabs() for line in content.splitlines())
        else:
            self._echo(content, nl=False)

    def _table(self, rows: Sequence[Row], columns: Columns, indent: str = "") -> list[str]:
        shown = [each for each in columns.always if self._width is None or each not in columns.roomy]
        shown += (each for each in columns.if_any if any(row.get(each) for row in rows))
        if "name" in shown and any(row.get("title") for row in rows):
            shown.insert(shown.index("name") + 1, "title")
        if self.form == "wide":
            shown += columns.wide
        else:
            shown += (each for each in columns.if_off if any(row.get(each) is False for row in rows))
        return table(rows, shown, width=self._width and self._width - len(indent), spare=columns.spare)


def remark(line: str) -> None:
    """Print a line on standard error, apart from the answer."""
    click.echo(printable(line), err=True)


def _names(value: Any, of: str) -> Iterator[str]:
    for each in value if isinstance(value, list | tuple) else [value]:
        if isinstance(each, Mapping) and (
            parts := [cell(each[name]) for name in of.split() if each.get(name)]
        ):
            yield " ".join(parts)


def table(
    rows: Sequence[Row], columns: Sequence[str], *, width: int | None = None, spare: Sequence[str] = ()
) -> list[str]:
    """Return the lines of a table with headings.

    A table wider than `width` loses its empty columns, then the `spare` ones in their order, then the ends of
    its longest cells.
    """
    cells = {
        column: [column.replace("_", " ").upper(), *(cell(row.get(column)) for row in rows)]
        for column in columns
    }
    widths = {column: max(map(_width, texts)) for column, texts in cells.items()}
    if width is not None:
        empty = [column for column in columns[1:] if set(cells[column][1:]) == {EMPTY}]
        widths = _narrowed(widths, width, (*empty, *spare))
    padded = ([_fitted(text, room) for text in cells[column]] for column, room in widths.items())
    return [_GAP.join(line).rstrip() for line in zip(*padded, strict=True)]


def _fields(row: Row) -> list[str]:
    """Return a line for each field of one object."""
    width = max(map(len, row))
    return [f"{name:<{width}}{_GAP}{_coloured(cell(value))}".rstrip() for name, value in row.items()]


def cell(value: Any) -> str:
    """Return a value as one line that neither a terminal nor a spreadsheet interprets."""
    text = printable(text_of(value))
    is_formula = text != EMPTY and text.lstrip().startswith(_FORMULA) and not isinstance(value, int | float)
    return f"'{text}" if is_formula else text


def printable(text: str) -> str:
    r"""Return text with control characters, and others that are invisible, written out: `\x1b`, `\u202e`."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def _narrowed(widths: dict[str, int], room: int, spare: Sequence[str]) -> dict[str, int]:
    widths = dict(widths)

    def is_too_wide() -> bool:
        return sum(widths.values()) + len(_GAP) * (len(widths) - 1) > room

    for column in spare:
        if is_too_wide():
            widths.pop(column, None)
    while is_too_wide() and max(widths.values()) > _LEAST_WIDTH:
        widths[max(widths, key=widths.__getitem__)] -= 1
    while is_too_wide() and len(widths) > 1:
        widths.popitem()
    return widths


def _fitted(text: str, room: int) -> str:
    if _width(text) > room:
        text = text[:room]
        while _width(text) > room - len(_MORE):
            text = text[:-1]
        text += _MORE
    return _coloured(text) + " " * (room - _width(text))


def _width(text: str) -> int:
    """Return the columns that a terminal needs: two for a wide character, none for a combining one."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width

    return sum(0 if combining(each) else 2 if east_asian_width(each) in "WF" else 1 for each in text)


def _coloured(text: str) -> str:
    colour = _COLOURS.get(text.split(" ", 1)[0])
    return text if colour is None else click.style(text, fg=colour)
