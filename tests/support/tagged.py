"""A device that speaks one VLAN, also where the kernel has no 802.1Q: two small programs add and remove tags.

    the namespace --untagged--> [egress: push] --tagged--> the wire
                  <--untagged-- [ingress: pop] <--tagged--
                                [drop what has another tag, or none]

Linux runs them at the device's traffic control hooks (tc-bpf(8)), which every kernel with eBPF has.
"""

import ctypes
import os
import platform
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from plait.lab import netns
from plait.lab.switch import run

_PINNED = Path("/sys/fs/bpf")
_SYSCALL = {"x86_64": 321, "aarch64": 280}
_LOAD, _PIN = 5, 6
_SCHED_CLS = 3
_VLAN_PUSH, _VLAN_POP = 18, 19
"""bpf-helpers(7)."""
_TCI_OFFSET = 24
"""Of `vlan_tci` in `struct __sk_buff` (linux/bpf.h)."""
_TC_ACT_SHOT = 2
_ETH_P_8021Q = 0x8100


def speak_vlan(namespace: str, device: str, vlan: int) -> None:
    """Have a device of a namespace send with this tag, and receive what has it. Raises OSError,
    CommandError."""
    tpid = int.from_bytes(_ETH_P_8021Q.to_bytes(2, "big"), "little")
    push = (*_set(2, tpid), *_set(3, vlan), *_call(_VLAN_PUSH), *_return(0))
    pop = (*_call(_VLAN_POP), *_return(0))
    pop = (*_skip_unless_tagged(vlan, len(pop) // 8), *pop, *_return(_TC_ACT_SHOT))
    # `tc -n` and `ip netns exec` mount a /sys of their own, without the pinned programs.
    tc = ("nsenter", f"--net={netns.RUN_NETNS / namespace}", "tc")
    run((*tc, "qdisc", "replace", "dev", device, "clsact"))
    for direction, program in (("egress", push), ("ingress", pop)):
        with _pinned(bytes(program), f"plait-{namespace}-{device}-{direction}") as path:
            bpf = ("bpf", "direct-action", "object-pinned", str(path))
            run((*tc, "filter", "replace", "dev", device, direction, *bpf))


@contextmanager
def _pinned(program: bytes, name: str) -> Iterator[Path]:
    """Load a program, and give it a path for as long as `tc` needs one."""
    code, license_ = ctypes.create_string_buffer(program), ctypes.create_string_buffer(b"GPL")
    loaded = struct.pack(
        "IIQQ32x", _SCHED_CLS, len(program) // 8, ctypes.addressof(code), ctypes.addressof(license_)
    )
    if not _PINNED.is_mount():  # systemd mounts it, but not every machine has that
        run(("mount", "-t", "bpf", "bpf", str(_PINNED)))
    fd = _bpf(_LOAD, loaded)
    path = _PINNED / name
    try:
        path.unlink(missing_ok=True)
        text = ctypes.create_string_buffer(bytes(path))
        _bpf(_PIN, struct.pack("QII", ctypes.addressof(text), fd, 0))
        yield path
    finally:
        os.close(fd)
        path.unlink(missing_ok=True)


def _bpf(command: int, attributes: bytes) -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    buffer = ctypes.create_string_buffer(attributes, len(attributes))
    result: int = libc.syscall(_SYSCALL[platform.machine()], command, buffer, len(attributes))
    if result < 0:
        raise OSError(ctypes.get_errno(), "bpf(2)")
    return result


def _set(register: int, value: int) -> bytes:
    return struct.pack("<BBhi", 0xB7, register, 0, value)


def _call(helper: int) -> bytes:
    return struct.pack("<BBhi", 0x85, 0, 0, helper)


def _return(value: int) -> bytes:
    return _set(0, value) + struct.pack("<BBhi", 0x95, 0, 0, 0)


def _skip_unless_tagged(vlan: int, count: int) -> bytes:
    """Go on behind the next `count` instructions if the frame has another tag, or none."""
    load = struct.pack("<BBhi", 0x61, 1 << 4 | 2, _TCI_OFFSET, 0)
    mask = struct.pack("<BBhi", 0x57, 2, 0, 0xFFF)
    return load + mask + struct.pack("<BBhi", 0x55, 2, count, vlan)
