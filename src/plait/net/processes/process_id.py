"""A process identified by pid *and* start time, so that a reused pid is never mistaken for it."""

import os
import select
import signal
from dataclasses import dataclass
from pathlib import Path

from plait.net.disk.files import write_secret
from plait.runtime.hangs import Activity


@dataclass(frozen=True, slots=True)
class ProcessId:
    """A pid and when it began, in clock ticks since boot (proc(5), /proc/pid/stat field 22)."""

    pid: int
    start: int

    @classmethod
    def of(cls, pid: int) -> "ProcessId | None":
        """The process that has `pid` now; None if there is none, or if it is a zombie."""
        fields = _stat(pid)
        return None if not fields or fields[0] in (b"Z", b"X") else cls(pid, int(fields[19]))

    @classmethod
    def of_child(cls, pid: int) -> "ProcessId":
        """A child of ours that was not waited for: it keeps its pid, also if it has ended."""
        return cls(pid, int(_stat(pid)[19]))

    @classmethod
    def read(cls, file: Path) -> "ProcessId | None":
        """Return the process that `write` has recorded; None if the file is missing or damaged."""
        try:
            pid, start = map(int, file.read_text().split()[:2])
        except (OSError, ValueError):
            return None
        return cls(pid, start)

    def write(self, file: Path, *details: str) -> None:
        """Record the process in a file, followed by `details`. Raises OSError."""
        write_secret(file, " ".join([str(self.pid), str(self.start), *details]).encode())

    @property
    def alive(self) -> bool:
        return ProcessId.of(self.pid) == self

    def activity(self) -> Activity | None:
        """Return a sample of the process; None if it has ended."""
        states = {
            state for task in Path(f"/proc/{self.pid}/task").glob("*") for state in _stat(int(task.name))[:1]
        }
        if not (fields := _stat(self.pid)) or not self.alive:
            return None
        cpu_s = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        return Activity(is_busy=not states.isdisjoint((b"R", b"D")), cpu_s=cpu_s)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if it is still the same process."""
        fd = self._open()
        if fd is not None:
            try:
                signal.pidfd_send_signal(fd, number)
            except ProcessLookupError:
                pass
            finally:
                os.close(fd)

    def wait_gone(self, timeout_s: float) -> bool:
        """True once it has ended; works for any process, not only our children (pidfd_open(2))."""
        fd = self._open()
        if fd is None:
            return True
        try:
            poll = select.poll()
            poll.register(fd, select.POLLIN)
            return bool(poll.poll(timeout_s * 1000))
        finally:
            os.close(fd)

    def _open(self) -> int | None:
        """A pidfd of this process; its start time is compared once the pid can't change hands.

        It has not ended with its first thread: others may still hold its files, and their locks.
        """
        try:
            fd = os.pidfd_open(self.pid)
        except ProcessLookupError:
            return None
        if (fields := _stat(self.pid)) and int(fields[19]) == self.start:
            return fd
        os.close(fd)
        return None


def _stat(pid: int) -> list[bytes]:
    """The fields of /proc/pid/stat from the state on; none if there is no such process."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []
