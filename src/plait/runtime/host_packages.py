"""The check of the packages around a driver that runs inside another program, such as Neutron.

Such a driver is installed without requirements, because pip would replace the program's own packages.
"""

import logging
import re
from collections.abc import Callable
from importlib import metadata
from typing import NamedTuple

log = logging.getLogger(__name__)


class Needed(NamedTuple):
    """A package, with its oldest version that works and its newest major version that was tested."""

    name: str
    oldest: str
    newest: int | None = None


LIBRARIES = (
    Needed("click", "8.1"),
    Needed("grpcio", "1.51"),
    Needed("msgspec", "0.19"),
    Needed("protobuf", "3.21"),
    Needed("structlog", "24.4"),
)
"""The libraries of `plait.intent`, of the client of etcd, and of the drivers' commands."""


def check_packages(driver: str, *needed: Needed, version_of: Callable[[str], str] = metadata.version) -> None:
    """Raise ImportError if a package or one of `LIBRARIES` is missing or too old; warn of an untested one."""
    for name, oldest, newest in (*needed, *LIBRARIES):
        needs = f"{driver} needs {name} {oldest} or newer"
        try:
            version = version_of(name)
        except metadata.PackageNotFoundError:
            raise ImportError(f"{needs}, which is missing: install both in one environment") from None
        # pbr gives a checkout without tags a version 0.0, which says nothing about its release.
        if _numbers(version) < _numbers(oldest) and not version.startswith("0.0."):
            raise ImportError(f"{needs}, but {version} is installed: upgrade {name}")
        if newest is not None and _numbers(version)[:1] > [newest]:
            log.warning(
                "%s is tested up to %s %d, but %s is installed: upgrade the driver",
                driver,
                name,
                newest,
                version,
            )


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
