"""Waiting for a condition of the outside world, with a bound and a reason."""

import os
import time
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from plait.lab.errors import LabError
from plait.lab.processes import Process

T = TypeVar("T")


class WaitedInVain(LabError):
    """The condition did not become true in time."""


def wait_until(
    condition: Callable[[], T],
    what: str,
    *,
    timeout_s: float = 20,
    every_s: float | None = None,
    of: Iterable[Process] = (),
    state: Callable[[], Hashable] = lambda: None,
) -> T:
    """Return the first true value of `condition`. Raises WaitedInVain naming `what` after `timeout_s`.

    A busy machine makes a wait longer, but does not end it. The timeout leaves out the time that the
    processes `of` and their children wait for a processor, and starts again when `state` returns a new value.

    Without `every_s` the condition is evaluated ever less often, since most start a program. The return is
    late by a twentieth of the time at most.
    """
    began = time.monotonic()
    sessions = {process.id.pid for process in of}  # Each process of a lab leads a session.
    states = {state()}
    deadline, queued_before = began + timeout_s, _queued_s(sessions)
    while not (value := condition()):
        now = time.monotonic()
        if (current := state()) not in states:
            states.add(current)
            deadline, queued_before = now + timeout_s, _queued_s(sessions)
        if now > deadline and now > deadline + longest_increase(queued_before, _queued_s(sessions)):
            raise WaitedInVain(f"waited {timeout_s:g} s in vain: {what}")
        time.sleep(max(0.005, (now - began) / 20) if every_s is None else every_s)
    return value


def _queued_s(sessions: set[int]) -> dict[Path, float]:
    queued = {}
    for process in Path("/proc").glob("[0-9]*") if sessions else ():
        with suppress(OSError):  # The process may end at any time.
            if os.getsid(int(process.name)) in sessions:
                queued.update(queued_s_by_thread(int(process.name)))
    return queued


def queued_s_by_thread(pid: int) -> dict[Path, float]:
    """Return how long each thread of a process has waited for a processor.

    Source: Linux's Documentation/scheduler/sched-stats.rst.
    """
    queued = {}
    with suppress(OSError):  # The process may end at any time, and a kernel may lack the file.
        for thread in Path(f"/proc/{pid}/task").iterdir():
            queued[thread] = int((thread / "schedstat").read_text().split()[1]) / 1e9
    return queued


def longest_increase(before: dict[Path, float], after: dict[Path, float]) -> float:
    return max((queued_s - before.get(thread, 0) for thread, queued_s in after.items()), default=0)
