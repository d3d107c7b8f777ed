"""Plait's modules on disk: how child processes find them, and how a daemon never mixes two versions."""

import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NoReturn

_ROOT = Path(__file__).resolve().parents[2]
_INSTALLATION_VARIABLE = "PLAIT_INSTALLATION"


def environment() -> dict[str, str]:
    """Return this process's environment, in which `python -m plait...` finds the same Plait.

    It also notes which files are installed now, because a process keeps none of its modules open.
    """
    variables = {**os.environ, _INSTALLATION_VARIABLE: str(_installation())}
    if not finds_this_folder(variables):
        known = variables.get("PYTHONPATH")
        variables["PYTHONPATH"] = f"{_ROOT}{os.pathsep}{known}" if known else str(_ROOT)
    return variables


def finds_this_folder(variables: Mapping[str, str]) -> bool:
    """Return whether a process with this `environment` imports Plait from the same folder as this one."""
    return variables.get("PYTHONPATH", "").partition(os.pathsep)[0] == str(_ROOT)


def has_current_code(variables: Mapping[str, str]) -> bool:
    """Return whether a process with this `environment` has started since Plait's files were last replaced."""
    return variables.get(_INSTALLATION_VARIABLE) == str(_installation())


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
