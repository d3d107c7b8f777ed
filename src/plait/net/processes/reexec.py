"""Processes that outlive the agent load updated code by execve(2), which keeps their pid and sockets.

    the agent starts --renew--> SIGHUP --reexec--> the same command line --inherited_state--> it continues

Packets and new connections wait in the sockets meanwhile. A process of a release without this handler ends at
the signal, and is replaced like one that has crashed. So is a process that can't read the state, which the
previous release may have written, and one whose Plait is in another folder than the agent's.
"""

import json
import os
import re
import signal
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Any, NoReturn

from plait.runtime import own_modules

SIGNAL = signal.SIGHUP
_STATE_VARIABLE = "PLAIT_STATE_DESCRIPTOR"
_OBEYS_WITHIN_S = 5.0
_DELETED_LIBRARY = re.compile(rb"\.so\b[^/\n]* \(deleted\)$", re.MULTILINE)


def is_outdated(pid: int) -> bool:
    """Return whether the program or a library of a process was replaced or removed. Source: proc(5).

    Raises OSError if the process is ending, or is another user's.
    """
    is_deleted = os.readlink(f"/proc/{pid}/exe").endswith(" (deleted)")
    return is_deleted or _DELETED_LIBRARY.search(Path(f"/proc/{pid}/maps").read_bytes()) is not None


def environment_of(pid: int) -> dict[str, str]:
    """Return the variables with which a process has started its program. Raises OSError."""
    entries = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
    variables = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    if not variables:
        raise ProcessLookupError(f"process {pid} is ending, or is in execve")
    return variables


def _is_current(pid: int) -> bool:
    return own_modules.has_current_code(environment_of(pid)) and not is_outdated(pid)


def renew(pid_file: Path) -> None:
    """Have the recorded process run its program again if Plait, Python or a library was replaced.

    Blocks until the process obeys or ends.
    """
    from plait.net.processes.process_id import (
        ProcessId,  # Only the agent needs it, and it costs a process 2 MB.
    )

    process = ProcessId.read(pid_file)
    try:
        if process is None or not process.alive or _is_current(process.pid):
            return
        would_find_this_code = own_modules.finds_this_folder(environment_of(process.pid))
    except OSError:
        return
    process.signal(SIGNAL if would_find_this_code else signal.SIGTERM)
    until = monotonic() + _OBEYS_WITHIN_S
    while not process.wait_gone(0.01) and monotonic() < until:
        with suppress(OSError):
            if _is_current(process.pid):
                return


def reexec(state: object, descriptors: Iterable[int]) -> NoReturn:
    """Run this process's command line again, with a state that JSON can hold, and with these open files."""
    try:
        with open(os.memfd_create("state"), "w+") as file:
            json.dump(state, file)
            file.seek(0)
            for descriptor in (file.fileno(), *descriptors):
                os.set_inheritable(descriptor, True)
            variables = own_modules.environment() | {_STATE_VARIABLE: str(file.fileno())}
            os.execve(sys.executable, sys.orig_argv, variables)
    except OSError as error:
        sys.exit(f"{sys.executable} can't be run again ({error.strerror}): the agent starts a new process")


def inherited_state() -> Any:
    """Return the state that was given to `reexec`; None in a new process."""
    if (descriptor := os.environ.pop(_STATE_VARIABLE, None)) is None:
        return None
    with open(int(descriptor)) as file:
        return json.load(file)


def inherited_socket(descriptor: int) -> socket.socket:
    """Return the socket of an inherited descriptor. It does not block."""
    inherited = socket.socket(fileno=descriptor)
    inherited.setblocking(False)
    return inherited
