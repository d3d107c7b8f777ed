"""Processes that outlive the agent load updated libraries by execve(2), which keeps their pid and sockets.

    the agent starts --renew--> SIGHUP --reexec--> the same command line --inherited_state--> it continues

Packets and new connections wait in the sockets meanwhile. A process of a release without this handler ends at
the signal, and is replaced like one that has crashed. So is a process that can't read the state, which the
previous release may have written.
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


def renew(pid_file: Path) -> None:
    """Have the recorded process run its program again if it is outdated; block until it obeys or ends."""
    from plait.net.process_id import ProcessId  # Only the agent needs it, and it costs a process 2 MB.

    process = ProcessId.read(pid_file)
    try:
        if process is None or not process.alive or not is_outdated(process.pid):
            return
    except OSError:
        return
    process.signal(SIGNAL)
    until = monotonic() + _OBEYS_WITHIN_S
    while not process.wait_gone(0.01) and monotonic() < until:
        with suppress(OSError):
            if not is_outdated(process.pid):
                return


def reexec(state: object, descriptors: Iterable[int]) -> NoReturn:
    """Run this process's command line again, with a state that JSON can hold, and with these open files."""
    try:
        with open(os.memfd_create("state"), "w+") as file:
            json.dump(state, file)
            file.seek(0)
            for descriptor in (file.fileno(), *descriptors):
                os.set_inheritable(descriptor, True)
            os.execve(sys.executable, sys.orig_argv, {**os.environ, _STATE_VARIABLE: str(file.fileno())})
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
