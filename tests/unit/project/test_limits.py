"""docs/reference/limits.md has the numbers that the code has."""

import re
from importlib import import_module
from pathlib import Path

from plait.model.numbers import Space

PAGE = Path(__file__).parents[3] / "docs/reference/limits.md"
_ROW = re.compile(
    r"^\| (?P<what>[^|]+) \| (?P<limit>[\d,]+) \|.*`(?P<module>[\w.]+):(?P<name>\w+)` \|$", re.M
)


def test_each_limit_is_the_constant_s_that_is_named_with_it() -> None:
    rows = list(_ROW.finditer(PAGE.read_text()))
    assert len(rows) == PAGE.read_text().count("`plait.")
    for row in rows:
        constant = getattr(import_module(row["module"]), row["name"])
        limit = constant.size if isinstance(constant, Space) else constant
        assert row["limit"] == f"{limit:,}", row["what"]
