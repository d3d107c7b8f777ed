"""Where a command of `plait lab` runs: as it is if it has root's rights, or else in a user namespace."""

import os
import re
from pathlib import Path

from plait.lab import directory, user_namespace
from plait.lab.errors import LabError, missing_privileges, missing_programs
from plait.lab.lab import Lab, uses_kernel_datapath

_PRIVILEGED = "start this container with --privileged"
_LEAVE = "run this command outside of `plait lab exec`"
_STATUS = Path("/proc/self/status")
_CAPABILITIES = 1 << 12 | 1 << 21  # CAP_NET_ADMIN and CAP_SYS_ADMIN of capabilities(7)


def remedy() -> str:
    """Return how this user gets root's rights."""
    if os.geteuid() != 0:
        return "run it as root" if _root_has_capabilities() else f"{_PRIVILEGED}, and run it as root"
    if user_namespace.is_inside():
        return user_namespace.outer_remedy()
    return _PRIVILEGED if missing_privileges() else "run 'modprobe tun', or " + _PRIVILEGED


def _root_has_capabilities() -> bool:
    """Return whether the bounding set, which a container limits for all its users, allows a lab."""
    (bounding,) = re.findall(r"CapBnd:\s*(\w+)", _STATUS.read_text())
    return int(bounding, 16) & _CAPABILITIES == _CAPABILITIES


def obstacle(*programs: str) -> str:
    """Return why this process can't create a lab, not even in a user namespace, with the remedy; or "".

    `programs` must be installed in addition to those of every lab.
    """
    if missing_privileges():
        user_namespace.use_unpacked_programs()
        reason = user_namespace.obstacle()
    else:
        reason = "" if uses_kernel_datapath() else user_namespace.missing_tun()
    return f"{reason}: {remedy()}" if reason else missing_programs(*programs)


def acquire() -> None:
    """Return if this process may create a lab; otherwise run its command again in a new user namespace.

    Raises LabError if that is not possible either.
    """
    if user_namespace.is_inside() and not user_namespace.is_new():
        # Removing a lab ends all processes of its user namespace, so two labs can't share one.
        raise LabError(f"a lab without root can't contain another lab: {_LEAVE}")
    if reason := obstacle():
        raise LabError(f"no lab can run here, because {reason}")
    if missing_privileges():
        directory.remove_abandoned()  # The new user namespace can't see into theirs.
        user_namespace.run_again_in_new(directory.root(), remedy())


def enter(lab: Lab) -> None:
    """Return if this process may change the lab; otherwise run its command again in the lab's user namespace.

    Raises LabError if it lacks the rights, or if that namespace has ended.
    """
    if lab.journal.is_rootless:
        if (keeper := lab.journal.process(user_namespace.KEEPER)) is None:
            raise LabError(f"lab {lab.name!r} has ended: remove it with `plait lab down --name {lab.name}`")
        if not user_namespace.is_inside():
            user_namespace.use_unpacked_programs()
            lab.close()
            user_namespace.run_again_beside(keeper.id, directory.root(), remedy())
        if not user_namespace.is_beside(keeper.id):
            raise LabError(f"lab {lab.name!r} can't be reached from inside another lab: {_LEAVE}")
    elif missing_privileges():
        raise LabError(f"lab {lab.name!r} belongs to root: {remedy()}")
    if reason := missing_programs():
        raise LabError(reason)


def require_root(what: str) -> None:
    """Raise LabError unless this process has root's rights outside of a user namespace."""
    if missing_privileges() or user_namespace.is_inside():
        raise LabError(f"{what} needs real root, which a user namespace does not give: {remedy()}")


def refuse_lab_of_root(name: str | None) -> None:
    """Raise LabError if a command without root's rights can only mean a lab of root."""
    own, of_root = directory.labs(), directory.labs_of_root()
    if meant := [each for each in of_root if (each == name and name not in own) or not (name or own)]:
        raise LabError(f"lab {meant[0]!r} belongs to root: {remedy()}")
