"""The kernel's network settings, in the namespace of the calling thread. Source: ip-sysctl.rst of Linux."""

from collections.abc import Mapping
from pathlib import Path

NET = Path("/proc/sys/net")


def write(settings: Mapping[str, str], *, below: str = "") -> None:
    """Write settings like "ipv4/ip_forward". Skip those that this kernel lacks. Raises OSError."""
    for setting, value in settings.items():
        if (file := NET / below / setting).exists():
            file.write_text(value)
