"""Aligned tables that fit a terminal. A cell is text: never an escape sequence, never a formula."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

Row = Mapping[str, Any]
"""Field -> value."""

_GAP = "  "
_MORE = "..."
_EMPTY = "-"
_LEAST_WIDTH = 8
_FORMULA = ("=", "+", "-", "@")
"""A spreadsheet computes a cell that begins with one of these."""
_COLOURS = {
    **dict.fromkeys(("up", "ok", "alive", "joined"), "green"),
    **dict.fromkeys(("down", "degraded", "held", "silent", "unknown", "waiting", "asked"), "yellow"),
    **dict.fromkeys(("error", "dead"), "red"),
}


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
        empty = [column for column in columns[1:] if set(cells[column][1:]) == {_EMPTY}]
        widths = _narrowed(widths, width, (*empty, *spare))
    padded = ([_fitted(text, room) for text in cells[column]] for column, room in widths.items())
    return [_GAP.join(line).rstrip() for line in zip(*padded, strict=True)]


def fields(row: Row) -> list[str]:
    """Return a line for each field of one object."""
    width = max(map(len, row))
    return [f"{name:<{width}}{_GAP}{_coloured(cell(value))}".rstrip() for name, value in row.items()]


def cell(value: Any) -> str:
    """Return a value as one line that neither a terminal nor a spreadsheet interprets."""
    text = printable(text_of(value))
    is_formula = text != _EMPTY and text.lstrip().startswith(_FORMULA) and not isinstance(value, int | float)
    return f"'{text}" if is_formula else text


def printable(text: str) -> str:
    r"""Return text with control characters, and others that are invisible, written out: `\x1b`, `\u202e`."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def text_of(value: Any) -> str:
    """Return a field's value in words."""
    match value:
        case str():
            return value or _EMPTY
        case None | []:
            return _EMPTY
        case bool():
            return "yes" if value else "no"
        case dict():
            return ",".join(f"{key}={each}" for key, each in sorted(value.items())) or _EMPTY
        case list() | tuple():
            return ",".join(text_of(each) for each in value)
        case _:
            return str(value)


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
