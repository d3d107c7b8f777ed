"""Lists in pages. A page begins after a position, so concurrent changes skip and repeat no other row.

A list that declares `Pages` reads only the rows of the page. Other lists are read whole, and cut here.
"""

import sys
from collections.abc import Sequence
from typing import Any

import click
import msgspec

from plait.api.problems import Malformed
from plait.api.rest import fields
from plait.operations.operation import Page

FIELDS = fields.of_query(
    [
        click.Option(
            ["--limit"], type=click.IntRange(1), help="Maximum number of rows in the page [default: all]."
        ),
        click.Option(["--after"], help="The `next` of the previous page."),
    ]
)
_IDENTITY = ("project", "name", "id")


def needed(*, limit: Any = None, after: str = "") -> Page | None:
    """Return the page that a request asks for; None stands for the whole list. Raises Malformed."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise Malformed(f"field 'limit' can't be {limit!r}", "give a number of 1 or more")
    return Page(after, limit or sys.maxsize) if limit or after else None


def answer(rows: Sequence[Any], page: Page | None) -> dict[str, Any]:
    """Return the answer to a request for a list, with the page's rows in the order of `rows`."""
    if page is None or page.is_cut:
        return {"items": rows, "next": page and page.next}
    identities = [_identity(row) for row in rows]
    later = sorted(each for each in identities if each > page.after)
    chosen = set(later[: page.size])
    return {
        "items": [row for row, identity in zip(rows, identities, strict=True) if identity in chosen],
        "next": max(chosen) if later and later[-1] not in chosen else None,
    }


def _identity(row: Any) -> str:
    if isinstance(row, dict) and row.get("name"):
        return ",".join(str(row[field]) for field in _IDENTITY if field in row)
    return msgspec.json.encode(row).decode()
