"""The optional features, one folder each. The core imports none of them, which `make lint` enforces.

Rule 1: a feature exists because `FEATURES` names it; importing a module registers nothing.
Rule 2: no feature can be switched off, because a host without one would ignore a part of the intent.

A feature's `agent.py` has a function `parts(driver)`, which returns its parts (`agent/part.py`).
"""

from collections.abc import Iterator
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from plait.agent.part import Part
    from plait.agent.wiring.driver import Driver

FEATURES = ("metrics",)


def feature_parts(driver: "Driver") -> Iterator["Part"]:
    """Yield the parts of all features, for the driver of an agent or of a controller."""
    for name in FEATURES:
        yield from import_module(f"{__name__}.{name}.agent").parts(driver)
