"""Isolate (seal) endpoints' devices from the host's own kernel.

The userspace datapath reads a device's frames by a packet socket, and the kernel gets every one of them, too.
So that no endpoint reaches the host itself by writing the device's MAC into a frame, the kernel takes no IPv4
from the device (nothing is routed back by it, so every source fails the strict reverse path: RFC 3704, 2.2),
answers no ARP on it, and speaks no IPv6. With the kernel's datapath a device's frames end in the switch, and
none of this is needed.
Source: ip-sysctl (Documentation/networking/ip-sysctl.rst of the kernel).
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from plait.net.ip import sysctl

SEALS = {"ipv4/conf/{}/rp_filter": "1", "ipv4/conf/{}/arp_ignore": "8", "ipv6/conf/{}/disable_ipv6": "1"}
"""Settings of a device, below net/; the name of the device stands for the braces."""


def is_sealed(device: str) -> bool:
    """Whether a device has all settings that this kernel knows. Raises OSError."""
    for setting, value in SEALS.items():
        with suppress(FileNotFoundError):
            if _read(f"{sysctl.NET}/{setting.format(device)}") != value.encode():
                return False
    return True


def seal(devices: Iterable[str]) -> dict[str, str]:
    """Isolate the existing devices in this network namespace; return the failures with their reasons.

    A device that does not exist yet is not an error, because it is isolated when it appears. Blocks for some
    50 microseconds per device.
    """
    open_devices: dict[str, str] = {}
    for device in devices:
        for setting, value in SEALS.items():
            path = f"{sysctl.NET}/{setting.format(device)}"
            try:
                _set(path, value.encode())
            except FileNotFoundError:
                # The kernel has no IPv6, or there is no such device.
                continue
            except OSError as error:
                open_devices[device] = f"{path}: {error.strerror}"
    return open_devices


def _read(path: str) -> bytes:
    """Python's file objects would make five times as many system calls."""
    file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(file, 16).strip()
    finally:
        os.close(file)


def _set(path: str, value: bytes) -> None:
    """Write a setting if it differs."""
    if _read(path) == value:
        return
    file = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(file, value)
    finally:
        os.close(file)
