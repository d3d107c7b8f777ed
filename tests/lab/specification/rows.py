"""Docker's specification of its networks as tests, with Docker's bridge as the judge.

The specification is `daemon/libnetwork/docs/spec` of moby at 21e3f5ed3f. Its rows have no ids, so N120 means
line 120 of the file with the letter N. Each file has a module `*_rows.py`.

    @scenario(N136=Row("10.1.0.9"), N138=Row(MAC, since="25"))
    def test_chosen_addresses(side):
        ...
        yield "N136", address
        if side.has("N138"):
            yield "N138", mac

A scenario runs once on each side, both at the same time, and each of its rows is a test.

Rule 1: the bridge shows a row's expected value, so a check that observes nothing fails.
Rule 2: Plait shows the same, unless the table of differences in the docs names the row.
Rule 3: for a row in that table, Plait shows the value `plait`, which is what the table says.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import pytest

DOCS = Path(__file__).parents[3] / "docs/reference/docker-options.md"
_SAME = object()

Version = tuple[int, ...]


def version(text: str) -> Version:
    """Return (20, 10, 24) for "20.10.24+dfsg1"."""
    return tuple(map(int, re.match(r"[\d.]*\d", text)[0].split(".")))


@dataclass(frozen=True)
class Row:
    """A row that applies to a plugin. `since` is the oldest Docker whose bridge shows `expected`.

    `plait` is Plait's observation for a documented difference, which ends with the Docker `fixed_in`.
    """

    expected: object
    since: str = "20.10"
    plait: object = _SAME
    fixed_in: str = ""

    @property
    def is_difference(self) -> bool:
        return self.plait is not _SAME

    def differs_with(self, docker: Version) -> bool:
        return self.is_difference and not (self.fixed_in and docker >= version(self.fixed_in))


@dataclass(frozen=True)
class File:
    """A file of the specification. `lines` has its rows, as in "33-36 42"; `not_applicable` is by reason.

    `elsewhere` has the rows that apply but need another kind of host, by the test that covers them.
    """

    letter: str
    name: str
    lines: str
    not_applicable: Mapping[str, str]
    elsewhere: Mapping[str, str] = field(default_factory=dict)

    def ids(self, lines: str) -> list[str]:
        ranges = (part.partition("-") for part in lines.split())
        return [f"{self.letter}{n}" for low, _, high in ranges for n in range(int(low), int(high or low) + 1)]

    @property
    def left_out(self) -> list[str]:
        return [id for lines in self.not_applicable.values() for id in self.ids(lines)]


@dataclass(frozen=True, eq=False)
class Scenario:
    """`observe` takes a `Side`, and yields the id and the observation of each row."""

    observe: Callable[[Any], Iterable[tuple[str, object]]]
    rows: Mapping[str, Row]


def scenario(**rows: Row) -> Callable[[Callable[..., Any]], Callable[..., None]]:
    """Turn a generator of observations into one test for each of `rows`."""

    def as_test(observe: Callable[..., Any]) -> Callable[..., None]:
        @pytest.mark.parametrize("row", rows)
        def test(judge: Any, lab: Any, row: str) -> None:
            judge.check(test.scenario, row)

        test.scenario = Scenario(observe, rows)
        test.__doc__ = observe.__doc__
        return test

    return as_test


@cache
def documented() -> frozenset[str]:
    """Return the rows in the last column of the table of differences, as in "N120, N122–125"."""
    section = DOCS.read_text().partition("\n## Differences from Docker's bridge\n")[2].partition("\n## ")[0]
    cells = (line.rstrip("| ").rpartition("|")[2] for line in section.splitlines() if line.startswith("|"))
    ranges = re.findall(r"\b([A-Z])(\d+)(?:–(\d+))?", " ".join(cells))
    return frozenset(
        f"{file}{n}" for file, low, high in ranges for n in range(int(low), int(high or low) + 1)
    )


def verdict(id: str, row: Row, docker: Version, *, bridge: object, plait: object) -> str:
    """Return "equal" or "differing". Raises AssertionError if the observations break a rule."""
    assert bridge == row.expected, f"{id}: Docker's bridge shows {bridge!r}, not {row.expected!r}"
    if id in documented() and row.differs_with(docker):
        assert plait != bridge, f"{id} is no difference any more: remove it from {DOCS.name}"
        assert plait == row.plait, f"{id}: Plait shows {plait!r}, not the documented {row.plait!r}"
        return "differing"
    assert plait == bridge, f"{id}: Plait shows {plait!r}, and Docker's bridge {bridge!r}"
    return "equal"
