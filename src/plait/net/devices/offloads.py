"""The offloads of devices in this namespace, as ethtool(8) sets them.

The userspace datapath reads and writes one complete frame at a time.
"""

import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterable
from itertools import product

FLUSH_AFTER_NS = 20_000
"""The time that a frame may wait for the next one; a frame on a quiet line does not wait."""

_SIOCETHTOOL = 0x8946
_GTXCSUM, _STXCSUM, _SSG, _SGRO = 0x16, 0x17, 0x19, 0x2C
_FSOPEN, _FSCONFIG, _FSMOUNT = 430, 431, 432  # on every architecture
_CLOEXEC, _CONFIG_CREATE = 1, 6
_libc = ctypes.CDLL(None, use_errno=True)


def checksum_offload_off(device: str) -> None:
    """Switch checksum offload off, like `ethtool -K device tx off`; segmentation offload goes off with it.

    With offload on, the checksum is not yet in a frame when the switch takes it, and TCP carries nothing
    while ping works. Raises OSError.
    """
    _ethtool(device, _STXCSUM, 0)


def checksum_offload_on(device: str) -> None:
    """Switch it on again. Raises OSError."""
    _ethtool(device, _STXCSUM, 1)


def has_checksum_offload(device: str) -> bool:
    """Whether it is on. Raises OSError."""
    return bool(_ethtool(device, _GTXCSUM, 0))


def scatter_gather_off(device: str) -> None:
    """Have the kernel copy each segment into one buffer, like `ethtool -K device sg off`. Raises OSError."""
    _ethtool(device, _SSG, 0)


def gather_segments(device: str) -> None:
    """Have the kernel join TCP segments that come to a veth's end before it looks at them (GRO).

    The kernel then acknowledges several segments at once, and fewer packets go back through the switch. It
    needs a timer, without which the kernel would process every frame as soon as it arrives. Raises OSError.
    """
    gathering_on(device)
    set_gathering_timers([device])


def gathering_on(device: str) -> None:
    """The first half of `gather_segments`. Raises OSError."""
    _ethtool(device, _SGRO, 1)


def set_gathering_timers(names: Iterable[str]) -> None:
    """The second half of `gather_segments`, of which the kernel sends no notice. Raises OSError."""
    devices = _devices()
    settings = ("gro_flush_timeout", FLUSH_AFTER_NS), ("napi_defer_hard_irqs", 1)
    try:
        for device, (setting, value) in product(names, settings):
            file = os.open(f"class/net/{device}/{setting}", os.O_WRONLY | os.O_CLOEXEC, dir_fd=devices)
            try:
                os.write(file, str(value).encode())
            finally:
                os.close(file)
    finally:
        os.close(devices)


def _ethtool(device: str, command: int, value: int) -> int:
    setting = ctypes.create_string_buffer(struct.pack("=II", command, value), 8)
    request = struct.pack("16sP16x", device.encode(), ctypes.addressof(setting))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        fcntl.ioctl(handle, _SIOCETHTOOL, request)
    return int(struct.unpack("=II", setting.raw)[1])


def _devices() -> int:
    """Open a sysfs for this thread: the one at /sys shows the namespace in which it was mounted.

    It is nowhere in the file system, and goes when it is closed. Source: fsopen(2), fsconfig(2), fsmount(2).
    """
    context = _call(_FSOPEN, b"sysfs", _CLOEXEC)
    try:
        _call(_FSCONFIG, context, _CONFIG_CREATE, None, None, 0)
        return _call(_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)


def _call(number: int, *arguments: object) -> int:
    result = int(_libc.syscall(number, *arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
