"""The agent closes a configuration file that has a secret, because the package installs it for all users.

It searches the file's ASCII, so that a file with a mistake or in a refused encoding is closed, too.
"""

import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from plait.agent.options.config import Config, config_files
from plait.agent.options.option import declared
from plait.model.health.fault_kinds import READABLE_SECRET
from plait.model.health.faults import Fault
from plait.runtime.input_file import read_bytes

_NAMES = "|".join(declaration.name for declaration in declared(Config) if declaration.option.is_secret)
_URL_WITH_PASSWORD = r"""["'][\w+]+://[^\s:@"']*:[^\s"'?]+@"""
_SECRET = re.compile(
    rf"""^[ \t]*["']?(?:(?:{_NAMES})["']?[ \t]*=|store["']?[ \t]*=[ \t]*{_URL_WITH_PASSWORD})""", re.MULTILINE
)


def close_secret_files(file: Path | None = None, environment: Mapping[str, str] = os.environ) -> list[Fault]:
    """Leave each file that has a secret, and that all users can read, to its owner.

    Return a fault for each file that stays readable. `file`: see `config.load`.
    """
    faults = []
    for path in filter(_shows_secret, config_files(file, environment)):
        try:
            path.chmod(path.stat().st_mode & stat.S_IRWXU)
        except OSError as error:
            faults.append(READABLE_SECRET(file=path, reason=error.strerror))
    return faults


def _shows_secret(path: Path) -> bool:
    with suppress(OSError):  # Loading the options reports such a file.
        if path.is_file() and path.stat().st_mode & stat.S_IROTH:
            return bool(_SECRET.search(read_bytes(path).replace(b"\0", b"").decode("ascii", "ignore")))
    return False
