"""Plait's modules on disk: how child processes find them, and how a daemon never mixes two versions."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

_ROOT = Path(__file__).resolve().parents[1]


def environment() -> dict[str, str]:
    """Return this process's environment, in which `python -m plait...` finds the same Plait."""
    known = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": str(_ROOT) if not known else f"{_ROOT}{os.pathsep}{known}"}


def run_again() -> NoReturn:
    """Replace this process by a new one with the same command line, and without its open files."""
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


class UpgradeGuard:
    """An entry for `sys.meta_path`, for a daemon that imports some modules at their first use.

    An upgrade replaces the files before it restarts the daemon. A module that is imported between the two
    would be the next version's, so `restart` runs instead. The daemon has to survive that like a crash.
    """

    def __init__(self, restart: Callable[[], NoReturn]) -> None:
        self._restart = restart
        self._installation = _installation()

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Leave the import to the other entries, unless the package was replaced."""
        if name.startswith("plait.") and _installation() != self._installation:
            self._restart()


def _installation() -> tuple[int, int] | None:
    """Return the identity of the package's first file, which dpkg and pip replace with each version."""
    try:
        status = (_ROOT / "plait/__init__.py").stat()
    except FileNotFoundError:
        return None
    return status.st_ino, status.st_mtime_ns
