"""Programs of a lab.

A process writes itself into the journal of the lab before it becomes the program that was asked for: at no
moment does it run without a record.
"""

import json
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from plait.lab.errors import LabError
from plait.net.processes.process_id import ProcessId

_PREFERRED = -10
"""The nice value that ovs-ctl(8) gives the daemons of Open vSwitch."""

# Runs in /bin/sh, keeps its pid through every exec: $1 is the journal, $2 the name, the rest the command.
_RECORD_THEN_EXEC = """
start() { shift 21; STARTED=$1; }
read -r STAT </proc/$$/stat
start $STAT
printf '{"process":"%s","pid":%d,"start":%s}\\n' "$2" $$ "$STARTED" >>"$1" || exit 125
shift 2
exec "$@"
"""


@dataclass(slots=True)
class Process:
    """A running program of the lab."""

    name: str
    id: ProcessId
    _child: "subprocess.Popen[bytes] | None" = field(default=None, repr=False)

    @property
    def alive(self) -> bool:
        if self._child is not None and self._child.poll() is not None:
            return False
        return self.id.alive

    def prefer(self) -> None:
        """Give this process and its threads the processor before others, if root may do that here."""
        with suppress(PermissionError, ProcessLookupError):
            os.setpriority(os.PRIO_PGRP, self.id.pid, _PREFERRED)
        # With autogroups, that counts only within its session, and each process of a lab has one (sched(7)).
        with suppress(OSError):
            Path(f"/proc/{self.id.pid}/autogroup").write_text(str(_PREFERRED))

    def kill(self, number: signal.Signals = signal.SIGKILL, *, timeout_s: float = 20) -> None:
        """Send `number` and wait until it has ended. Raises LabError if it has not after `timeout_s`."""
        self.id.signal(number)
        if not self.id.wait_gone(timeout_s):
            raise LabError(f"{self.name} (pid {self.id.pid}) still runs {timeout_s:g} s after {number.name}")
        if self._child is not None:
            self._child.wait()


def recorded(command: Sequence[str], *, name: str, journal: Path) -> list[str]:
    """`command`, made to write itself into `journal` before it begins."""
    return ["/bin/sh", "-c", _RECORD_THEN_EXEC, "sh", str(journal), name, *command]


def spawn(
    command: Sequence[str],
    *,
    name: str,
    journal: Path,
    log: Path,
    namespace: str | None = None,
    env: Mapping[str, str] | None = None,
    inherited: tuple[int, ...] = (),
) -> Process:
    """Start `command` (in a namespace) as a session of its own, on record; its output is added to `log`.

    `inherited` are file descriptors that it keeps under their numbers. The shell's variables of `plait lab
    env` are removed: all agents would use the socket and the store of another lab.
    """
    inside = ["ip", "netns", "exec", namespace] if namespace else []
    with log.open("ab") as output:
        child = subprocess.Popen(
            recorded([*inside, *command], name=name, journal=journal),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**_without_settings(os.environ), **(env or {})},
            start_new_session=True,
            pass_fds=inherited,
        )
    # Our child keeps its pid and its line in /proc until it is waited for, even if it has ended already.
    identity = ProcessId.of_child(child.pid)
    # Its own line may still be missing; this one records it now.
    with journal.open("a") as file:
        file.write(json.dumps({"process": name, "pid": identity.pid, "start": identity.start}) + "\n")
    return Process(name, identity, child)


def _without_settings(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if not name.startswith("PLAIT_")}
