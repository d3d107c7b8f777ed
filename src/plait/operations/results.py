"""The result of an operation: a typed value for programs, and the same facts as text for people.

The text consists of values, too: sentences and tables. Only the CLI lays them out.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, Generic, NamedTuple, TypeVar

Row = Mapping[str, Any]
"""Field -> value."""

T_co = TypeVar("T_co", covariant=True)
R = TypeVar("R", bound=Row)

EMPTY = "-"


class Columns(NamedTuple):
    """The fields that a table shows. Titles are shown beside names, where there are any."""

    always: Sequence[str]
    if_any: Sequence[str] = ()
    """Shown if a row has a value there."""
    wide: Sequence[str] = ()
    """Shown with `-o wide`."""
    spare: Sequence[str] = ("id",)
    """Left out, in this order, until the table fits the terminal."""
    roomy: Sequence[str] = ()
    """Left out whenever the table has to fit a terminal."""
    if_off: Sequence[str] = ()
    """Those of `wide` that are also shown if a row is false there."""


class Headline(NamedTuple):
    """A line that begins with a coloured verdict."""

    verdict: str
    colour: str
    text: str


class Table(NamedTuple):
    """A line for each row. A table with a `title` is a section, which is left out if it has no rows."""

    rows: Sequence[Row]
    columns: Columns
    title: str = ""
    indent: str = ""


class ChangedRows(NamedTuple):
    """A table that is printed again and again. Only its rows at the indexes `changed` are new."""

    rows: Sequence[Row]
    columns: Columns
    changed: Sequence[int]


class Details(NamedTuple):
    """A line for each field of one object."""

    row: Row


class Remark(NamedTuple):
    """A line apart from the answer, which the CLI prints on standard error."""

    line: str


Block = str | Headline | Table | ChangedRows | Details | Remark


class Result(NamedTuple, Generic[T_co]):
    """The answer of an operation, or one of the answers of a stream."""

    value: T_co
    text: Iterable[Block] | bytes = ()
    """A generator is not run for programs. Bytes are a file, which the CLI prints in every output format."""
    name: str = "name"
    """The fields that `-o name` prints of each object, with spaces between."""
    named: Sequence[Row] | None = None
    """The objects that `-o name` prints, if they are not the value."""
    is_streamed: bool = False
    code: int = 0
    """The exit code of the command."""

    def for_people(self) -> "Result[None]":
        """Return only the text, with all its blocks."""
        return Result(None, self.text if isinstance(self.text, bytes) else list(self.text), code=self.code)

    def for_programs(self) -> "Result[T_co]":
        """Return the result without its text, unless that is a file."""
        return self if isinstance(self.text, bytes) else self._replace(text=())

    def followed_by(self, *blocks: Block) -> "Result[T_co]":
        """Return the result with more text at its end."""
        assert not isinstance(self.text, bytes)
        return self._replace(text=chain(self.text, blocks))


def named(row: R, *, of: str = "name") -> Result[R]:
    """Return an object that was created or changed; people get only its name.

    `of` is the field that names it to other commands, where its name is only an id.
    """
    of = of if row["name"] == row.get("id") else "name"
    return Result(row, [row[of]], of)


def detailed(row: R) -> Result[R]:
    """Return one object with all its fields."""
    return Result(row, [Details(row)])


def tabulated(rows: list[R], columns: Columns, *, of: str = "name") -> Result[list[R]]:
    """Return many objects; people get a table."""
    return Result(rows, [Table(rows, columns)], of)


def deleted(kind: str, rows: list[R], *, of: str = "name") -> Result[list[R]]:
    """Return the objects that were deleted."""
    return Result(rows, (f"{kind} {row[of]} deleted" for row in rows), of)


def without(row: Row, field: str) -> dict[str, Any]:
    """Return a row without the field that has its own section in the text."""
    return {name: value for name, value in row.items() if name != field}


def text_of(value: Any) -> str:
    """Return a field's value in words."""
    match value:
        case str():
            return value or EMPTY
        case None | []:
            return EMPTY
        case bool():
            return "yes" if value else "no"
        case dict():
            return ",".join(f"{key}={each}" for key, each in sorted(value.items())) or EMPTY
        case list() | tuple():
            return ",".join(text_of(each) for each in value)
        case _:
            return str(value)


def to_json(value: Any, *, indent: int | None = 2) -> str:
    """Return JSON with every visible character as it is, and the others escaped."""
    import json  # Tables start faster without it.

    text = json.dumps(value, indent=indent, ensure_ascii=False)
    if text.replace("\n", "").isprintable():
        return text
    return "".join(each if each.isprintable() or each == "\n" else json.dumps(each)[1:-1] for each in text)
