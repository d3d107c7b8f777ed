"""Log lines where the switch's sockets can't be set."""

import asyncio
import threading
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from plait.agent.switch import datapath
from plait.agent.switch.datapath import SwitchSockets


@pytest.mark.parametrize(
    ("error", "warnings"),
    [(PermissionError("not ours"), 1), (ConnectionRefusedError(), 0), (ProcessLookupError(), 0)],
    ids=["forbidden", "a switch that starts again", "a switch that has just ended"],
)
def test_socket_failure_is_logged_once_and_a_missing_switch_is_none(
    error: OSError, warnings: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ovs-vswitchd.ctl").touch()
    tried = threading.Semaphore(0)

    def fails(*_: object) -> frozenset[str]:
        tried.release()
        raise error

    async def look_again_and_again() -> None:
        sockets = SwitchSockets(tmp_path)
        running = asyncio.create_task(sockets.run())
        for _ in range(3):
            sockets.use_datapath(None, is_userspace=True)
            await asyncio.to_thread(tried.acquire)
        running.cancel()

    monkeypatch.setattr(datapath, "tune", fails)
    monkeypatch.setattr(datapath, "SOCKETS_DELAY_S", 0)
    with capture_logs() as events:
        asyncio.run(look_again_and_again())

    assert len(events) == warnings
