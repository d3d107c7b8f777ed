"""Membership faults that this host's own files reveal: an unfinished command, or a removed address.

Every command reports them, so this module has few imports.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from plait.cluster import membership
from plait.cluster.membership import UNFINISHED, Membership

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
    if _is_busy(folder):
        return
    if fault := clone_fault(folder):
        yield fault
    else:
        yield from faults_of(membership.read(folder), _is_local)


def faults_of(member: Membership, is_local: Callable[[str], bool]) -> Iterator[Fault]:
    """Yield the faults of a state. `is_local` returns whether this host has an address."""
    if command := member.unfinished:
        remedy = _REMEDIES.get(command, "repeat it")
        yield Fault(f"'plait cluster {command}' has not finished on this host", remedy)
    if not member.options:
        return
    discovered = [address for address in member.etcd_addresses if address not in member.named_addresses]
    needed = member.etcd.bound if member.etcd and member.etcd.bound else discovered[:1]
    if gone := [address for address in needed if not is_local(address)]:
        yield Fault(f"this manager's etcd listens at {gone[0]}, {_IS_GONE}", _SET_ADDRESS)
    elif (named := member.underlay_address) and not is_local(named):
        yield Fault(f"this host has joined with --address {named}, {_IS_GONE}", _SET_ADDRESS)
    elif member.etcd_addresses and not command and not member.is_voter:
        yield Fault(
            "this host has a manager's keys, but its etcd is not a member of the cluster",
            "run 'plait cluster demote', or 'plait cluster promote TOKEN'",
        )


def clone_fault(folder: Path) -> Fault | None:
    """Return the fault of a member whose disk is now in another machine."""
    if not os.path.exists(folder / "pki/machine"):
        return None
    from plait.cluster.machine import machine

    if (original := machine.original(folder)) is None:
        return None
    return Fault(
        f"this machine has the disk of the host at {original}, so its agent waits",
        "make it a new host with 'plait cluster join TOKEN --name NEW', or if it replaces that machine, run "
        "'plait cluster set-address'",
    )


def unfinished(folder: Path) -> str:
    """Return the command that has failed or was interrupted; "" if there is none. Raises Busy."""
    if _is_busy(folder):
        raise Busy
    return membership.read(folder).unfinished


def _is_busy(folder: Path) -> bool:
    with suppress(OSError), (folder / UNFINISHED).open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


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
        former, before = marker.read_bytes(), _inodes(folder)
        try:
            file.truncate(0)
            file.write(command.encode())
            yield
        except BaseException:
            if _inodes(folder) == before:
                file.truncate(0)
                file.write(former)
                if not former:
                    marker.unlink()
            raise
        marker.unlink()


def _inodes(folder: Path) -> dict[Path, int]:
    """Return the inode of each file, which changes with each write because files are replaced."""
    return {path: path.lstat().st_ino for path in folder.rglob("*") if not path.is_dir()}


def _is_local(address: str) -> bool:
    from plait.net.ip.netlink import device_with_address

    try:
        return device_with_address(address) is not None
    except (OSError, ValueError):
        return True  # Without evidence, no fault is reported.
