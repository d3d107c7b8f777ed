"""Neutron's own tests that are known to fail: `exceptions.toml` has each with its reason."""

import sys
import tomllib
from pathlib import Path

import pytest

# Neutron lists its drivers once in a process, so the one for racks is on the path before any test.
sys.path.append(str(Path(__file__).with_name("switches")))

_KNOWN = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())
_REASONS = {test: reason for reason, tests in _KNOWN.items() for test in tests}


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Expect these tests to fail. One that passes is a failure: then it has to leave the list."""
    for item in items:
        if reason := _REASONS.get("::".join(item.nodeid.split("::")[-2:])):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
