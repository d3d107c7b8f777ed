"""Tests that several machines share out among them: each takes the next file that no other has taken.

$PLAIT_TESTS_TAKEN is a folder that all of them see.
"""

import os
from functools import cache
from pathlib import Path

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """Pass over what another machine does."""
    if _takes(item.nodeid.partition("::")[0]):
        return None
    # The test before left standing what this one would have used.
    item.session._setupstate.teardown_exact(nextitem)
    return True


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Show a failure at once, because the summary comes hours later."""
    if report.failed:
        print(f"\nFAILED in {report.when}: {report.nodeid}\n{report.longreprtext[-20_000:]}", flush=True)


@cache
def _takes(file: str) -> bool:
    try:
        Path(os.environ["PLAIT_TESTS_TAKEN"], file.replace("/", " ")).mkdir()
    except FileExistsError:
        return False
    return True
