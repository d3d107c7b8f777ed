"""Answers in the form that `-o` chose: tables and sentences for people; JSON, YAML or names for programs."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import click

from plait.cli.rendering.table import Row, cell, fields, printable, table

FORMS = ("table", "wide", "json", "yaml", "name")


class Columns(NamedTuple):
    """The fields that a table shows. Titles are shown beside names, where there are any."""

    always: Sequence[str]
    if_any: Sequence[str] = ()
    """Shown if a row has a value there."""
    wide: Sequence[str] = ()
    """Shown with `-o wide`."""
    spare: Sequence[str] = ("id",)
    """Left out, in this order, until the table fits the terminal."""


class Headline(NamedTuple):
    """A line that begins with a coloured verdict."""

    verdict: str
    colour: str
    text: str


class Printer:
    """Prints answers in one of the `FORMS`. `width` is the terminal's; None for a pipe, which takes all."""

    def __init__(self, form: str, width: int | None = None) -> None:
        self.form = form
        self._is_terminal = width is not None
        self.width = None if form == "wide" else width

    @property
    def is_data(self) -> bool:
        """Whether a program reads the answer."""
        return self.form not in ("table", "wide")

    def answer(self, data: Any, lines: Iterable[str | Headline], *, of: str = "name") -> None:
        """Print `data` for programs, or else `lines`."""
        if self.is_data:
            self.data(data, of=of)
        else:
            self.lines(lines)

    def data(self, value: Any, *, of: str = "name") -> None:
        """Print a document. `-o name` prints the fields `of` (with spaces between) of each object."""
        if self.form == "name":
            self.lines(_names(value, of))
        elif self.form == "yaml":
            from plait.cli.rendering.yaml_text import to_yaml

            click.echo(to_yaml(value))
        else:
            click.echo(to_json(value))

    def streamed(self, value: Any, *, of: str = "name") -> None:
        """Print one of many documents: JSON in one line, YAML after a separator."""
        if self.form == "json":
            click.echo(to_json(value, indent=None))
            return
        if self.form == "yaml":
            click.echo("---")
        self.data(value, of=of)

    def lines(self, lines: Iterable[str | Headline]) -> None:
        """Print sentences."""
        for line in lines:
            if isinstance(line, Headline):
                verdict = click.style(line.verdict, fg=line.colour, bold=True)
                click.echo(f"{verdict}: {printable(line.text)}")
            else:
                click.echo(printable(line))

    def file(self, content: bytes) -> None:
        """Print a file byte for byte; on a terminal as text."""
        if self._is_terminal:
            self.lines(line.decode(errors="backslashreplace").expandtabs() for line in content.splitlines())
        else:
            click.echo(content, nl=False)

    def show(self, row: Row) -> None:
        """Print one object: a line for each field."""
        if self.is_data:
            self.data(row)
        else:
            click.echo("\n".join(fields(row)))

    def name(self, row: Row, *, of: str = "name") -> None:
        """Print the name of an object that was created or changed; for programs all its fields.

        `of` is the field that names it to other commands, where its name is only an id.
        """
        of = of if row["name"] == row.get("id") else "name"
        self.answer(row, [row[of]], of=of)

    def deleted(self, kind: str, rows: Sequence[Row], *, of: str = "name") -> None:
        """Print which objects were deleted."""
        self.answer(rows, (f"{kind} {row[of]} deleted" for row in rows), of=of)

    def listing(self, rows: Sequence[Row], columns: Columns, *, of: str = "name") -> None:
        """Print many objects: a row for each; for programs all their fields."""
        if self.is_data:
            self.data(rows, of=of)
        else:
            click.echo("\n".join(self.table(rows, columns)))

    def section(self, title: str, rows: Sequence[Row], columns: Columns, *, indent: str = "") -> None:
        """Print a table under a title, for people; nothing without rows."""
        if rows:
            self.lines(["", title])
            narrower = Printer(self.form, self.width and self.width - len(indent))
            click.echo("\n".join(indent + line for line in narrower.table(rows, columns)))

    def table(self, rows: Sequence[Row], columns: Columns) -> list[str]:
        """Return the lines of a table."""
        shown = [*columns.always, *(each for each in columns.if_any if any(row.get(each) for row in rows))]
        if "name" in shown and any(row.get("title") for row in rows):
            shown.insert(shown.index("name") + 1, "title")
        if self.form == "wide":
            shown += columns.wide
        return table(rows, shown, width=self.width, spare=columns.spare)


def remark(line: str) -> None:
    """Print a line on standard error, apart from the answer."""
    click.echo(printable(line), err=True)


def to_json(value: Any, *, indent: int | None = 2) -> str:
    """Return JSON with every visible character as it is, and the others escaped."""
    text = json.dumps(value, indent=indent, ensure_ascii=False)
    if text.replace("\n", "").isprintable():
        return text
    return "".join(each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text)


def _names(value: Any, of: str) -> Iterator[str]:
    for each in value if isinstance(value, list | tuple) else [value]:
        if isinstance(each, Mapping) and (
            parts := [cell(each[name]) for name in of.split() if each.get(name)]
        ):
            yield " ".join(parts)
