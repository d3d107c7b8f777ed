"""The labs of Docker's specification account for each row, and agree with the table of differences."""

from collections import Counter
from importlib import import_module
from pathlib import Path

import pytest
from tests.lab.specification import rows
from tests.lab.specification.rows import Row, documented, verdict


def _modules(pattern: str) -> list:
    paths = sorted(Path(rows.__file__).parent.glob(pattern))
    return [import_module(f"tests.lab.specification.{path.stem}") for path in paths]


FILES = [module.FILE for module in _modules("*_rows.py")]
COVERED = [
    covered
    for module in _modules("test_*.py")
    for name, test in vars(module).items()
    if name.startswith("test_") and hasattr(test, "scenario")
    for covered in test.scenario.rows.items()
]


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.name)
def test_each_row_is_either_covered_or_listed_with_a_reason_once(file) -> None:
    covered = [id for id, _ in COVERED if id.startswith(file.letter)]
    for test, lines in file.elsewhere.items():
        path, _, name = test.partition("::")
        assert f"def {name}(" in (Path(rows.__file__).parents[1] / path).read_text()
        covered += file.ids(lines)
    assert Counter(covered + file.left_out) == Counter(file.ids(file.lines))


def test_the_table_of_differences_names_the_rows_whose_labs_expect_a_difference() -> None:
    assert documented() == {id for id, row in COVERED if row.is_difference}


DIFFERENT = Row("eth7", plait="eth0", fixed_in="29.8")


@pytest.mark.parametrize(
    ("id", "docker", "bridge", "plait", "outcome"),
    [
        ("N1", (28, 5), "eth7", "eth0", "differing"),
        ("N1", (29, 10), "eth7", "eth7", "equal"),
        ("N1", (29, 10), "eth7", "eth0", "Plait shows 'eth0', and Docker's bridge 'eth7'"),
        ("N1", (28, 5), "eth7", "eth7", "no difference any more"),
        ("N1", (28, 5), "eth7", "eth1", "not the documented 'eth0'"),
        ("N2", (28, 5), "eth7", "eth0", "Plait shows 'eth0', and Docker's bridge 'eth7'"),
        ("N2", (28, 5), None, None, "Docker's bridge shows None"),
    ],
)
def test_a_row_passes_only_if_it_is_equal_or_differs_as_documented(
    monkeypatch, id, docker, bridge, plait, outcome
) -> None:
    monkeypatch.setattr(rows, "documented", lambda: {"N1"})
    if outcome in ("equal", "differing"):
        assert verdict(id, DIFFERENT, docker, bridge=bridge, plait=plait) == outcome
    else:
        with pytest.raises(AssertionError, match=outcome):
            verdict(id, DIFFERENT, docker, bridge=bridge, plait=plait)
