"""Neutron's own tests that are known to fail: `exceptions.toml` has each with its reason."""

import tomllib
from pathlib import Path

import pytest

_KNOWN = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())
_REASONS = {test: reason for reason, tests in _KNOWN.items() for test in tests}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests that are marked `slow`")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out slow tests, and expect the known failures. One that passes has to leave the list."""
    if not config.getoption("slow"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("slow")])
        items[:] = [item for item in items if not item.get_closest_marker("slow")]
    for item in items:
        if reason := _REASONS.get("::".join(item.nodeid.split("::")[-2:])):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
