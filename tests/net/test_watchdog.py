"""The watchdog with real processes, at a faster pace."""

import asyncio
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from time import time

import pytest

from plait.features.encryption.contacts import Relays
from plait.model.health.faults import Fault
from plait.net.processes import watchdog
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import Helper, Watchdog, ask_at
from plait.runtime import hangs

SERVER = """
import socket, sys, threading
listener, lock = socket.create_server(sys.argv[1], family=socket.AF_UNIX), threading.Lock()
print(flush=True)
while client := listener.accept()[0]:
    if client.recv(8) == b"deadlock":
        with lock, lock:
            pass
    client.close()
"""


@pytest.fixture
def server(tmp_path: Path, monkeypatch) -> Iterator[subprocess.Popen]:
    monkeypatch.setattr(watchdog, "ASKS_EVERY_S", 0.01)
    monkeypatch.setattr(hangs, "SAMPLE_EVERY_S", 0.02)
    monkeypatch.setattr(hangs, "HANGS_AFTER_S", 0.5)
    with subprocess.Popen([sys.executable, "-c", SERVER, tmp_path / "s"], stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        yield child
        child.kill()


async def first_report(helper: Helper, *, replaced_at: tuple[float, ...] = ()) -> list[str]:
    reports: asyncio.Queue[tuple[Fault, ...]] = asyncio.Queue()
    watching = Watchdog(lambda: [helper], lambda *faults: reports.put_nowait(faults))
    for at in replaced_at:
        watching.note_replaced(f"one of {at:.0f}", at)
    task = asyncio.create_task(watching.run())
    try:
        return [fault.text for fault in await asyncio.wait_for(reports.get(), 60)]
    finally:
        task.cancel()


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_a_helper_that_hangs_is_killed_and_reported(server, tmp_path: Path, is_stopped: bool) -> None:
    if is_stopped:
        server.send_signal(signal.SIGSTOP)
    ask = partial(ask_at, tmp_path / "s", b"hello" if is_stopped else b"deadlock")
    (text,) = await first_report(Helper("the server", ask, partial(ProcessId.of, server.pid)))
    assert text.startswith("the server hung, and was killed at 20")
    assert server.wait(60) == -signal.SIGKILL


@pytest.mark.parametrize("name", ["s", "missing"])
async def test_an_answer_or_a_refusal_is_no_hang(server, tmp_path: Path, name: str) -> None:
    helper = Helper(
        "the server", partial(ask_at, tmp_path / name, b"hello"), partial(ProcessId.of, server.pid)
    )
    assert await watchdog._hung(helper) is None


async def test_a_helper_that_cannot_be_killed_is_a_problem(server, tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(signal, "pidfd_send_signal", refuse)
    helper = Helper("it", partial(ask_at, tmp_path / "s", b"deadlock"), partial(ProcessId.of, server.pid))
    (text,) = await first_report(helper)
    assert text == f"it hangs, and can't be killed (Operation not permitted): kill process {server.pid}"


async def test_a_notice_ends_after_an_hour() -> None:
    helper, now = Helper("it", partial(asyncio.sleep, 0), lambda: None), time()
    (text,) = await first_report(helper, replaced_at=(now - 3700, now - 60))
    assert text.startswith(f"one of {now - 60:.0f} hung")


def test_a_process_that_wants_a_cpu_is_busy_and_a_dead_one_has_no_sample() -> None:
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as child:
        process = ProcessId.of_child(child.pid)
        activity = process.activity()
        child.kill()
    assert activity is not None
    assert activity.is_busy
    assert process.activity() is None


async def test_a_mesh_relay_is_silent_only_while_it_leaves_packets_unread(tmp_path: Path) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as entrance:
        entrance.bind(("127.0.0.1", 0))
        (tmp_path / f"relay-{entrance.getsockname()[1]}").touch()
        (helper,) = Relays(tmp_path).helpers()
        await asyncio.wait_for(helper.ask(), 60)
        for _ in range(2):
            entrance.sendto(b"packet", entrance.getsockname())
        assert select.select([entrance], [], [], 60)[0]
        asking = asyncio.create_task(helper.ask())
        assert not (await asyncio.wait([asking], timeout=hangs.SAMPLE_EVERY_S / 2))[0]
        entrance.recv(10)
        await asyncio.wait_for(asking, 60)
