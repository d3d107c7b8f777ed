"""Lists in pages. A page begins behind a row's name, so changes meanwhile skip and repeat no other row.

A list that declares `ByName` reads only the rows of the page. Other lists are read whole, and cut here.
"""

from collections.abc import Sequence
from typing import Any

import click
import msgspec

from plait.api.problems import Malformed
from plait.api.rest import fields
from plait.cli.session import Page
from plait.model.checks import is_name

FIELDS = fields.of_query(
    [
        click.Option(["--limit"], type=click.IntRange(1), help="Rows of one page [default: all]."),
        click.Option(["--after"], help="The `next` of the page before."),
    ]
)
_IDENTITY = ("project", "name", "id")
_MOST_READ_BY_NAME = 10_000
"""A larger page reads the whole list, which takes fewer requests."""


def needed(*, limit: Any = None, after: str = "") -> Page | None:
    """Return the rows that the command must read for a page; None stands for all. Raises Malformed."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise Malformed(f"field 'limit' can't be {limit!r}", "give a number from 1 on")
    if limit is None or limit > _MOST_READ_BY_NAME:
        return None
    parts = after.split(",")
    name = parts[1] if len(parts) == len(_IDENTITY) else ""
    if after and not is_name(name):
        return None
    # One more row shows whether a next page exists.
    return Page(name, limit + 1)


def page(rows: Sequence[Any], *, limit: int | None = None, after: str = "") -> dict[str, Any]:
    """Return the `limit` rows that follow `after` by name, in the order of `rows`."""
    identities = [_identity(row) for row in rows]
    later = sorted(each for each in identities if each > after)
    chosen = set(later[:limit])
    return {
        "items": [row for row, identity in zip(rows, identities, strict=True) if identity in chosen],
        "next": max(chosen) if later and later[-1] not in chosen else None,
    }


def _identity(row: Any) -> str:
    if isinstance(row, dict) and row.get("name"):
        return ",".join(str(row[field]) for field in _IDENTITY if field in row)
    return msgspec.json.encode(row).decode()
