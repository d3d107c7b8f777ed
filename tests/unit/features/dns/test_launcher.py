"""Resolvers that start late, or do not end: there is one at a time."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from plait.features.dns.launcher import NoResolver, ResolverLauncher, pid_file_of
from plait.net.processes.process_id import ProcessId

LATE = """
import os, pathlib, signal, socket, sys, time
signal.alarm(120)
path, folder = sys.argv[1], pathlib.Path(sys.argv[2])
with (folder / "started").open("a") as started:
    started.write(f"{os.getpid()}\\n")
while not (folder / "go").exists():
    time.sleep(0.01)
listener = socket.socket(socket.AF_UNIX)
listener.bind(path)
listener.listen()
listener.accept()[0].recv(1)
"""
"""Listens once it may, and ends with its first connection, or when its test has failed."""


def launching(folder: Path) -> ResolverLauncher:
    command = (sys.executable, "-c", LATE, str(folder / "sock"), str(folder))
    return ResolverLauncher(folder / "sock", command, patience_s=0.1, ends_within_s=0.1)


def started(folder: Path) -> list[int]:
    """The processes that ran."""
    path = folder / "started"
    return [int(line) for line in path.read_text().splitlines()] if path.exists() else []


async def connected(one: ResolverLauncher) -> None:
    """Wait until it answers; it ends then."""
    async with asyncio.timeout(60):
        while True:
            with suppress(NoResolver):
                _, writer = await one.connect()
                writer.close()
                return


async def test_a_resolver_that_starts_late_gets_no_second_one_beside_it(tmp_path: Path) -> None:
    one = launching(tmp_path)
    with pytest.raises(NoResolver, match="does not answer after"):
        await one.connect()
    while not started(tmp_path):
        with pytest.raises(NoResolver, match="waiting for it"):
            await one.connect()
    (tmp_path / "go").touch()
    await connected(one)
    assert len(started(tmp_path)) == 1


async def test_the_watchdog_finds_a_resolver_that_hangs_at_its_start(tmp_path: Path) -> None:
    one = launching(tmp_path)
    while not started(tmp_path):
        with pytest.raises(NoResolver, match="waiting for it"):
            await one.connect()
    process = one.process()
    assert process is not None
    assert started(tmp_path) == [process.pid]
    process.signal(signal.SIGKILL)
    assert process.wait_gone(60)
    (tmp_path / "go").touch()
    await connected(one)
    assert len(started(tmp_path)) == 2


async def test_a_resolver_that_does_not_end_is_killed_before_the_next_one(tmp_path: Path) -> None:
    """Such as one of an earlier version, which waits for its clients."""
    (tmp_path / "go").touch()
    with subprocess.Popen(["sleep", "600"]) as left:
        pid_file_of(tmp_path / "sock").write_text("{0.pid} {0.start}".format(ProcessId.of_child(left.pid)))
        await connected(launching(tmp_path))
        assert left.wait(10) == -signal.SIGKILL


async def test_a_number_that_another_process_has_now_is_let_be(tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    own = ProcessId.of_child(os.getpid())
    pid_file_of(tmp_path / "sock").write_text(f"{own.pid} {own.start - 1}")
    await connected(launching(tmp_path))
