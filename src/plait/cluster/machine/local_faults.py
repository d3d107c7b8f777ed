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
ANY_ADDRESS = "0.0.0.0"
"""With this address, a program in Go listens in both IP versions."""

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
    addresses, chosen = etcd_addresses(folder), _read_or_empty(folder / "cluster.toml")
    if not chosen:
        return
    named = re.search('^underlay_address = "(.+)"$', chosen, re.M)
    of_nat = "".join(re.findall("^advertised_addresses = .*", chosen, re.M))
    needed = etcd_bound(folder) or [address for address in addresses if f'"{address}"' not in of_nat][:1]
    is_voter = any(re.search(rf"[/,]\[?{re.escape(address)}\]?:", chosen) for address in addresses)
    if gone := [address for address in needed if not _is_local(address)]:
        yield Fault(f"this manager's etcd listens at {gone[0]}, {_IS_GONE}", _SET_ADDRESS)
    elif named and not _is_local(named[1]):
        yield Fault(f"this host has joined with --address {named[1]}, {_IS_GONE}", _SET_ADDRESS)
    elif addresses and not command and not is_voter:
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
    with suppress(OSError), (folder / UNFINISHED).open(errors="replace") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Busy from None
        return file.read().strip() or "join"
    if os.path.exists(folder / "pki/recovering"):
        return "recover"
    # Earlier versions wrote no such file, and another command may have removed it since.
    has_etcd, is_member = (os.path.exists(folder / name) for name in ("etcd.env", "cluster.toml"))
    if is_member:
        return "promote" if os.path.exists(folder / "pki/ca.key") and not has_etcd else ""
    return "init" if has_etcd else ""


def is_leaving(folder: Path) -> bool:
    """Whether `plait cluster leave` has begun on this host."""
    return _read_or_empty(folder / UNFINISHED) == "leave"


def etcd_address(folder: Path) -> str | None:
    """Return the first address of this manager's etcd; None on other hosts."""
    return next(iter(etcd_addresses(folder)), None)


def etcd_addresses(folder: Path) -> tuple[str, ...]:
    """Return all addresses that this host's etcd advertises."""
    return _addresses_in(folder, "ADVERTISE_CLIENT_URLS")


def etcd_bound(folder: Path) -> tuple[str, ...]:
    """Return the addresses that this host's etcd binds; none if it listens at any."""
    return tuple(address for address in _addresses_in(folder, "LISTEN_PEER_URLS") if address != ANY_ADDRESS)


def _addresses_in(folder: Path, setting: str) -> tuple[str, ...]:
    urls = "".join(re.findall(f"^ETCD_{setting}=(.*)", _read_or_empty(folder / "etcd.env"), re.M))
    return tuple(host.strip("[]") for host in re.findall(r"https://([^,]+):\d+", urls))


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
    from plait.net.netlink import device_with_address

    try:
        return device_with_address(address) is not None
    except (OSError, ValueError):
        return True  # Without evidence, no fault is reported.


def _read_or_empty(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""
