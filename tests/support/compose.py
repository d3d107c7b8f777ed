"""The Compose that Plait's commands find in tests. PLAIT_COMPOSE chooses another one."""

import os
import sys
from pathlib import Path

import pytest

from plait.lab.engine import COMPOSE

PROGRAM = Path(os.environ.get("PLAIT_COMPOSE", COMPOSE))
NEWEST = Path(os.environ.get("PLAIT_COMPOSE", Path(sys.prefix, "machines/compose/bin/docker-compose")))
"""A Compose 5, if `make gate` has fetched it."""
WITH_COMPOSE = ("env", f"PATH={PROGRAM.parent}:{os.environ['PATH']}")
"""The prefix of a command that needs Compose."""
needs_compose = pytest.mark.skipif(not PROGRAM.exists(), reason=f"{PROGRAM} is missing: make setup")


def use_compose(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide this machine's Docker, with its plugin, and the caller's settings for Compose."""
    monkeypatch.setenv("PATH", str(PROGRAM.parent))
    for name in [name for name in os.environ if name.startswith("COMPOSE_")]:
        monkeypatch.delenv(name)
