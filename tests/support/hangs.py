"""Helper processes that hang, and the check that their agent replaces them."""

import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE, Popen
from time import monotonic
from uuid import uuid4

import pytest

from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.processes.process_id import ProcessId

HEALS_WITHIN_S = 120
_CGROUPS = Path("/sys/fs/cgroup")


@contextmanager
def stopped(processes: Iterable[ProcessId]) -> Iterator[None]:
    for process in (processes := list(processes)):
        process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.signal(signal.SIGCONT)


@contextmanager
def _cgroup(root: Path, pids: Iterable[int], settings: dict[str, str]) -> Iterator[None]:
    try:
        (group := root / f"plait-test-{uuid4().hex[:8]}").mkdir()
    except OSError as error:
        pytest.skip(f"no cgroup can be created: {error}")
    try:
        if not all((group / name).exists() for name in settings):
            pytest.skip(f"{root} lacks {', '.join(settings)}")
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
        for name, value in settings.items():
            (group / name).write_text(value)
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (root / "cgroup.procs").write_text(member)
        group.rmdir()


def asleep(processes: Iterable[ProcessId]) -> AbstractContextManager[None]:
    """All threads sleep, as in a deadlock. Source: the kernel's cgroup-v2.rst."""
    root = _CGROUPS / "unified" if (_CGROUPS / "unified").exists() else _CGROUPS
    return _cgroup(root, (each.pid for each in processes), {"cgroup.freeze": "1"})


@contextmanager
def crowded(processes: Iterable[ProcessId]) -> Iterator[None]:
    """They share 2 % of a core with 20 busy loops, which spares the rest of the machine."""
    root, quota = _CGROUPS / "cpu", {"cpu.cfs_quota_us": "2000"}
    if not root.exists():
        root, quota = _CGROUPS, {"cpu.max": "2000"}
    with ExitStack() as stack:
        loop = "sh", "-c", "read go && while :; do :; done"
        loops = [stack.enter_context(Popen(loop, stdin=PIPE, bufsize=0)) for _ in range(20)]
        with _cgroup(root, [each.pid for each in processes] + [each.pid for each in loops], quota):
            try:
                for each in loops:
                    assert each.stdin is not None
                    each.stdin.write(b"\n")
                yield
            finally:
                for each in loops:
                    each.kill()
                for each in loops:
                    each.wait()


def notices(lab: Lab, host: LabHost) -> str:
    health = lab.frontend.run(lambda intent: intent.hosts.get(host.name)).health
    return "" if health is None else "\n".join(notice.text for notice in health.notices)


def assert_replaced(
    lab: Lab, host: LabHost, helpers: dict[str, ProcessId], *traffic: Callable[[], object]
) -> None:
    """The helpers end, all `traffic` passes again in time, and the log and the status have their names."""
    began = monotonic()
    wait_until(
        lambda: not any(each.alive for each in helpers.values()) and all(passes() for passes in traffic),
        f"{', '.join(helpers)} are replaced",
        timeout_s=HEALS_WITHIN_S,
        every_s=0.5,
    )
    print(f"{', '.join(helpers)}: traffic is back after {monotonic() - began:.0f} s")
    wait_until(
        lambda: all(f"{name} hung" in notices(lab, host) for name in helpers),
        "the status has them",
        timeout_s=60,
    )
    assert host.agent_log.read_text().count("helper hung") >= len(helpers)
