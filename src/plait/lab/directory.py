"""The directories of labs, under one lock while a lab is claimed or leftovers are removed."""

import contextlib
import fcntl
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from plait.lab.errors import LabError, missing_privileges
from plait.lab.journal import JOURNAL, Journal

DEFAULT_ROOT = Path("/run/plait-lab")
_OF_USERS = Path("/tmp")

# sun_path of unix(7) has 108 bytes with the zero; the longest of a lab is `<lab>/h250/ovs/ovsdb-server.ctl`.
_LONGEST_DIRECTORY = 107 - len("/h250/ovs/ovsdb-server.ctl")


def root() -> Path:
    """Return `$PLAIT_LAB_DIR`, or else /run/plait-lab; without root's rights, /tmp/plait-lab-UID.

    Raises LabError if another user could write the last one, because a journal names processes to kill.
    """
    if chosen := os.environ.get("PLAIT_LAB_DIR"):
        return Path(chosen)
    if not missing_privileges():
        return DEFAULT_ROOT
    own = _OF_USERS / f"plait-lab-{os.geteuid()}"
    with contextlib.suppress(FileExistsError):
        own.mkdir(mode=0o700)
    status = own.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o022:
        raise LabError(f"{own} is not this user's private folder: remove it, or set PLAIT_LAB_DIR")
    return own


def labs(folder: Path | None = None) -> list[str]:
    """Names of all labs with a record, in order; by default of those in `root()`."""
    return sorted(path.parent.name for path in (folder or root()).glob(f"*/{JOURNAL}"))


def labs_of_root() -> list[str]:
    """Return the names of root's labs, if this process keeps its own elsewhere for lack of rights."""
    return [] if os.environ.get("PLAIT_LAB_DIR") or not missing_privileges() else labs(DEFAULT_ROOT)


def claim(name: str | None) -> Path:
    """Make a new directory with a journal that this process owns; leftovers of killed labs are removed first.

    Without a name it is the first free of `lab`, `lab2`, `lab3` ... Raises LabError if the name is taken.
    """
    with _lock():
        _remove_abandoned()
        directory = root() / (name or _free_name())
        if len(os.fsencode(directory)) > _LONGEST_DIRECTORY:
            raise LabError(
                f"{directory} is too long for unix sockets below it: choose a shorter name or PLAIT_LAB_DIR"
            )
        try:
            directory.mkdir()
        except FileExistsError:
            raise LabError(
                f"lab {directory.name!r} exists already: choose another name, "
                f"or `plait lab down --name {directory.name}`"
            ) from None
        Journal(directory).begin()
        return directory


def remove(directory: Path) -> None:
    """End and remove everything that the journal of `directory` names, then the directory."""
    Journal(directory).undo()
    shutil.rmtree(directory, ignore_errors=True)


def remove_abandoned() -> None:
    """Remove the leftovers of killed labs."""
    with _lock():
        _remove_abandoned()


def _remove_abandoned() -> None:
    for left in labs():
        if Journal(root() / left).abandoned:
            remove(root() / left)


def _free_name() -> str:
    number = 1
    while (root() / (name := f"lab{number if number > 1 else ''}")).exists():
        number += 1
    return name


@contextlib.contextmanager
def _lock() -> Iterator[None]:
    root().mkdir(parents=True, exist_ok=True)
    fd = os.open(root() / ".lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)
