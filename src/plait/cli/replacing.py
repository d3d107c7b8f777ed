"""Remarks on the items that an object lost, because a `set` command replaced a whole list."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import click

from plait.cli.rendering.output import remark
from plait.cli.rendering.table import Row
from plait.cli.session import Session
from plait.intent import Intent, IntentError
from plait.model.checks import Invalid

_MOST_SHOWN = 10


@contextmanager
def removals_reported(kind: str, ref: str, read: Callable[[Intent, str], Awaitable[Row]]) -> Iterator[None]:
    """Print a remark for each list of an object that loses items inside the block; nothing for programs."""
    session: Session = click.get_current_context().obj

    def row_of(ref: str) -> Row | None:
        """Return None if the object can't be read: the command itself reports why."""
        try:
            return session.run(lambda intent: read(intent, ref))
        except (IntentError, Invalid):
            return None

    before = None if session.is_json else row_of(ref)
    yield
    if before is None or (after := row_of(before["id"])) is None:
        return
    for removal in _removals(before, after):
        remark(f"{kind} {after['name']} no longer has {removal}: the new list replaced the old")


def _removals(before: Row, after: Row) -> Iterator[str]:
    """Yield a text like "groups a, b" for each list that lost items."""
    for field, items in before.items():
        if isinstance(items, list) and (lost := [each for each in items if each not in after[field]]):
            more = f" and {len(lost) - _MOST_SHOWN} more" if len(lost) > _MOST_SHOWN else ""
            yield f"{field.replace('_', ' ')} {', '.join(lost[:_MOST_SHOWN])}{more}"
