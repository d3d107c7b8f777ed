"""`--watch`: a list now, and then its changes.

Programs get the whole list again, so they keep no state. People get the rows that changed.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import TypeVar

from plait.operations.results import Row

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


def marked(before: Rows | None, after: Rows, key: Sequence[str]) -> tuple[list[Row], list[int]]:
    """Return the rows of two states of a list with a field `change`, and the indexes of those that differ.

    `before` is None at the start. The fields `key` identify a row within its project.
    """
    old, new = (
        {tuple(row.get(field) for field in ("project", *key)): row for row in rows}
        for rows in (before or (), after)
    )

    def change(at: tuple[object, ...]) -> str:
        if at not in new:
            return "removed"
        if at not in old:
            return "present" if before is None else "added"
        return _SAME if old[at] == new[at] else "changed"

    rows: list[Row] = [{**row, "change": change(at)} for at, row in (old | new).items()]
    return rows, [index for index, row in enumerate(rows) if row["change"] != _SAME]
