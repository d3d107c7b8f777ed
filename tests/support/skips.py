"""A plugin for pytest: with `--strict-skips`, a skipped test fails unless its reason is listed here.

`make ci` installs all programs that its tests need, so a missing one must not leave the run green. The list
has the accepted reasons instead of the others, so that it also catches a new skip.
"""

import re
from collections.abc import Generator
from typing import TypeVar

import pytest

_ACCEPTED = (
    # The kernel has or lacks a feature.
    r"\b(this|the) kernel\b|\bthe userspace datapath\b|\bbefore Linux \d",
    # Another target provides the program, and runs the test.
    r"\bmake (chains|databases|engines|kubernetes|libvirt|test-all|uplink)\b",
    # The checkout is shallow or private.
    r"\bthis checkout\b",
    # The test does not apply to one of its parameters.
    r"\bit has room for itself|\bunless both speak RFC 4684|\bgot empty parameter set",
)

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--strict-skips", action="store_true", help="fail tests that lack a program or root")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _fail_unexpected_skip((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_unexpected_skip((yield), collector.config)


def _fail_unexpected_skip(report: Report, config: pytest.Config) -> Report:
    # An expected failure counts as skipped, too, but has no tuple.
    if report.skipped and isinstance(report.longrepr, tuple) and config.getoption("strict_skips"):
        reason = report.longrepr[2]
        if not any(re.search(pattern, reason) for pattern in _ACCEPTED):
            report.outcome = "failed"
            report.longrepr = f"{reason}: add the program to scripts/setup, or the reason to {__name__}"
    return report
