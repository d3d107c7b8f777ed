"""The environment of child processes that run a Plait module, which the system's Python may not find."""

import os
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[1]


def environment() -> dict[str, str]:
    """Return this process's environment, in which `python -m plait...` finds the same Plait."""
    known = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": str(_ROOT) if not known else f"{_ROOT}{os.pathsep}{known}"}
