"""A starting agent ends a GoBGP whose program was replaced. A copy of `cat` stands in for that program."""

import asyncio
import shutil
import subprocess
from unittest.mock import Mock

import pytest

from plait.features.border.daemon import Daemon
from plait.features.border.speaker import Speaker
from plait.net.processes.process_id import ProcessId


class Configuring(Exception):
    """The speaker asks for its neighbours, to start GoBGP."""


@pytest.mark.parametrize(("change", "is_kept"), [("none", True), ("updated", False), ("removed", True)])
async def test_gobgp_ends_only_if_a_new_program_can_replace_it(tmp_path, monkeypatch, change, is_kept):
    source, program = shutil.which("cat"), tmp_path / "gobgpd"
    shutil.copy(source, program)
    monkeypatch.setenv("PATH", str(tmp_path))
    driver = Mock(config=Mock(socket=tmp_path / "agent.sock"))
    daemon = Daemon(driver.config.socket)
    daemon.folder.mkdir()
    with subprocess.Popen(["cat"], executable=program, stdin=subprocess.PIPE) as child:
        ProcessId.of_child(child.pid).write(daemon.folder / "pid")
        if change != "none":
            program.unlink()
        if change == "updated":
            shutil.copy(source, program)
        neighbours, events = Mock(side_effect=Configuring), (asyncio.Event(), asyncio.Event())
        speaker = Speaker(driver, "192.0.2.1", neighbours, *events, on_sessions=Mock())
        with pytest.raises(Configuring):
            await speaker._keep_daemon()
        assert (child.poll() is None) == is_kept
