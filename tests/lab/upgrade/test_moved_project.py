"""A project that an earlier release has moved and split runs on, and gets the guard without a command."""

import os
import signal
from unittest.mock import patch

import pytest
from tests.earlier import unpack
from tests.lab.conftest import lab_name
from tests.lab.reference.folders import NOTES, Folder

from plait.lab.engine import start_engines
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

RELEASE = "b61fbb31"


@pytest.fixture
def lab():
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        yield lab


@pytest.fixture
def folders(lab, tmp_path):
    with patch.dict(os.environ, PYTHONPATH=str(unpack(RELEASE, tmp_path))):
        lab.start_agents(docker=True, timeout_s=120)
        engines = start_engines(lab.hosts.values())
        h1, h2 = (Folder(engine, tmp_path / name / "notes") for name, engine in engines.items())
        h1.run(plait_command(), "host-uplink", "enable")
        for folder, services in ((h1, ["db"]), (h2, ["app", "sidecar"])):
            folder.write(NOTES)
            folder.move(*services)
    h1.engine.docker("exec", "notes-db-1", "sh", "-c", "echo kept >/data/note")
    return h1, h2


def test_a_split_project_is_guarded_after_the_upgrade_and_deploys_and_moves_back(lab, folders):
    h1, h2 = folders
    before = h1.running(), h2.running()
    for host in ("h2", "h1"):
        lab.host(host).kill_agent(signal.SIGTERM)
        lab.start_agents(docker=True, timeout_s=120)
        wait_until(h2.placement, "the agent has stored the application", timeout_s=60, every_s=1)
        assert h2.placement() == {"app": ["h2"], "db": ["h1"], "sidecar": ["h2"]}
    for folder in folders:
        folder.compose("up", "-d")
    assert ((h1.running(), h2.running()), h2.note()) == (before, "kept")

    h1.write({".env": NOTES[".env"]})
    (h1.path / "compose.plait.yaml").unlink()
    h1.move()
    assert (h1.running(), h2.note()) == (before[0], "kept")

    # Compose 2.31 and newer remove the network at the first `up`, and older ones at `down`.
    for _ in range(2):
        assert "belongs to h1" in h2.compose("--file=compose.yaml", "up", "-d", code=1)
        assert h2.engine.ask("GET", "/containers/notes-db-1/json")["State"]["StartedAt"].startswith("0001")
        h2.compose("up", "-d")
        assert (h2.drivers(), h2.note()) == ({"plait"}, "kept")
        h2.compose("--file=compose.yaml", "down")
    for folder in (h2, h1):
        folder.move("--undo")
        assert (folder.files(), "plait" in folder.drivers()) == (NOTES, False)
    assert (h1.note(), h2.running(), h1.placement()) == ("kept", {}, {})
