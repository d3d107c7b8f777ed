"""Filtering and sorting the rows of a list. Pure.

Conditions on different fields must all hold. Of several values for one field any may match, as in Docker;
labels and exclusions must all hold.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import partial
from ipaddress import ip_network
from typing import Any, TypeVar

from plait.model import checks, spelling
from plait.model.typos import keyword_question
from plait.operations.operation import UsageError
from plait.operations.results import Row, text_of

R = TypeVar("R", bound=Row)
Condition = Callable[[Row], bool]
Test = Callable[[str], bool]

_FILTER = re.compile(r"([^!=]+)(!=|==|=)(.*)", re.DOTALL)


class Selection:
    """The filters and the order that a list was asked for."""

    def __init__(
        self, fields: Sequence[str], filters: Mapping[str, Sequence[str]], asked: Mapping[str, Sequence[str]]
    ) -> None:
        """`filters`: the fields that each named filter looks at. `asked`: the values of each option.

        Raises UsageError, Invalid.
        """
        self._fields = fields
        self._filters = filters
        self._conditions: dict[object, list[Condition]] = {}
        self._exclusions: list[Condition] = []
        for name in filters:
            for value in asked[name]:
                self._add(name, "=", value)
        for text in asked["filter"]:
            parts = _FILTER.fullmatch(text)
            if parts is None:
                raise UsageError(f"--filter {text!r} can't be read", f"write it like {fields[0]}=VALUE")
            self._add(*parts.groups())
        order = (each.strip() for text in asked["sort"] for each in text.split(","))
        self._order = [(self._named(each.removeprefix("-"))[1][0], each.startswith("-")) for each in order]

    def of(self, rows: Sequence[R]) -> list[R]:
        """Return the rows that match, in order. Rows without a value to sort by come last."""
        chosen = [row for row in rows if self._matches(row)]
        for field, is_downwards in reversed(self._order):
            filled = [row for row in chosen if _has_value(row.get(field))]
            filled.sort(key=partial(_rank_by, field), reverse=is_downwards)
            chosen = filled + [row for row in chosen if not _has_value(row.get(field))]
        return chosen

    def _matches(self, row: Row) -> bool:
        is_wanted = all(any(holds(row) for holds in either) for either in self._conditions.values())
        return is_wanted and not any(holds(row) for holds in self._exclusions)

    def _add(self, written: str, operator: str, value: str) -> None:
        name, fields = self._named(written)
        test = _test(name, value.strip())

        def holds(row: Row) -> bool:
            return any(test(text) for field in fields for text in _texts(row.get(field)))

        if operator == "!=":
            self._exclusions.append(holds)
        else:
            self._conditions.setdefault((name, value) if name.startswith("label") else name, []).append(holds)

    def _named(self, written: str) -> tuple[str, Sequence[str]]:
        """Return the name and fields of a filter or field, also given as a heading or a singular."""
        name = re.sub("[ -]", "_", written.strip().lower())
        if name in self._filters:
            return name, self._filters[name]
        for field in (name, f"{name}s", f"{name}es"):
            if field in self._fields:
                return field, (field,)
        remedy = keyword_question(name, self._fields) or f"choose one of {', '.join(self._fields)}"
        raise UsageError(f"this list has no field {written!r}", remedy)


def _test(name: str, value: str) -> Test:
    """Return the test of a text for a value. Addresses and MACs match in any spelling. Raises Invalid."""
    if value and "*" not in value:
        if name in ("address", "addresses"):
            return partial(_overlaps, _prefix(value) or ip_network(spelling.address(value)))
        if name == "mac":
            value = checks.mac(value)
    pattern = value.casefold().replace("[", "[[]")
    return lambda text: fnmatchcase(text.casefold(), pattern)


def _texts(value: Any) -> Iterator[str]:
    """Yield the texts by which a value is found: each element, and of labels KEY and KEY=VALUE."""
    if not _has_value(value):
        yield ""
    elif isinstance(value, bool):
        yield from (text_of(value), str(value))
    elif isinstance(value, dict):
        yield from value
        yield from (f"{key}={text}" for key, each in value.items() for text in _texts(each))
    elif isinstance(value, list):
        yield from (text for each in value for text in _texts(each))
    else:
        yield str(value)


def _has_value(value: Any) -> bool:
    return value not in (None, "", [], {})


def _prefix(text: str) -> checks.IPNetwork | None:
    with suppress(ValueError):
        return ip_network(text, strict=False)
    return None


def _overlaps(wanted: checks.IPNetwork, text: str) -> bool:
    found = _prefix(text)
    return found is not None and found.version == wanted.version and found.overlaps(wanted)


def _rank_by(field: str, row: Row) -> list[tuple[Any, ...]]:
    value = row[field]
    if field in ("id", "mac"):
        return [(value,)]
    return [_rank(each) for each in (value if isinstance(value, list) else [value])]


def _rank(value: Any) -> tuple[Any, ...]:
    """Numbers and addresses are sorted by value, and so are numbers in names: web-2 before web-10."""
    if isinstance(value, int | float):
        return 0, value
    text = text_of(value)
    if prefix := _prefix(text):
        return 1, prefix.version, prefix
    parts = re.split("([0-9]{1,30})", text.casefold())
    return 2, [int(part) if at % 2 else part for at, part in enumerate(parts)]
