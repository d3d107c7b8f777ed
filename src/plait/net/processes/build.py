"""The commit that this installation was built from. Many builds share one version."""

import re
from functools import cache
from pathlib import Path

from plait.net.processes import programs

_PACKAGE = Path(__file__).resolve().parents[2]
_COMMIT = re.compile(r"[0-9a-f]{8,64}(-dirty)?")


@cache
def commit(package: Path = _PACKAGE) -> str:
    """Return the abbreviated commit; "" if it is unknown, as in a copy of the source without git.

    A wheel has it in a file, which its build hook writes. In a checkout it is git's HEAD.
    """
    checkout = package.parent.parent
    try:
        if package.parent.name == "src" and (checkout / ".git").exists():
            text = programs.run("git", "rev-parse", "--short=8", "HEAD", cwd=checkout).stdout.strip()
        else:
            text = (package / "COMMIT").read_text().strip()
    except OSError:
        return ""
    return text if _COMMIT.fullmatch(text) else ""
