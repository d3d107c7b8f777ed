"""`plait docker setup`: what it writes into Docker's configuration, and what it leaves alone."""

import json
from pathlib import Path

import pytest


def test_setup_puts_plait_s_resolver_first_and_keeps_the_rest(plait, tmp_path: Path) -> None:
    file = tmp_path / "docker" / "daemon.json"
    file.parent.mkdir()
    file.write_text('{"dns": ["192.0.2.53"], "live-restore": true}')
    assert "restart Docker" in plait("docker", "setup", "--file", str(file)).out
    wanted = {"dns": ["169.254.169.253", "fd70:6c61:6974:53::53", "192.0.2.53"], "live-restore": True}
    assert json.loads(file.read_text()) == wanted
    assert "restart Docker" not in plait("docker", "setup", "--file", str(file)).out
    assert json.loads(file.read_text()) == wanted


def test_setup_replaces_servers_that_answer_the_host_alone(plait, tmp_path: Path) -> None:
    file = tmp_path / "daemon.json"
    file.write_text('{"dns": ["127.0.0.53"]}')
    assert plait("docker", "setup", "--file", str(file)).code == 0
    assert "127.0.0.53" not in file.read_text()


def test_setup_makes_the_file_where_there_is_none(plait, tmp_path: Path) -> None:
    file = tmp_path / "docker" / "daemon.json"
    assert plait("docker", "setup", "--file", str(file)).code == 0
    assert json.loads(file.read_text())["dns"][0] == "169.254.169.253"


@pytest.mark.parametrize("content", ["{", "[]", '{"dns": "192.0.2.53"}'])
def test_docker_setup_leaves_an_unreadable_file_as_it_is(plait, tmp_path: Path, content: str) -> None:
    file = tmp_path / "daemon.json"
    file.write_text(content)
    answer = plait("docker", "setup", "--file", str(file))
    assert answer.code == 1
    assert "mend it first" in answer.err
    assert file.read_text() == content
