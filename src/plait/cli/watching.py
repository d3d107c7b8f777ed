"""`--watch`: a list now, and then its changes.

Programs get the whole list again, so they keep no state. People get the rows that changed.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import TypeVar

import click

from plait.cli.rendering.output import Columns, Printer
from plait.cli.rendering.table import Row

R = TypeVar("R")
Rows = Sequence[Row]

POLL_S = 1.0
_SAME = "remains"
"""As long as the longest other change, which keeps the columns in place."""


async def polled(read: Callable[[], Awaitable[R]]) -> AsyncGenerator[R, None]:
    """Yield answers of an agent, which announces no changes, for ever."""
    while True:
        yield await read()
        await asyncio.sleep(POLL_S)


class Changes:
    """Prints the states of a list. `shown` selects the rows; `lists.py` describes the others."""

    def __init__(
        self,
        printer: Printer,
        columns: Columns,
        shown: Callable[[Rows], Rows],
        *,
        document: Callable[[Rows], object],
        key: Sequence[str],
        name: str,
    ) -> None:
        self._printer = printer
        self._columns = columns._replace(always=("change", *columns.always))
        self._shown = shown
        self._document = document
        self._key = ("project", *key)
        self._name = name
        self._head = ""

    async def follow(self, states: AsyncGenerator[Rows, None]) -> None:
        """Print the first state, and each one that differs from the one before."""
        before: Rows | None = None
        async with aclosing(states):
            async for state in states:
                rows = self._shown(state)
                if rows != before:
                    self._print(before, rows)
                before = rows

    def _print(self, before: Rows | None, rows: Rows) -> None:
        if self._printer.form in ("json", "yaml"):
            self._printer.streamed(self._document(rows))
            return
        marked = _marked(
            self._by_key(before or ()), self._by_key(rows), "present" if before is None else "added"
        )
        if self._printer.is_data:
            self._printer.data([row for row in marked if row["change"] != _SAME], of=self._name)
            return
        # Unchanged rows count for the widths, so the heading is printed again only when columns move.
        head, *lines = self._printer.table(marked, self._columns)
        if head != self._head:
            click.echo(head)
        self._head = head
        for row, line in zip(marked, lines, strict=True):
            if row["change"] != _SAME:
                click.echo(line)

    def _by_key(self, rows: Rows) -> dict[object, Row]:
        return {tuple(row.get(field) for field in self._key): row for row in rows}


def _marked(before: Mapping[object, Row], after: Mapping[object, Row], new: str) -> list[Row]:
    """Return the rows of both states with a field `change`."""

    def change(key: object) -> str:
        if key not in after:
            return "removed"
        return new if key not in before else _SAME if before[key] == after[key] else "changed"

    return [{**row, "change": change(key)} for key, row in {**before, **after}.items()]
