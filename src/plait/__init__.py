"""Plait connects containers and virtual machines across hosts. `docs/architecture.md` is the map."""

import sys

__version__ = "0.6.0"

# An older Python has to be able to read this file: it would stop at another one's imports or syntax.
if sys.version_info < (3, 11):  # noqa: UP036
    running = ".".join(map(str, sys.version_info[:2])) + " (" + sys.executable + ")"
    sys.exit("plait: Python " + running + " is too old: install Plait with Python 3.11 or newer")
