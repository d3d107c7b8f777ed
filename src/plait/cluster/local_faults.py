"""Membership faults that this host's own files reveal: an unfinished command, or a removed address.

Every command reports them, so this module has few imports.
"""

import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

UNFINISHED = "unfinished"
"""The file with the name of a command that has begun. The command locks the file while it runs."""

_REMEDIES = {
    "init": "repeat it, or undo it with 'plait cluster leave'",
    "join": "repeat it, or undo it with 'plait cluster leave'",
    "promote": "repeat it, or undo it with 'plait cluster demote'",
}
_IS_GONE = "which is no longer an address of this host"
_SET_ADDRESS = "restore that address, or run 'plait cluster set-address'"


class Fault(NamedTuple):
    """A problem, and the command that fixes it."""

    problem: str
    remedy: str


class Busy(Exception):
    """Another command is changing this host's membership."""


def faults(folder: Path) -> Iterator[Fault]:
    """Yield the faults of the host whose files are in `folder`; none while a command changes them."""
    try:
        command = unfinished(folder)
    except Busy:
        return
    if fault := clone_fault(folder):
        yield fault
        return
    if command:
        remedy = _REMEDIES.get(command, "repeat it")
        yield Fault(f"'plait cluster {command}' has not finished on this host", remedy)
    address, chosen = etcd_address(folder), _text(folder / "cluster.toml")
    if not chosen:
        return
    named = re.search('^underlay_address = "(.+)"$', chosen, re.M)
    if address and not _is_local(address):
        yield Fault(f"this manager's etcd listens at {address}, {_IS_GONE}", _SET_ADDRESS)
    elif named and not _is_local(named[1]):
        yield Fault(f"this host has joined with --address {named[1]}, {_IS_GONE}", _SET_ADDRESS)
    elif address and not command and not re.search(rf"[/,]\[?{re.escape(address)}\]?:", chosen):
        yield Fault(
            "this host has a manager's keys, but its etcd is not a member of the cluster",
            "run 'plait cluster demote', or 'plait cluster promote TOKEN'",
        )


def clone_fault(folder: Path) -> Fault | None:
    """Return the fault of a member whose disk is now in another machine."""
    if not os.path.exists(folder / "pki/machine"):
        return None
    from plait.cluster import machine

    if (original := machine.original(folder)) is None:
        return None
    return Fault(
        f"this machine has the disk of the host at {original}, so its agent waits",
        "make it a new host with 'plait cluster join TOKEN --name NEW', or if it replaces that machine, run "
        "'plait cluster set-address'",
    )


def unfinished(folder: Path) -> str:
    """Return the command that has failed or was interrupted; "" if there is none. Raises Busy."""
    with suppress(OSError), (folder / UNFINISHED).open(errors="replace") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Busy from None
        return file.read().strip() or "join"
    if os.path.exists(folder / "pki/recovering"):
        return "recover"
    # Earlier versions wrote no such file, and another command may have removed it since.
    has_etcd, is_member = (os.path.exists(folder / each) for each in ("etcd.env", "cluster.toml"))
    if is_member:
        return "promote" if os.path.exists(folder / "pki/ca.key") and not has_etcd else ""
    return "init" if has_etcd else ""


def etcd_address(folder: Path) -> str | None:
    """Return the address at which this manager's etcd listens; None on other hosts."""
    found = re.search(r"^ETCD_ADVERTISE_CLIENT_URLS=https://(.+):\d+$", _text(folder / "etcd.env"), re.M)
    return found[1].strip("[]") if found else None


@contextmanager
def running(folder: Path, command: str) -> Iterator[None]:
    """Record `command` as unfinished until the block succeeds, or fails without having changed a file.

    Raises Busy, OSError.
    """
    folder.mkdir(parents=True, exist_ok=True)
    marker = folder / UNFINISHED
    with marker.open("ab+", buffering=0) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Busy from None
        marker.chmod(0o644)
        former, before = marker.read_bytes(), _versions(folder)
        try:
            file.truncate(0)
            file.write(command.encode())
            yield
        except BaseException:
            if _versions(folder) == before:
                file.truncate(0)
                file.write(former)
                if not former:
                    marker.unlink()
            raise
        marker.unlink()


def _versions(folder: Path) -> dict[Path, int]:
    """Return the inode of each file, which changes with each write because files are replaced."""
    return {each: each.lstat().st_ino for each in folder.rglob("*") if not each.is_dir()}


def _is_local(address: str) -> bool:
    from plait.net.netlink import device_with_address

    try:
        return device_with_address(address) is not None
    except (OSError, ValueError):
        return True  # Without evidence, no fault is reported.


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""
