"""A plugin for pytest, which divides the tests that are not slow between `make test` and the rest of CI.

The first tier is for everybody: the cheap tests that need no root, and one short lab. Plain `pytest` runs it.
With a path, pytest runs both tiers below that path.
"""

from collections import Counter
from pathlib import Path

import pytest

_FOLDERS = ("tests/unit", "tests/trace", "tests/histories")
SHORT_LAB = "tests/lab/test_essentials.py"
_REAL_SWITCHES = {"ovs", "ovs_of_hosts"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rest", action="store_true", help="leave out the tests that `make test` runs")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "ci: needs no lab, but is too costly for `make test`")


def _runs_first_tier(config: pytest.Config) -> bool:
    return not (config.option.file_or_dir or config.option.slow or config.option.rest)


def _is_in_first_tier(item: pytest.Item) -> bool:
    if item.get_closest_marker("ci") or _REAL_SWITCHES.intersection(getattr(item, "fixturenames", ())):
        return False
    return any(item.path.is_relative_to(item.config.rootpath / path) for path in (*_FOLDERS, SHORT_LAB))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The first tier imports no other tests, because it installs none of their libraries."""
    if not _runs_first_tier(config):
        return None
    for path in (*_FOLDERS, SHORT_LAB):
        wanted = config.rootpath / path
        if collection_path.is_relative_to(wanted) or wanted.is_relative_to(collection_path):
            return None
    return True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wants_first = _runs_first_tier(config)
    if not wants_first and not config.option.rest:
        return
    selected, deselected = [], []
    for item in items:
        if _is_in_first_tier(item) == wants_first:
            selected.append(item)
        else:
            deselected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say what the first tier has not run, and why."""
    if not _runs_first_tier(config) or config.option.collectonly:
        return
    reasons = Counter(report.longrepr[2] for report in terminalreporter.stats.get("skipped", ()))
    terminalreporter.section("not run")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"Skipped ({count}): {reason.removeprefix('Skipped: ')}")
    terminalreporter.line(
        "Type checks, costly tests, store contracts and the other labs take half an hour, and need root: "
        "'make ci' runs them."
    )
