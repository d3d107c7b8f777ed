"""The agent finds its host's dockerd, and reads that process's files."""

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.net.conftest import wait_for
from tests.support.privileges import skip_unless_privileged

from plait.docker.containers.roster import Roster
from plait.net.docker import dockerd


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a stand-in for dockerd in new namespaces. It has another name, or other tests would find it."""
    skip_unless_privileged()
    program, started = shutil.copy("/bin/cat", tmp_path / "stand-in"), []
    monkeypatch.setattr(dockerd, "_processes", lambda: started)
    monkeypatch.setattr(dockerd, "_COMM", b"stand-in\n")

    def start(namespace: str, script: str = "true") -> Path:
        command = "unshare", namespace, "sh", "-ec", f"{script}; exec {program}"
        process = Path(f"/proc/{stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE)).pid}")
        wait_for(lambda: (process / "comm").read_text() == "stand-in\n", "the start")
        started.append(process)
        return process

    with ExitStack() as stack:
        yield start


def test_a_rootless_dockerd_in_the_host_s_network_is_not_the_host_s(start):
    start("--user")
    assert dockerd.of_host() is None
    own = start("--mount")
    assert dockerd.of_host().process == own


def test_a_starting_container_is_known_although_docker_s_data_is_hidden_from_the_agent(start, tmp_path):
    (home := tmp_path / "home").mkdir()
    files, sandbox, container = home / "docker/network/files", "a" * 64, "b" * 64
    record = f'{{"ID":"{sandbox}","Cid":"{container}"}}'
    start("--mount", f"mount -t tmpfs none {home}; mkdir -p {files}; echo '{record}' >{files}/local-kv.db")
    records = SimpleNamespace(notes=lambda *_: {"root": str(home / "docker")})
    roster = Roster.__new__(Roster)
    roster._site, roster._records, roster._daemon = SimpleNamespace(has_agent=True), records, dockerd.ABSENT
    assert roster.owner_of(f"/run/docker/netns/{sandbox[:12]}") == container
